"""Measures one run of one query, and checks its result."""

import os
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from harness import Context, expect_equal, packages
from harness.cluster import Cluster
from harness.process import Process
from systems.support.client import Client
from systems.support.jvm import START_TIMEOUT

from .workloads import PARTITIONS, Digest, Query, Topics, piped

POLL_SECONDS = 0.02
# A job has begun once the broker has sent this much. What a pipe reads of its own topics at its start is less.
BEGUN_BYTES = 100_000


@dataclass(frozen=True)
class Cost:
    seconds: float
    processor_seconds: float
    broker_seconds: float
    peak_bytes: int


class Meter:
    """Measures the runs of one query over one size of topics. Only one run may use the broker at a time."""

    def __init__(self, context: Context, cluster: Cluster, client: Client, topics: Topics, query: Query) -> None:
        self._context, self._cluster, self._client, self._topics, self._query = context, cluster, client, topics, query
        self._broker = cluster.broker(1)
        self.expected = topics.expected(query)

    def one_off(self, *commands: list[object]) -> Cost:
        """Runs a pipeline that prints the rows. Its start counts, and its memory is the sum of its commands' peaks."""
        reports = [self._context.path("time") for _ in commands]
        timed = ([packages.tool("time"), "-f", "%U %S %M", "-o", to, *it] for to, it in zip(reports, commands))
        rows = self._context.path("rows")
        command = ["bash", "-c", 'exec "$@" > "$0"', rows, *piped(*timed)]
        began, broker = time.monotonic(), _processor_seconds(self._broker.process)
        self._context.run(command, timeout=self._topics.timeout)
        seconds, broker = time.monotonic() - began, _processor_seconds(self._broker.process) - broker
        expect_equal(self._topics.digest(self._query, ["cat", rows]), self.expected, "the rows")
        user, system, kibibytes = map(sum, zip(*(map(float, report.read_text().split()) for report in reports)))
        return Cost(seconds, user + system, broker, int(kibibytes) * 1024)

    def sent_bytes(self) -> int:
        series = re.findall(r'^flowstone_sent_bytes_total\{.*"Fetch".*\} (\d+)', self._broker.metrics(), re.MULTILINE)
        return sum(map(int, series))

    def continuous(self, process: Process, output: str, sent_before: int) -> Cost:
        """Follows a job from its first read of the input to the commit of its last result.

        `sent_before` is `sent_bytes` from before the job's start.
        """

        def pause(since: float, timeout: int, what: str) -> None:
            process.expect_running()
            if time.monotonic() > since + timeout:
                raise process.failure(f"has not {what} in {timeout} s")
            time.sleep(POLL_SECONDS)

        def totals() -> Cost:
            own, broker = _processor_seconds(process), _processor_seconds(self._broker.process)
            return Cost(time.monotonic(), own, broker, _peak(process))

        Path(f"/proc/{process.pid}/clear_refs").write_text("5")  # Resets the peak.
        submitted = time.monotonic()
        while self.sent_bytes() < sent_before + BEGUN_BYTES:
            pause(submitted, START_TIMEOUT, "begun to read")
        first = last = totals()
        offsets, is_complete = 0, threading.Event()

        def note_commits() -> None:
            nonlocal offsets, last
            while not is_complete.wait(POLL_SECONDS):
                if (now := self._committed_offsets(output)) != offsets:
                    last, offsets = totals(), now

        # Markers of transactions take offsets too, so only reading tells whether all rows are there.
        with ThreadPoolExecutor() as pool:
            noting = pool.submit(note_commits)
            try:
                while not noting.done() and (
                    offsets < self.expected.rows
                    or (digest := self._digest(output)).rows < self.expected.rows
                    or offsets != self._committed_offsets(output)
                ):
                    pause(first.seconds, self._topics.timeout, f"given {self.expected.rows} rows")
            finally:
                is_complete.set()
            noting.result()
        expect_equal(digest, self.expected, f"the rows of {output}")
        return Cost(
            last.seconds - first.seconds,
            last.processor_seconds - first.processor_seconds,
            last.broker_seconds - first.broker_seconds,
            last.peak_bytes,
        )

    def _digest(self, output: str) -> Digest:
        return self._topics.digest(self._query, self._cluster.command("consume", output, "-e"))

    def _committed_offsets(self, topic: str) -> int:
        kafka = self._client.library
        ends = {kafka.TopicPartition(topic, it): kafka.admin.OffsetSpec.latest() for it in range(PARTITIONS)}
        answers = self._client.admin.list_offsets(ends, isolation_level=kafka.IsolationLevel.READ_COMMITTED)
        return sum(answer.result().offset for answer in answers.values())


def _processor_seconds(process: Process) -> float:
    user, system = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def _peak(process: Process) -> int:
    return int(Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024

"""Three processes with large state are restarted in turn under a steady input. No result may wait for long."""

import base64
import json
import math
import os
import random
import re
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from harness import Context, expect, expect_equal, wait_for
from harness.cluster import Cluster
from harness.process import Process

from . import programs

PROCESSES = 3
PARTITIONS = 6
# A document begins with this many random bytes. They are sent and stored in Base64, which is a third longer.
RANDOM_BYTES = 6000
FIRST_LENGTH = RANDOM_BYTES * 4 // 3
# Every partition gets an edit after each such pause.
PAUSE_SECONDS = 0.05
WAIT_SECONDS_MAX = 1


def check(context: Context, megabytes: int) -> str:
    program = programs.example("large_state")
    cluster = context.cluster(size=1)
    for topic in ("edits", "sizes"):
        cluster.create_topic(topic, PARTITIONS)
    app = Documents(context, cluster, program)
    count = math.ceil(megabytes * 1e6 / RANDOM_BYTES)
    app.wait_until_settled()
    app.fill(count)
    app.wait_until_settled()

    with ThreadPoolExecutor(2) as pool:
        edits = Edits(context, cluster, count)
        threads = [pool.submit(edits.send), pool.submit(edits.receive)]

        def longest_wait_of(action: Callable[[], None]) -> float:
            """Returns the longest wait of an edit that was sent during `action`, or in the two seconds after it."""
            first = len(edits.sent)
            action()
            end = len(edits.sent) + round(2 / PAUSE_SECONDS) * PARTITIONS

            def is_answered() -> bool:
                for thread in threads:
                    expect(not thread.done(), f"sending or receiving has ended: {thread.done() and thread.exception()}")
                return len(edits.sent) >= end and all(edit in edits.received for edit, _ in edits.sent[first:end])

            app.wait_for("the results of the edits", is_answered)
            return max(edits.received[edit] - sent_at for edit, sent_at in edits.sent[first:end])

        try:
            # The first edits also wait until producer and consumer have connected.
            longest_wait_of(lambda: None)
            calm = longest_wait_of(lambda: None)
            waits = [longest_wait_of(partial(app.restart, number)) for number in range(PROCESSES)]
        finally:
            edits.end()

    report = (
        f"{megabytes} MB of random state in {count} keys: the longest wait for a result was {max(waits):.2f} s "
        f"(by restart: {', '.join(f'{wait:.2f}' for wait in waits)}; without one: {calm:.2f})"
    )
    expect(max(waits) <= WAIT_SECONDS_MAX, f"{report}, which is more than {WAIT_SECONDS_MAX} s")
    return report


class Documents:
    """The processes of the example `large_state`."""

    def __init__(self, context: Context, cluster: Cluster, program: Path) -> None:
        self._context, self._cluster, self._program = context, cluster, program
        self._folders = [context.path("state") for _ in range(PROCESSES)]
        self._processes = [self._start(number) for number in range(PROCESSES)]

    def fill(self, count: int) -> None:
        """Creates the documents, and waits until they are processed."""
        producer = self._context.start(self._cluster.command("produce", "edits", "-k", ":"), name="fill")
        for number in range(count):
            producer.send(f"{number}:{base64.b64encode(os.urandom(RANDOM_BYTES)).decode()}\n")
        producer.finish()
        self.wait_for(
            "all documents", lambda: not any(row["lag"] for row in self._cluster.json("group", "lag", "documents"))
        )

    def restart(self, number: int) -> None:
        process = self._processes[number]
        if status := process.stop():
            raise process.failure(f"ended with status {status} after SIGTERM")
        self._processes[number] = self._start(number)
        self.wait_until_settled()

    def wait_until_settled(self) -> None:
        """Waits until each process runs its share of the tasks, and each task has a current standby."""

        def is_settled() -> bool:
            last_lines = [(process.lines() or [""])[-1] for process in self._processes]
            pattern = f"tasks: {PARTITIONS // PROCESSES} running, (\\d+) on standby, 0 catching up"
            standbys = [int(found[1]) for line in last_lines if (found := re.fullmatch(pattern, line))]
            return len(standbys) == PROCESSES and sum(standbys) == PARTITIONS

        self.wait_for("an even share of tasks, each with a current standby", is_settled)

    def wait_for(self, what: str, condition: Callable[[], bool]) -> None:
        def holds() -> bool:
            for process in self._processes:
                process.expect_running()
            return condition()

        wait_for(what, holds)

    def _start(self, number: int) -> Process:
        environment = {"FLOWSTONE_SERVER": self._cluster.servers}
        return self._context.start([self._program, self._folders[number]], f"documents-{number}", environment)


class Edits:
    """Appends one byte to a random document of each partition, again and again, and checks the results.

    An edit is named by its document, and by the number of edits that the document then has.
    """

    def __init__(self, context: Context, cluster: Cluster, count: int) -> None:
        # The times are those of `time.monotonic`.
        self.sent: list[tuple[tuple[str, int], float]] = []
        self.received: dict[tuple[str, int], float] = {}
        self._is_over = threading.Event()
        # A document's results are in the partition of the same number as its edits.
        rows = [line.split() for line in cluster.cli("consume", "sizes", "-n", count, "-f", r"%p %k\n").splitlines()]
        self._documents = [[key for at, key in rows if int(at) == partition] for partition in range(PARTITIONS)]
        self._producer = context.start(cluster.command("produce", "edits", "-k", ":"), name="produce")
        # Its output comes through a pipe, so that the time of each line is known.
        command = [str(word) for word in cluster.command("consume", "sizes", "-f", r"%k %v\n")]
        self._consumer = context.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        context.callback(self._consumer.kill)

    def send(self) -> None:
        choose = random.Random(1)
        edits: dict[str, int] = {}
        while not self._is_over.wait(PAUSE_SECONDS):
            keys = [choose.choice(documents) for documents in self._documents]
            for key in keys:
                edits[key] = edits.get(key, 1) + 1
                self.sent.append(((key, edits[key]), time.monotonic()))
            self._producer.send("".join(f"{key}:.\n" for key in keys))

    def receive(self) -> None:
        """Fails if a result shows that state was lost, or that an edit was skipped or repeated."""
        edits: dict[str, int] = {}
        for line in self._consumer.stdout or ():
            key, size = line.split()
            edits[key] = edits.get(key, 0) + 1
            expected = {"bytes": FIRST_LENGTH + edits[key] - 1, "edits": edits[key]}
            expect_equal(json.loads(size), expected, f"the result of document {key}")
            self.received[key, edits[key]] = time.monotonic()

    def end(self) -> None:
        self._is_over.set()
        self._consumer.kill()

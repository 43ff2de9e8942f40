"""Runs the program in `tests/peers/fleet` against brokers, and counts what they take of the cores and the disk."""

import itertools
import json
import os
import re
import time
from dataclasses import dataclass
from pathlib import Path

from harness import Context, packages

from .cores import ticks
from .flowstone import resident_kib
from .servers import Server
from .turns import finish_writing
from .usage import usage_of_next

Figures = dict[str, float]

RECORD_BYTES = 1000
# Seconds at the start of each turn that do not count: idle connections and replicas wake up.
LEAD_IN_SECONDS = 1.5
# A journal of the default size reuses its space once five of its files are full, at 84 MB. This is twice that.
WARM_UP_BYTES = 170_000_000
# Larger records could bypass the journal.
WARM_UP_RECORD_BYTES_MAX = 6000

_topic_numbers = itertools.count()


@dataclass(frozen=True)
class Load:
    """`rate` is in records per second, of all producers together."""

    partitions: int
    producers: int
    rate: int

    @staticmethod
    def parse(text: str) -> Load:
        if not (numbers := re.fullmatch(r"([1-9]\d*)x([1-9]\d*)@([1-9]\d*)", text)):
            raise ValueError(text)
        return Load(*map(int, numbers.groups()))

    def __str__(self) -> str:
        return f"{self.partitions}x{self.producers}@{self.rate}"


def program() -> Path:
    return packages.go_build(Path(__file__).resolve().parent.parent / "fleet", ".")


def time_start(context: Context, server: Server, topic: str, partitions: int) -> float:
    """Starts killed brokers, and returns the milliseconds until each partition of the topic has stored a record."""
    command = [program(), "-servers", server.bootstrap, "-topic", topic, "-partitions", partitions]
    probe = context.start([*command, "-create=false", "-producers", 0, "-consumers", 0], name="fleet")
    began = time.time()
    server.start_again()
    return 1000 * (json.loads(probe.finish())["ready"] - began)


class _Clients:
    """A running program that takes orders. It is ready when this object exists."""

    def __init__(self, context: Context, server: Server, topic: str, options: list[object]) -> None:
        self._server, self._topic = server, topic
        command = [program(), "-servers", server.bootstrap, "-topic", topic, "-replicas", server.size]
        command += server.client_options
        self._process = context.start([*command, "-config", server.topic_setting, *options], name="fleet")
        self.pid = str(self._process.pid)
        self._answers = 0
        self._answer()

    def _order(self, **fields: float) -> None:
        self._process.send(json.dumps(fields) + "\n")

    def _answer(self) -> Figures:
        [line] = self._process.wait_until("its answer", lambda: self._process.lines()[self._answers :])
        self._answers += 1
        return json.loads(line)

    def _processor_seconds(self) -> float:
        return sum(ticks(self._server.pids)) / os.sysconf("SC_CLK_TCK")


class Application(_Clients):
    """The clients of one everyday load, on a new topic. They are idle between the calls."""

    def __init__(self, context: Context, server: Server, load: str) -> None:
        super().__init__(context, server, f"{load}-{next(_topic_numbers)}", ["-load", load])

    def warm_up(self, seconds: float) -> None:
        if seconds:
            self._order(Seconds=seconds)
            time.sleep(seconds)
            self._answer()

    def measure(self, seconds: float) -> Figures:
        """Runs the load. Latencies are in milliseconds."""
        finish_writing()
        self._order(LeadIn=LEAD_IN_SECONDS, Seconds=seconds)
        time.sleep(LEAD_IN_SECONDS)
        before, began = self._processor_seconds(), time.monotonic()
        time.sleep(seconds)
        cores = (self._processor_seconds() - before) / (time.monotonic() - began)
        figures = self._answer()
        figures["processor, us each"] = 1e6 * cores / figures["per second"]
        return figures | {"MiB": sum(map(resident_kib, self._server.pids)) / 1024}


class Metered(_Clients):
    """Single records on 24 partitions, and what each costs the brokers. The clients are idle between the calls.

    With a `rate`, 16 producers send that many records per second, and a group of one member reads them. Without one,
    16 writers wait for each answer.
    """

    PROCESSOR, SWITCHES, RATE, LATENCY = "processor, us each", "switches for each", "per second", "p50, ms"
    # Seconds of each turn that do not count: before the counted time, and after it.
    _LEAD_IN, _LEAD_OUT = 0.4, 0.05
    _WARM_UP_FACTOR = 5

    def __init__(self, context: Context, server: Server, rate: int) -> None:
        self._rate = rate
        steady: list[object] = ["-partitions", 24, "-producers", 16, "-consumers", 1, "-linger", "0ms"]
        super().__init__(context, server, f"fleet-{next(_topic_numbers)}", steady if rate else ["-load", "requests"])

    def warm_up(self, seconds: float) -> None:
        self._order(Rate=self._WARM_UP_FACTOR * self._rate, Size=RECORD_BYTES, Seconds=seconds)
        time.sleep(seconds)
        self._answer()

    def measure(self, seconds: float) -> Figures:
        finish_writing()
        self._order(Rate=self._rate, Size=RECORD_BYTES, LeadIn=self._LEAD_IN, Seconds=seconds + self._LEAD_OUT)
        time.sleep(self._LEAD_IN)
        used = usage_of_next(seconds, self._server.pids)
        answer = self._answer()
        rate = self._rate or answer["per second"]
        figures = {self.PROCESSOR: 1e6 * used.cores / rate, self.SWITCHES: used.switches_per_second / rate}
        return figures | ({self.LATENCY: answer["acknowledged p50"]} if self._rate else {self.RATE: rate})


class Fleet(_Clients):
    """The producers and the group of one load, on a new topic. They are idle between the calls."""

    def __init__(self, context: Context, server: Server, load: Load, consumers: int = 2) -> None:
        self._context, self._load = context, load
        options = ["-partitions", load.partitions, "-producers", load.producers, "-consumers", consumers]
        super().__init__(context, server, f"fleet-{load.partitions}-{load.rate}", options)

    def warm_up(self, seconds: float) -> None:
        """Runs the load, with larger records if it needs them to write `WARM_UP_BYTES`."""
        if seconds:
            size = min(max(RECORD_BYTES, int(WARM_UP_BYTES / self._load.rate / seconds)), WARM_UP_RECORD_BYTES_MAX)
            self._order(Size=size, Seconds=seconds)
            time.sleep(seconds)
            self._answer()

    def measure(self, seconds: float) -> Figures:
        """Runs the load. Latencies are in milliseconds."""
        finish_writing()
        at_start, journal_at_start = self._disk(), self._server.journal_counters()
        self._order(LeadIn=LEAD_IN_SECONDS, Seconds=seconds)
        time.sleep(LEAD_IN_SECONDS)
        before = self._counters()
        time.sleep(seconds)
        after = self._counters()
        figures = self._answer()
        elapsed = after["clock"] - before["clock"]
        figures["us per record"] = 1e6 * (after["processor"] - before["processor"]) / elapsed / self._load.rate
        if at_start:
            figures["disk requests/s"] = (after["requests"] - before["requests"]) / elapsed
            # What is still in the page cache would reach the disk later, so it counts.
            finish_writing()
            record_bytes = (LEAD_IN_SECONDS + seconds) * self._load.rate * RECORD_BYTES
            figures["disk bytes per byte"] = (self._disk()["bytes"] - at_start["bytes"]) / record_bytes
        for name, count in self._server.journal_counters().items():
            figures[f"journal {name}/s"] = (count - journal_at_start[name]) / (LEAD_IN_SECONDS + seconds)
        return figures | {"journal MB": self._server.journal_bytes() / 1e6}

    def transactions(self, seconds: float) -> Figures:
        """Writes one record to every partition in each transaction. Latencies are in milliseconds."""
        finish_writing()
        self._order(Transactions=True, LeadIn=LEAD_IN_SECONDS, Seconds=seconds)
        time.sleep(LEAD_IN_SECONDS + seconds)
        return self._answer()

    def kill_and_start(self, seconds: float) -> Figures:
        """Kills the broker after `seconds` of load, and times its start until each partition has stored a record."""
        self._order(Seconds=seconds + 60)
        time.sleep(seconds)
        self._process.expect_running()
        self._server.kill()
        self._process.kill()
        journal_bytes = self._server.journal_bytes()
        ms = time_start(self._context, self._server, self._topic, self._load.partitions)
        return {"ms": ms, "journal MB": journal_bytes / 1e6}

    def _order(self, **fields: float) -> None:
        super()._order(**{"Rate": self._load.rate, "Size": RECORD_BYTES} | fields)

    def _counters(self) -> Figures:
        return {"clock": time.monotonic(), "processor": self._processor_seconds()} | self._disk()

    def _disk(self) -> Figures:
        """Returns the writes so far to the device that has the data. Some file systems, like overlays, name none."""
        device = self._context.directory.stat().st_dev
        counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        if not counters.exists():
            return {}
        fields = counters.read_text().split()
        return {"requests": int(fields[4]), "bytes": 512 * int(fields[6])}

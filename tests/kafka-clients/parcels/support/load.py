"""Writes records at a steady rate with one of three clients, reads them, and times both."""

import json
import math
from dataclasses import dataclass
from pathlib import Path

from harness import clients, expect, expect_equal
from harness.outcome import TIMEOUT
from parcels.support.zones import RACKS, Zones

PROGRAMS = Path(__file__).resolve().parent.parent / "programs"
JAVA, LIBRDKAFKA, RUST = CLIENTS = ("Java", "librdkafka", "Rust")
VALUE_BYTES = 1000
# The times of Kafka's clients leave out their first seconds, in which they connect and Java compiles its code.
WARM_UP = 4
# Java's linger spreads its requests over the longest wait: the gathering, and what follows it.
BUCKET_AND_REPLICATION_MS, REQUESTS_UNDER_WAY = 250, 5


@dataclass(frozen=True)
class Times:
    """Percentiles in milliseconds."""

    p50: float
    p99: float
    max: float

    @staticmethod
    def of(times: list[float]) -> Times:
        expect(times, "no record was timed")
        times = sorted(times)
        return Times(times[len(times) // 2], times[len(times) * 99 // 100], times[-1])


class KafkaLoad:
    """A producer and a consumer in the first rack. They stay connected until `close`."""

    def __init__(self, zones: Zones, client: str, topic: str, megabytes: float, seconds: float) -> None:
        rate = round(megabytes * 1e6 / VALUE_BYTES)
        self.records, self._seconds = round(rate * seconds), seconds
        arguments = [zones.cluster.bootstrap, topic, RACKS[0], self.records, rate, VALUE_BYTES]
        if client == JAVA:
            program = clients.java(clients.KAFKA, PROGRAMS / "Timed.java")
            arguments.append((zones.gather_ms + BUCKET_AND_REPLICATION_MS) // REQUESTS_UNDER_WAY)
        else:
            program = clients.python(clients.CONFLUENT_KAFKA, PROGRAMS / "timed.py")
        self._process = zones.context.start([*program, *arguments], name=client)
        # For `write` and `read`: when each record was sent, in seconds since 1970, and the milliseconds that it took.
        self._times: dict[str, list[tuple[float, float]]] = {"write": [], "read": []}

    def wait(self) -> None:
        """Waits until every record was acknowledged and read. Fails after an error of the client."""
        self._process.wait_until("its end", lambda: "all done" in self._process.errors(), self._seconds + TIMEOUT)
        for kind, sent, took in map(str.split, self._process.lines()):
            self._times[kind].append((int(sent) / 1e6, int(took) / 1e3))
        expect_equal([len(times) for times in self._times.values()], [self.records] * 2, "records written and read")

    def times(self, kind: str, since: float = 0, until: float = math.inf) -> Times:
        since = max(since, min(self._times[kind])[0] + WARM_UP)
        return Times.of([took for sent, took in self._times[kind] if since <= sent < until])

    def close(self) -> None:
        self._process.finish()


class RustLoad:
    """`flowstone bench`. It times the writes with `produce`, and the way to a consumer with `e2e`."""

    def __init__(self, zones: Zones, mode: str, topic: str, megabytes: float, seconds: float) -> None:
        rate = round(megabytes * 1e6 / VALUE_BYTES)
        self.records, self._seconds = round(rate * seconds), seconds
        options = ["--topic", topic, "--size", VALUE_BYTES, "--rate", rate, "--records", self.records, "-o", "json"]
        self._process = zones.context.start(zones.cluster.command("bench", mode, *options), name=f"bench-{mode}")

    def finish(self) -> Times:
        report = json.loads(self._process.finish(self._seconds + TIMEOUT))
        expect_equal((report["records"], report["errors"]), (self.records, 0), "records and errors of the Rust client")
        return Times(*(report["latency_ms"][name] for name in ("p50", "p99", "max")))

"""Measures the time from a commit in PostgreSQL to a consumer of its records."""

import contextlib
import json
import time
from dataclasses import dataclass

from harness import expect_equal

from .reading import Reader, Source
from .shapes import Shape
from .tables import ACCOUNTS
from .tail import Tail

CHANGES_PER_SECOND = 1000
# As in pgbench's own transaction.
CHANGES_PER_COMMIT = 4
CLIENTS = 4
# The share of the records that only warms the reader up.
WARM_UP = 0.2
SHAPE = Shape("", [(ACCOUNTS, 0)], "", 0, 0, [])
SEQUENCE = "create sequence numbers"
TRANSACTION = (
    f"insert into {ACCOUNTS.name} select nextval('numbers'), 1, 0, '' from generate_series(1, {CHANGES_PER_COMMIT});"
)


@dataclass(frozen=True)
class Latencies:
    # Ascending.
    milliseconds: list[float]
    # The changes that PostgreSQL has really made in a second.
    rate: float

    def percentile(self, percent: int) -> float:
        return self.milliseconds[(len(self.milliseconds) - 1) * percent // 100]

    def __str__(self) -> str:
        times = (
            f"p50 {self.percentile(50):.1f} ms, p99 {self.percentile(99):.1f} ms, most {self.percentile(100):.1f} ms"
        )
        return f"{len(self.milliseconds)} records at {self.rate:.0f} a second; {times}"


def measure(
    source: Source, slot: str, starting: contextlib.AbstractContextManager[Reader], seconds: float
) -> Latencies:
    source.create_topics(slot)
    source.database.query(f"select pg_create_logical_replication_slot('{slot}', 'pgoutput')")
    commits_per_second = CHANGES_PER_SECOND // CHANGES_PER_COMMIT
    commits_per_client = round(seconds * commits_per_second / CLIENTS)
    changes = commits_per_client * CLIENTS * CHANGES_PER_COMMIT
    tail = Tail(source.context, source.cluster, f"{slot}.public.{ACCOUNTS.name}")
    with contextlib.closing(tail), starting as reader:
        source.database.query(TRANSACTION)
        _receive(tail, reader, CHANGES_PER_COMMIT)
        options = [f"--client={CLIENTS}", f"--rate={commits_per_second}", f"--transactions={commits_per_client}"]
        load = source.database.pgbench({TRANSACTION: 1}, "--protocol=prepared", *options)
        received = _receive(tail, reader, changes)
        load.finish()

    events = [(arrival, json.loads(line)) for arrival, line in received]
    expect_equal((len(events), len({it["after"]["aid"] for _, it in events})), (changes, changes), "records and rows")
    # The commit's time is PostgreSQL's own, from before it flushes the WAL.
    times = [(it["source"]["ts_us"] / 1e6, arrival) for arrival, it in events[int(WARM_UP * changes) :]]
    rate = len(times) / (times[-1][0] - times[0][0])
    return Latencies(sorted(1000 * (arrival - commit) for commit, arrival in times), rate)


def _receive(tail: Tail, reader: Reader, count: int) -> list[tuple[float, bytes]]:
    """Returns the next lines, each with the time of its arrival."""
    lines: list[tuple[float, bytes]] = []
    rest, deadline = b"", time.monotonic() + 120 + count / CHANGES_PER_SECOND
    while len(lines) < count and time.monotonic() < deadline:
        data, arrival = tail.read(seconds=2), time.time()
        if not data:
            reader.expect_working()
        *whole, rest = (rest + data).split(b"\n")
        lines += [(arrival, line) for line in whole]
    expect_equal(len(lines), count, "the records that have arrived")
    return lines

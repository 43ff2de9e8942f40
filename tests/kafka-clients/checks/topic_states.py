"""All clients read topics that are compacted, trimmed, full of aborted transactions or past several elections.

A client must print the records that the `flowstone` command reads, once and in order. It must then wait at the end of
the log, and print the one record that is written next.
"""

import contextlib
import functools
from collections.abc import Callable, Iterable

from harness import Context, Failed, check, expect, expect_equal, numbered, table, wait_for
from harness.clients import CLIENTS
from harness.cluster import Cluster
from harness.driver import Driver
from harness.numbered import Record
from harness.process import Process

from .transactions import COMMITTED, UNCOMMITTED, order, wait_for_committed

TOPIC = "events"
LAST_NUMBER = 999_999
# Each election takes an offset, as in topics that were created without `listen.kafka`.
GAPS = {"cluster.dense_offsets": "never"}
STEADY_LEADERS = {"cluster.preferred_leaders": "false"}
# A segment has room for about 300 records.
SEGMENTS = {"segment.bytes": 65536}
COMPACTED = SEGMENTS | {"cleanup.policy": "compact", "max.compaction.lag.ms": 1000, "delete.retention.ms": 0}

Prepare = Callable[..., Cluster]


def state(name: str) -> Callable[[Prepare], Prepare]:
    """Registers a function that starts a cluster and brings `TOPIC` into a state."""

    def register(prepare: Prepare) -> Prepare:
        check_name = f"all-clients/reading/{name}"
        check(check_name)(lambda context: read_with_all_clients(check_name, prepare, context))
        return prepare

    return register


@state("compacted")
def compacted(context: Context, settings: dict[str, str] | None = None) -> Cluster:
    """Records are removed at the start, at the end, within batches, around elections and from whole segments."""
    cluster = context.cluster(1, settings)
    cluster.create_topic(TOPIC, config=COMPACTED)
    numbered.write(cluster, TOPIC, range(100, 110))
    numbered.write(cluster, TOPIC, range(20), "--compression", "gzip")
    for idempotent in ("true", "false"):
        cluster.broker(1).restart()
        numbered.write(cluster, TOPIC, range(100, 500), f"--idempotent={idempotent}")
    numbered.write(cluster, TOPIC, [*range(5, 10), *range(15, 30), *range(100, 110)])
    cluster.cli("produce", TOPIC, "-k", " ", "-Z", input="".join(f"{key} \n" for key in range(100, 500)))
    cluster.broker(1).restart()
    wait_for_compaction(cluster, range(30))
    return cluster


@state("trimmed")
def trimmed(context: Context) -> Cluster:
    """The first segment is gone, and the log starts within a compressed batch."""
    cluster = context.cluster(1)
    cluster.create_topic(TOPIC, config=SEGMENTS)
    numbered.write(cluster, TOPIC, range(700))
    numbered.write(cluster, TOPIC, range(700, 720), "--compression", "gzip")
    numbered.write(cluster, TOPIC, range(720, 1100))
    cluster.cli("topic", "trim", TOPIC, 0, 710, "--yes")
    numbered.expect_numbers(numbered.stored(cluster, TOPIC), range(710, 1100), "trimmed log")
    return cluster


@state("aborted")
def aborted(context: Context) -> Cluster:
    """Of 57 transactions, 54 are aborted. They overlap, fill whole segments, and begin and end the log."""
    cluster = context.cluster(1)
    cluster.create_topic(TOPIC, config=SEGMENTS)
    write_transactions(context, cluster)
    numbered.expect_numbers(
        numbered.stored(cluster, TOPIC, *UNCOMMITTED), [*range(10)] * 51 + [*range(10, 30)] * 3, "log"
    )
    return cluster


@state("elections")
def elections(context: Context, settings: dict[str, str] | None = None) -> Cluster:
    """The leader changes before the first record, between records, twice in a row, and twice after the last record."""
    cluster = context.cluster(3, STEADY_LEADERS | (settings or {}))
    cluster.create_topic(TOPIC)

    def transfer() -> None:
        cluster.cli("partition", "transfer-leader", TOPIC, 0, "--to", cluster.leader(TOPIC).id % 3 + 1)

    transfer()
    numbered.write(cluster, TOPIC, range(10))
    cluster.leader(TOPIC).restart()
    cluster.wait_until_healthy()
    for numbers in (range(10, 20), range(20, 30)):
        numbered.write(cluster, TOPIC, numbers)
        transfer()
        transfer()
    numbered.expect_numbers(numbered.stored(cluster, TOPIC), range(30), "log")
    return cluster


@state("gaps")
def gaps(context: Context) -> Cluster:
    cluster = elections(context, GAPS)
    skipped = [record.offset - record.number for record in numbered.stored(cluster, TOPIC)]
    expect(0 < skipped[0] < skipped[10] < skipped[20] - 1, f"expected gaps of growing size, got {skipped}")
    return cluster


@state("compacted-gaps")
def compacted_gaps(context: Context) -> Cluster:
    return compacted(context, GAPS)


@state("compacted-aborted")
def compacted_aborted(context: Context) -> Cluster:
    """Compaction has removed the aborted records, and left markers."""
    cluster = context.cluster(1)
    cluster.create_topic(TOPIC, config=COMPACTED)
    write_transactions(context, cluster)
    wait_for_compaction(cluster, range(30))
    return cluster


def write_transactions(context: Context, cluster: Cluster) -> None:
    """Commits the numbers below 30. One producer aborts two of three transactions, and another all of its own."""
    cluster.create_topic("input")
    numbered.write(cluster, "input", range(30))
    [client] = (client for client in CLIENTS if client.name == "confluent-kafka")
    driver = Driver(context, client, {"to": TOPIC})
    mixed, aborting = (driver.start("copy", cluster, "input", id=name, group=name) for name in ("mixed", "aborting"))
    for _ in range(3):
        order(aborting, "begin")
        order(mixed, "begin", "abort", "begin", "abort", "begin")
        order(aborting, "abort", "begin")
        order(mixed, "commit")
        order(aborting, "abort", *["begin", "abort"] * 14)
    for copier in (mixed, aborting):
        copier.finish()
    wait_for_committed(cluster, TOPIC, range(30))


def wait_for_compaction(cluster: Cluster, numbers: range) -> None:
    wait_for("compaction", lambda: len(cluster.records(TOPIC, *UNCOMMITTED)) <= len(numbers))
    numbered.expect_numbers(numbered.stored(cluster, TOPIC), numbers, "compacted log")
    # Another pass would join the segments, and free a client that is stuck at the end of one.
    cluster.cli("topic", "alter", TOPIC, "-c", "max.compaction.lag.ms=86400000")


def read_with_all_clients(name: str, prepare: Prepare, context: Context) -> None:
    column = table.Column(context, name, isolation="read_committed")
    cluster = prepare(context)
    with table.turn:
        readers = [Reader(driver, cluster) for driver in column.drivers]
        log = Log(cluster)
        wait_for_all(functools.partial(reader.has_read, log) for reader in readers)
        for reader in readers:
            reader.end_reading(log)
        numbered.write(cluster, TOPIC, [LAST_NUMBER])
        log = Log(cluster)
        wait_for_all(functools.partial(reader.has_read, log) for reader in readers)
        for reader in readers:
            column.judge(reader.driver, functools.partial(reader.verdict, log))
            reader.member.kill()
    column.finish()


def wait_for_all(conditions: Iterable[Callable[[], bool]]) -> None:
    """Returns after the timeout, too. The verdicts then name the clients that are behind."""
    listed = list(conditions)
    with contextlib.suppress(Failed):
        wait_for("all clients", lambda: all(condition() for condition in listed))


class Log:
    """The records of `TOPIC` at one moment."""

    def __init__(self, cluster: Cluster) -> None:
        self.committed: list[Record] = numbered.stored(cluster, TOPIC, *COMMITTED)
        self.all: list[Record] = numbered.stored(cluster, TOPIC, *UNCOMMITTED)


class Reader:
    """One client's member of a group. If the client can find the end of a log, a second process reads up to there."""

    def __init__(self, driver: Driver, cluster: Cluster) -> None:
        self.driver = driver
        self.member: Process = driver.start("consume", cluster, TOPIC)
        self._to_end: Process | None = (
            driver.start("read", cluster, TOPIC) if "read" in driver.client.features else None
        )
        self._failure: Failed | None = None

    def has_read(self, log: Log) -> bool:
        """Returns whether waiting any longer cannot change the verdict."""
        if self._failure or not self.member.is_running():
            return True
        is_at_end = self._to_end is None or not self._to_end.is_running()
        return is_at_end and len(self.member.lines()) >= len(self._expected(log))

    def end_reading(self, log: Log) -> None:
        """Checks what was read before the last record is written."""
        try:
            self._expect_records(self.member, log)
            if self._to_end:
                self._to_end.finish(timeout=0)
                self._expect_records(self._to_end, log)
        except Failed as failure:
            self._failure = failure

    def verdict(self, log: Log) -> str:
        if self._failure:
            raise self._failure
        self._expect_records(self.member, log)
        notes = ["aborted records"] if self._expected(log) != log.committed else []
        if "read_committed" in self.driver.client.lacks and " marker " in self.member.errors():
            notes.append("markers")
        return "ok, with " + " and ".join(notes) if notes else "ok"

    def _expected(self, log: Log) -> list[Record]:
        return log.all if "read_committed" in self.driver.client.lacks else log.committed

    def _expect_records(self, process: Process, log: Log) -> None:
        self.member.expect_running()
        records, expected = numbered.received(process), self._expected(log)
        numbered.expect_same(records, expected, f"records of {process.name}")
        expect_equal(records, expected, f"order of the records of {process.name}")

"""One broker of three returns again and again from snapshots of its disk, and no acknowledged record is lost."""

import collections
import contextlib
import os
import random
import shutil
import signal
import statistics
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from harness import Context, check, expect, expect_equal, numbered, wait_for
from harness.clients import CLIENTS
from harness.cluster import Broker, Cluster
from harness.driver import Driver, leave
from harness.feeder import Feeder

ROLLBACKS = int(os.environ.get("ROLLBACKS", "50"))
SEED = int(os.environ.get("ROLLBACKS_SEED", "1"))
WRITERS = ("confluent-kafka", "franz-go", "java-4")
TOPIC, PARTITIONS = "events", 6
# Each writer has a range of numbers of this size.
NUMBERS_PER_WRITER = 1_000_000
SNAPSHOTS_KEPT = 5


@check("rollbacks/ledger", default=False)
def ledger(context: Context) -> str:
    drivers = [Driver(context, client, {}) for client in CLIENTS if client.name in WRITERS]
    cluster = context.cluster(3)
    cluster.create_topic(TOPIC, PARTITIONS)
    reader = drivers[0].start("consume", cluster, TOPIC)
    feeders = [
        Feeder(driver.start("produce", cluster, TOPIC), burst=4, pause=0.06, first=index * NUMBERS_PER_WRITER)
        for index, driver in enumerate(drivers)
    ]
    began = time.monotonic()
    with contextlib.ExitStack() as feeding:
        for feeder in feeders:
            feeding.enter_context(feeder)
        mishaps = Mishaps(context, cluster, feeders)
        stories = [mishaps.beside_both, mishaps.in_an_election, mishaps.beside_both, mishaps.beside_a_laggard]
        mishaps.wait_for_all_writers()
        for number in range(ROLLBACKS):
            stories[number % len(stories)]()
            mishaps.wait_for_all_writers()
    for feeder in feeders:
        feeder.producer.finish()
    cluster.wait_until_healthy()
    took = time.monotonic() - began

    acknowledged = acknowledgements(feeders, numbered.stored(cluster, TOPIC))
    sent = [number for index, it in enumerate(feeders) for number in range(index * NUMBERS_PER_WRITER, it.count)]
    numbered.expect_numbers(acknowledged, sent, "acknowledgements")
    for broker in cluster.brokers:
        for partition in range(PARTITIONS):
            cluster.cli("partition", "transfer-leader", TOPIC, partition, "--to", broker.id)
        numbered.expect_same(numbered.stored(cluster, TOPIC), acknowledged, f"the log of broker {broker.id}")
    reader.wait_until("all records", lambda: len(set(reader.lines())) >= len(acknowledged))
    leave(reader)
    # After a rebalance, a member reads again what was not committed.
    numbered.expect_same(set(numbered.received(reader)), acknowledged, "records of the group")
    cluster.expect_no_crash()

    counts = mishaps.counts
    for kind in ("with the anchor", "without it", "in an election", "beside a laggard"):
        expect(counts[kind] > 0, f"no rollback happened {kind}; raise $ROLLBACKS")
    kinds = ", ".join(f"{count} {kind}" for kind, count in sorted(counts.items()))
    return (
        f"seed {SEED}: {ROLLBACKS} rollbacks in {took:.0f} s, each of which dropped an acknowledged record from the disk"
        f"\n{kinds}\n{len(acknowledged)} acknowledged records, all at their offsets on each broker and read by a group"
    )


class Mishaps:
    """Puts the disk of one broker back, while the `feeders` write."""

    def __init__(self, context: Context, cluster: Cluster, feeders: list[Feeder]) -> None:
        self._context, self._cluster, self._feeders = context, cluster, feeders
        self._random = random.Random(SEED)
        self._victim, *self._others = self._random.sample(cluster.brokers, 3)
        self._snapshots: list[Path] = []
        self.counts: collections.Counter[str] = collections.Counter()

    def beside_both(self) -> None:
        self._take_snapshot()
        self._let_time_pass(0.5)
        self._victim.kill()
        self._put_back()

    def in_an_election(self) -> None:
        """A leader freezes, and the disk goes back at about the time at which the other two elect its successor."""
        self._take_snapshot()
        frozen = self._random.choice(self._others)
        self._cluster.cli("partition", "transfer-leader", TOPIC, 0, "--to", frozen.id)
        before = self._cluster.partition(TOPIC)
        frozen.process.signal(signal.SIGSTOP)
        time.sleep(self._random.uniform(0.7, 1.3))
        self._victim.kill()
        self._put_back()
        self._let_time_pass(0.5)
        frozen.process.signal(signal.SIGCONT)
        self.wait_for_all_writers()
        has_elected = before["leader"] == frozen.id and self._cluster.partition(TOPIC)["leader_epoch"] > before["leader_epoch"]
        self.counts["in an election"] += has_elected

    def beside_a_laggard(self) -> None:
        """Only one broker keeps the newest records, and it is down while the other two could form a majority."""
        laggard, keeper = self._random.sample(self._others, 2)
        self._cluster.wait_until_healthy()
        laggard.kill()
        self._take_snapshot()
        keeper.kill()
        self._victim.kill()
        self._put_back()
        laggard.start()
        time.sleep(self._random.uniform(2, 3))
        keeper.start()
        self.counts["beside a laggard"] += 1

    def wait_for_all_writers(self) -> None:
        for feeder, number in [(feeder, feeder.count) for feeder in self._feeders]:
            wait_for_acknowledgement(feeder, number)

    def _take_snapshot(self) -> None:
        """Copies the running victim's disk. Returns when the victim has an acknowledged record that the copy lacks."""
        self._let_time_pass(0.5)
        self._snapshots.append(self._context.path("snapshot"))
        self._victim.process.signal(signal.SIGSTOP)
        wait_for("the broker to stand still", lambda: is_stopped(self._victim))
        copy(self._victim.data, self._snapshots[-1])
        feeder = self._random.choice(self._feeders)
        # The feeder counts a burst after it has passed it on.
        number = feeder.count + 10
        self._victim.process.signal(signal.SIGCONT)
        if len(self._snapshots) > SNAPSHOTS_KEPT:
            shutil.rmtree(self._snapshots.pop(self._random.randrange(SNAPSHOTS_KEPT)))
        wait_for_acknowledgement(feeder, number)
        self._victim.process.wait_until(f"record {number} on the disk", lambda: has_record(self._victim.data, number))
        expect(not has_record(self._snapshots[-1], number), f"the snapshot has record {number} already")

    def _put_back(self) -> None:
        """Starts the dead victim on its newest snapshot or an older one, on the same machine or after a reboot."""
        is_older = self._random.random() < 0.3 and len(self._snapshots) > 1
        shutil.rmtree(self._victim.data)
        copy(self._random.choice(self._snapshots[:-1]) if is_older else self._snapshots[-1], self._victim.data)
        # A broker has no anchor from a reboot until it has caught up.
        if anchors(self._victim) and self.counts["with the anchor"] > self._random.random() * self.counts["without it"]:
            reboot(self._victim)
        self.counts["with the anchor" if anchors(self._victim) else "without it"] += 1
        self.counts["to an earlier snapshot than the last"] += is_older
        self._victim.start()

    def _let_time_pass(self, seconds_max: float) -> None:
        time.sleep(self._random.uniform(0, seconds_max))


def acknowledgements(feeders: list[Feeder], log: list[numbered.Record]) -> list[numbered.Record]:
    """Returns what the producers have reported. librdkafka may report no offset after a retry, so any will do then."""
    offsets = {record.number: record.offset for record in log}
    reports = [line.split()[1:] for feeder in feeders for line in feeder.producer.lines()]
    return [
        numbered.Record(int(partition), offsets.get(int(number), -1) if offset == "None" else int(offset), int(number))
        for partition, offset, number in reports
    ]


def wait_for_acknowledgement(feeder: Feeder, number: int) -> None:
    feeder.producer.wait_until(f"the answer to record {number}", lambda: f" {number}\n" in feeder.producer.output())


def is_stopped(broker: Broker) -> bool:
    threads = Path(f"/proc/{broker.process.pid}/task").glob("*/stat")
    return all(thread.read_text().rpartition(")")[2].split()[0] == "T" for thread in threads)


def copy(source: Path, target: Path) -> None:
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


def has_record(data: Path, number: int) -> bool:
    return subprocess.run(["grep", "-rqsF", f"value-{number}.", data / "topics"], check=False).returncode == 0


def anchors(broker: Broker) -> list[Path]:
    """Returns the file in memory by which the broker's machine knows its data directory, if there is one."""
    found = []
    for file in Path(f"/dev/shm/flowstone-{os.geteuid()}").glob("*"):
        with contextlib.suppress(FileNotFoundError):
            found += [file] if file.read_bytes().endswith(bytes(broker.data)) else []
    return found


def reboot(broker: Broker) -> None:
    for file in anchors(broker):
        file.unlink()


@check("speed/restarts", default=False)
def restarts(context: Context) -> str:
    """Shows the seconds from a start until the broker is ready and each of 100 partitions has taken a write."""
    cluster = context.cluster(3)
    cluster.create_topic(TOPIC, 100)

    def write() -> None:
        numbered.write(cluster, TOPIC, range(2000))

    write()
    expect_equal(len({record.partition for record in numbered.stored(cluster, TOPIC)}), 100, "partitions with records")

    def seconds(brokers: list[Broker], meanwhile: Callable[[Broker], None]) -> float:
        cluster.wait_until_healthy()
        # A broker has its anchor a second after it has caught up.
        time.sleep(2)
        for broker in brokers:
            broker.process.signal(signal.SIGTERM)
        for broker in brokers:
            broker.process.finish()
            meanwhile(broker)
        began = time.monotonic()
        for broker in brokers:
            broker.start()
        while not all(broker.is_ready() for broker in brokers):
            for broker in brokers:
                broker.process.expect_running()
            time.sleep(0.01)
        write()
        return time.monotonic() - began

    lines = []
    for who, brokers in (("one broker", cluster.brokers[:1]), ("all three", cluster.brokers)):
        for what, meanwhile in (("restart", lambda _: None), ("reboot", reboot)):
            times = sorted(seconds(brokers, meanwhile) for _ in range(3))
            lines.append(f"{what} of {who}: {statistics.median(times):.2f} s ({times[0]:.2f} to {times[-1]:.2f})")
    return "\n".join(lines)

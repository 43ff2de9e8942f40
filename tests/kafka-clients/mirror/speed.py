"""Measures mirroring. Each cluster is one broker. `$MIRROR_SPEED_SCALE` multiplies all sizes, for a quick trial.

The copier's times include its start. MirrorMaker's time begins with its first record.
"""

import contextlib
import itertools
import os
import statistics
import time
from collections.abc import Callable

from archive.speed import RECORD_BYTES, bench, row
from harness import Context, check, expect, packages, wait_for
from harness.cluster import Cluster
from harness.outcome import TIMEOUT
from harness.process import Process
from mirror.support.copier import Mirror, peak_mib
from mirror.support.link import Link
from systems import mirror_maker
from systems.support import apache_kafka, jvm
from systems.support.client import Client

SCALE = float(os.environ.get("MIRROR_SPEED_SCALE", "1"))
PARTITIONS = 3
BACKLOG = int(1_000_000 * SCALE)
LINK_RATE, ROUND_TRIP = 10e6, 0.1
# The heap and collector options of `connect-mirror-maker.sh`.
MIRROR_MAKER_OPTIONS = ["-Xms256M", "-Xmx2G", *apache_kafka.SERVER_OPTIONS[2:]]

_numbers = itertools.count()


class Watch:
    """Counts the records in a cluster's topics through Kafka's port, without starting a process."""

    def __init__(self, context: Context, cluster: Cluster) -> None:
        self._client = Client(context, cluster.bootstrap)

    def count(self, topic: str) -> int:
        library, admin = self._client.library, self._client.admin
        if not (found := admin.list_topics(timeout=TIMEOUT).topics.get(topic)):
            return 0
        ends = {library.TopicPartition(topic, index): library.admin.OffsetSpec.latest() for index in found.partitions}
        with contextlib.suppress(library.KafkaException, ValueError):
            return sum(end.result().offset for end in admin.list_offsets(ends).values())
        return 0

    def until(self, copier: Process, topic: str, records: int) -> tuple[float, int]:
        """Waits until the topic has that many records. Returns the time, and the number that it has."""
        deadline = time.monotonic() + 2 * TIMEOUT
        while (count := self.count(topic)) < records:
            copier.expect_running()
            expect(time.monotonic() < deadline, f"{topic} has only {count} of {records} records")
            time.sleep(0.03)
        return time.monotonic(), count


def catch_up(context: Context, kafka: str, cluster: Cluster, records: int, server: str = "") -> tuple[float, float]:
    """Mirrors the topic `load`. Returns the MB/s of its values, and the copier's peak memory in MiB."""
    name, watch = f"copy{next(_numbers)}", Watch(context, cluster)
    to = {"server": server or cluster.servers}
    mirror = Mirror(context, {"kafka": kafka}, cluster, name=name, topics=["load"], prefix=f"{name}.", to=to)
    os.sync()
    began, copier = time.monotonic(), mirror.start()
    ended, _ = watch.until(copier, f"{name}.load", records)
    memory = peak_mib(copier)
    copier.stop()
    cluster.cli("topic", "delete", f"{name}.load", "--yes", "--now")
    return records * RECORD_BYTES / (ended - began) / 1e6, memory


def filled(context: Context, records: int) -> Cluster:
    cluster = context.cluster(1)
    bench(cluster, "produce", "load", records, "--partitions", PARTITIONS)
    return cluster


@check("mirror-speed/catching-up", default=False)
def catching_up(context: Context) -> str:
    source, destination = filled(context, BACKLOG), context.cluster(1)

    def produce() -> float:
        os.sync()
        report = bench(destination, "produce", "direct", BACKLOG, "--partitions", PARTITIONS)
        destination.cli("topic", "delete", "direct", "--yes", "--now")
        return report["mb_per_second"]

    def copy() -> float:
        return catch_up(context, source.bootstrap, destination, BACKLOG)[0]

    return row("catching up, against `bench produce` into the destination", "MB/s", copy, produce)


@check("mirror-speed/link", default=False)
def long_link(context: Context) -> str:
    records = BACKLOG // 5
    source, destination = filled(context, records), context.cluster(1)
    near, far = Link.before(context, source.broker(1), "kafka"), Link.before(context, destination.broker(1), "client")
    lines = []
    for place, link in (("destination", near), ("source", far)):
        link.bytes_per_second, link.round_trip = LINK_RATE, ROUND_TRIP
        rate, _ = catch_up(context, near.address, destination, records, far.address)
        link.bytes_per_second, link.round_trip = float("inf"), 0
        lines.append(f"10 MB/s and 100 ms, copier beside the {place}: {rate:.3g} MB/s = {rate * 1e6 / LINK_RATE:.2f}")
    return "\n".join(lines)


@check("mirror-speed/latency", default=False)
def latency(context: Context) -> str:
    source, destination = context.cluster(1), context.cluster(1)
    for topic in ("alone", "mirrored"):
        source.create_topic(topic)
    mirror = Mirror(context, {"kafka": source.bootstrap}, destination, topics=["mirrored"])
    mirror.start()
    mirror.wait_until_synced(0)
    client = Client(context, source.bootstrap)
    library, quick = client.library, {"socket.nagle.disable": True}
    producer = library.Producer(client.settings | quick | {"linger.ms": 0, "enable.idempotence": True})

    def median(cluster: Cluster, topic: str) -> Callable[[], float]:
        own = {"bootstrap.servers": cluster.bootstrap, "group.id": "timer", "enable.auto.commit": False}
        consumer = context.enter_context(contextlib.closing(library.Consumer(client.settings | quick | own)))
        consumer.assign([library.TopicPartition(topic, 0, library.OFFSET_BEGINNING)])

        def once() -> float:
            time.sleep(0.002)
            began = time.monotonic()
            producer.produce(topic, b"x" * 100)
            record = consumer.poll(TIMEOUT)
            took = time.monotonic() - began
            expect(record is not None and not record.error(), f"a record did not arrive in {topic}")
            producer.poll(0)
            return took * 1000

        return lambda: statistics.median(once() for _ in range(max(20, int(400 * SCALE))))

    what = "median time from producer to a mirror's consumer, against one cluster"
    return row(what, "ms", median(destination, "mirrored"), median(source, "alone"))


@check("mirror-speed/mirror-maker", default=False)
def against_mirror_maker(context: Context) -> str:
    class_path = jvm.kafka("connect-runtime", "connect-mirror")
    kafka, destination = apache_kafka.start(context, for_speed=True), context.cluster(1)
    source, watch = Client(context, kafka), Watch(context, destination)
    source.create_topic("load", PARTITIONS)
    value = os.urandom(RECORD_BYTES)
    for first in range(0, BACKLOG, 50_000):
        numbers = range(first, min(first + 50_000, BACKLOG))
        source.write("load", ({"value": value, "partition": number % PARTITIONS} for number in numbers))
    ours, our_memory = catch_up(context, kafka, destination, BACKLOG)

    # The recipe of `docs/start/coming-from-kafka.md`, with a task for each partition, large batches, and fewer offset syncs.
    settings = mirror_maker.settings(kafka, destination.bootstrap) | {"tasks.max": PARTITIONS, "offset.lag.max": 10_000}
    settings |= {"flowstone.producer.batch.size": 1_000_000, "flowstone.producer.linger.ms": 5}
    topics = ("", "checkpoints.topic.", "offset-syncs.topic.", "config.storage.", "offset.storage.", "status.storage.")
    settings |= {f"{topic}replication.factor": 1 for topic in topics}
    command = [packages.tool("java"), *MIRROR_MAKER_OPTIONS, f"-Djava.io.tmpdir={context.directory}", "-cp", class_path]
    command += ["org.apache.kafka.connect.mirror.MirrorMaker", jvm.properties(context, "mirror-maker", settings)]
    os.sync()
    other = context.start([*command, "--clusters", "flowstone"], name="mirror-maker")
    began, first = watch.until(other, "load", 1)
    ended, _ = watch.until(other, "load", BACKLOG)
    theirs, their_memory = (BACKLOG - first) * RECORD_BYTES / (ended - began) / 1e6, peak_mib(other)
    expect(theirs > 0, "MirrorMaker was done at the first look; raise $MIRROR_SPEED_SCALE")
    return (
        f"catching up from Kafka, against MirrorMaker 2: {ours:.4g} against {theirs:.4g} MB/s = {ours / theirs:.2f}\n"
        f"their peak memory: {our_memory:.0f} against {their_memory:.0f} MiB = {our_memory / their_memory:.2f}"
    )


@check("mirror-speed/edge-memory", default=False)
def edge_memory(context: Context) -> str:
    centre, edge = context.cluster(1), context.cluster(1)
    link, broker = Link.before(context, centre.broker(1), "client"), edge.broker(1)
    link.round_trip, records = ROUND_TRIP, max(2000, int(20_000 * SCALE))
    edge.create_topic("sensors", PARTITIONS)
    mirror = Mirror(context, {"kafka": edge.bootstrap}, centre, to={"server": link.address})
    broker.arguments = ["--mirror", mirror.file]
    broker.restart()
    watch, peaks = Watch(context, centre), []
    for phase, change in enumerate((link.repair, link.cut), 1):
        change()
        edge.cli("bench", "produce", "--topic", "sensors", "--records", records, "--rate", 1000, "--size", 100)
        link.repair()
        wait_for("the records at the centre", lambda total=phase * records: watch.count("sensors") >= total)
        peaks.append(peak_mib(broker.process))
    return f"peak of an edge broker at 1000 records/s: {peaks[0]:.0f} MiB; after a cut link: {peaks[1]:.0f} MiB"

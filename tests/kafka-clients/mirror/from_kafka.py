"""Topics and groups move in from Apache Kafka while it is written to, and keep their offsets."""

import time
from types import SimpleNamespace
from typing import Any

from archive.support.clients import driver, teller
from harness import Context, check, expect, expect_equal, numbered, wait_for
from harness.driver import leave
from harness.feeder import Feeder
from harness.process import Process
from harness.tools import Tools
from mirror.support.copier import Mirror, Stored, committed_records, expect_mirrored
from systems.support import apache_kafka
from systems.support.client import Client

TOPICS = ("plain", "compacted", "requests", "ledger", "balances", "aborted")
KEYS = 50
NEVER_COMPACTED = {"min.compaction.lag.ms": "86400000"}
CLEANER = {"log.cleaner.backoff.ms": 500}


@check("mirror/from-kafka", default=False)
def from_kafka(context: Context) -> str:
    java, go = driver(context, "java-4"), driver(context, "kafka-go")
    kafka: Any = SimpleNamespace(bootstrap=apache_kafka.start(context, size=2, settings=CLEANER))
    cluster = context.cluster()
    source, target = Client(context, kafka.bootstrap), Client(context, cluster.bootstrap)
    fill(context, source, kafka)
    mirror = Mirror(context, {"kafka": kafka.bootstrap}, cluster, groups=["java-4", "tellers"])

    job = teller(context, kafka, "transfer", "topic=requests")
    writer = driver(context, "confluent-kafka").start("stream", kafka, "plain", codec="zstd")
    with Feeder(writer, burst=5):
        before = java.start("consume", kafka, "ledger", isolation="read_committed")
        copier = mirror.start()
        before.wait_until("records from Kafka", lambda: len(before.lines()) > 200)
        mirror.wait_until_synced(0)
        move_partitions(context, source, kafka)
        overwrite(source, 5)
        copier.kill()
        copier = mirror.start()
        leave(before)
        mirror.wait_until_synced(time.time())
        expect_equal(target.committed("java-4", "ledger"), source.committed("java-4", "ledger"), "copied offsets")
        after = java.start("consume", cluster, "ledger", isolation="read_committed")
        after.wait_until("records from the mirror", lambda: len(after.lines()) > 200)
    writer.finish()
    leave(job)
    mirror.wait_until_synced(time.time())

    records = {topic: expect_mirrored(source, target, topic) for topic in TOPICS}
    expect_equal(target.setting("plain", "retention.ms"), "123456789", "a copied setting")
    expect_equal(target.committed("tellers", "requests"), source.committed("tellers", "requests"), "the job's offset")
    expect_once(records["ledger"], before, after)
    for topic in ("plain", "compacted", "ledger"):
        expect_once(records[topic], go.start("consume", cluster, topic, group=f"go-{topic}"))

    # The mirror of this topic ends with an empty batch and a marker.
    reader = go.start("consume", cluster, "aborted", group="go-aborted")
    mirror.promote()
    target.write("aborted", [{"key": "after", "value": "promoted"}])
    expect_once(committed_records(target, "aborted"), reader)
    copier.kill()
    total, there = sum(map(len, records.values())), len(before.lines())
    return f"{total} equal records; Java read {there} of the ledger at Kafka, and {len(after.lines())} here"


@check("mirror/from-kafka-2.8", default=False)
def from_oldest_kafka(context: Context) -> str:
    kafka: Any = SimpleNamespace(bootstrap=apache_kafka.start_with_zookeeper(context, "2.8.2"))
    cluster = context.cluster(1)
    source, target = Client(context, kafka.bootstrap), Client(context, cluster.bootstrap)
    fill_for_teller(source)
    mirror = Mirror(context, {"kafka": kafka.bootstrap}, cluster, groups=["tellers"])
    job, copier = teller(context, kafka, "transfer", "topic=requests"), mirror.start()
    job.wait_until("transfers", lambda: len(job.lines()) > 20)
    mirror.wait_until_synced(time.time())
    # A new copier has to compare the leader epochs.
    copier.kill()
    leave(job)
    mirror.promote()
    expect_equal(target.committed("tellers", "requests"), source.committed("tellers", "requests"), "the job's offset")
    return f"{sum(len(expect_mirrored(source, target, it)) for it in ('requests', 'ledger', 'balances'))} equal records"


def fill_for_teller(source: Client) -> None:
    source.create_topic("requests")
    source.create_topic("ledger", 3)
    source.create_topic("balances", 1, {"cleanup.policy": "compact"} | NEVER_COMPACTED)
    source.write("requests", [{"key": str(number), "value": "transfer"} for number in range(50_000)])


def fill(context: Context, source: Client, kafka: Any) -> None:
    fill_for_teller(source)
    source.create_topic("plain", 3, {"retention.ms": "123456789"})
    source.write("plain", [{"key": str(number), "value": "deleted"} for number in range(300)])
    source.delete_records("plain")
    for codec in ("none", "gzip", "snappy", "lz4"):
        producer = driver(context, "confluent-kafka").start("stream", kafka, "plain", codec=codec)
        producer.send(numbered.lines(range(100)))
        producer.finish()

    eager = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"}
    source.create_topic("compacted", 1, eager | {"message.timestamp.type": "LogAppendTime"})
    overwrite(source, 20)
    source.write("compacted", [{"key": "0", "value": None}])

    def is_compacted() -> bool:
        # Only a further record closes the segment.
        source.write("compacted", [{"key": "clock", "value": "tick"}])
        return sum(key != b"clock" for _, _, key, *_ in committed_records(source, "compacted")) == KEYS

    wait_for("Kafka's compaction", is_compacted)
    # From now on both sides keep all records, so that they can be compared.
    admin = source.library.admin
    entries = [
        admin.ConfigEntry(*entry, incremental_operation=admin.AlterConfigOpType.SET)
        for entry in NEVER_COMPACTED.items()
    ]
    resource = admin.ConfigResource("topic", "compacted", incremental_configs=entries)
    source.admin.incremental_alter_configs([resource])[resource].result()

    source.create_topic("aborted")
    producer = source.library.Producer(source.settings | {"transactional.id": "undecided"})
    producer.init_transactions()
    for end in (producer.abort_transaction, producer.commit_transaction, producer.abort_transaction):
        producer.begin_transaction()
        for number in range(3):
            producer.produce("aborted", end.__name__, str(number))
        producer.flush()
        end()


def overwrite(source: Client, rounds: int) -> None:
    source.write("compacted", [{"key": str(number % KEYS), "value": str(number)} for number in range(rounds * KEYS)])


def move_partitions(context: Context, source: Client, kafka: Any) -> None:
    """Moves the partitions that are written to to Kafka's other broker, which raises their leader epochs."""

    def leaders() -> dict[tuple[str, int], int]:
        topics = source.admin.list_topics(timeout=60).topics
        return {
            (it, index): found.leader for it in ("plain", "ledger") for index, found in topics[it].partitions.items()
        }

    wanted = {partition: 3 - leader for partition, leader in leaders().items()}
    tools = Tools(context, cluster=kafka)
    moves = [{"topic": topic, "partition": index, "replicas": [to]} for (topic, index), to in wanted.items()]
    plan = tools.json_file({"version": 1, "partitions": moves})
    tools.run(f"reassign-partitions --reassignment-json-file {plan} --execute")
    wait_for("the new leaders", lambda: leaders() == wanted)


def expect_once(records: list[Stored], *consumers: Process) -> None:
    """Expects that the consumers together print each record once. Stops the last of them."""

    def places() -> list[tuple[int, ...]]:
        return [tuple(map(int, line.split()[1:3])) for consumer in consumers for line in consumer.lines()]

    last = consumers[-1]
    last.wait_until(f"{len(records)} records", lambda: len(set(places())) >= len(records))
    leave(last)
    expect(all(consumer.lines() for consumer in consumers), "a consumer read nothing")
    numbered.expect_same(places(), [record[:2] for record in records], f"records of {last.name}")

"""MirrorMaker 2 moves a topic, its settings and its groups' offsets from Apache Kafka to Flowstone."""

from harness import check, expect, expect_equal, wait_for

from .support import apache_kafka, jvm
from .support.client import Client

PARTITIONS = range(3)
# Records in each partition: deleted before the move, stored before it, and written during it.
DELETED, OLD, NEW = 100, 500, 100
# Records in each partition that the group `behind` has processed.
PROCESSED = 550
TOPIC_SETTINGS = {"retention.ms": "123456789", "max.message.bytes": "2000000"}


def settings(source, target):
    return {
        "clusters": "kafka, flowstone",
        "kafka.bootstrap.servers": source,
        "flowstone.bootstrap.servers": target,
        "kafka->flowstone.enabled": "true",
        "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
        "replication.factor": 3,
        "kafka.consumer.isolation.level": "read_committed",
        "offset-syncs.topic.location": "target",
        "emit.heartbeats.enabled": "false",
        "sync.topic.acls.enabled": "false",
        "sync.group.offsets.enabled": "true",
        "sync.group.offsets.interval.seconds": 5,
        "emit.checkpoints.interval.seconds": 5,
        "offset.lag.max": 0,
        # These settings only make the check faster.
        "offset.storage.partitions": 3,
        "flowstone.offset.flush.interval.ms": 1000,
        "flowstone.plugin.discovery": "service_load",
    }


def _write(client, name, count):
    records = [{"key": f"{name}{number}", "headers": {"number": str(number)}} for number in range(count)]
    for partition in PARTITIONS:
        client.write("orders", [record | {"partition": partition, "value": f"in {partition}"} for record in records])


def _read(reader, count):
    """Waits for `count` records, and returns their contents by partition."""
    wait_for(f"{count} records", lambda: len(reader.records()) >= count)
    contents = [[] for _ in PARTITIONS]
    for record in reader.records():
        contents[record.partition()].append((record.key(), record.value(), record.headers(), record.timestamp()))
    return contents


@check("systems/mirror-maker", default=False)
def groups_continue_on_flowstone(context):
    class_path = jvm.kafka("connect-runtime", "connect-mirror")
    kafka = apache_kafka.start(context)
    cluster = context.cluster()
    source, target = Client(context, kafka), Client(context, cluster.bootstrap)
    source.create_topic("orders", len(PARTITIONS), TOPIC_SETTINGS)
    # A record gets another offset in the copy, so the groups' offsets must be translated.
    _write(source, "deleted", DELETED)
    source.delete_records("orders")
    _write(source, "old", OLD)
    for group in ("current", "behind"):
        source.commit(group, "orders", DELETED)

    file = jvm.properties(context, "mirror-maker", settings(kafka, cluster.bootstrap))
    main = "org.apache.kafka.connect.mirror.MirrorMaker"
    mirror = jvm.start(context, "mirror-maker", class_path, main, file, "--clusters", "flowstone")
    copy = target.reader("orders")
    _read(copy, OLD * len(PARTITIONS))
    _write(source, "new", NEW)
    total = (OLD + NEW) * len(PARTITIONS)
    expect_equal(_read(copy, total), _read(source.reader("orders"), total), "copied records")
    expect_equal({key: target.setting("orders", key) for key in TOPIC_SETTINGS}, TOPIC_SETTINGS, "copied settings")

    def offsets(group):
        committed = target.committed(group, "orders")
        return [committed.get(partition, -1) for partition in PARTITIONS]

    source.commit("behind", "orders", DELETED + PROCESSED)
    source.commit("current", "orders", DELETED + OLD + NEW)
    mirror.wait_until("group offsets", lambda: min(offsets("current")) >= OLD + NEW and min(offsets("behind")) > 0)
    mirror.stop()
    # MirrorMaker rounds down the offsets of a group with lag.
    behind = wait_for("the last offsets", lambda: min(found := offsets("behind")) > 0 and found)
    expect(max(behind) <= PROCESSED, f"a group that processed {PROCESSED} records continues at {behind}")

    _write(target, "moved", 1)
    for records in _read(target.member("current", "orders"), len(PARTITIONS)):
        expect_equal([key for key, *_ in records], [b"moved0"], "records of the moved group")
    return f"{total} records copied; the group without lag continues exactly, the one at {PROCESSED} at {behind}"

"""After a move from Apache Kafka, `flowstone cluster compare` finds all equal, and then each later change."""

import json
import time
from typing import Any

from harness import Context, check, expect_equal, wait_for
from harness.paths import FLOWSTONE
from mirror.support.copier import Mirror, committed_records
from systems.support import apache_kafka
from systems.support.client import Client

SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "log.cleaner.backoff.ms": 500,
}


@check("mirror/compare-with-kafka", default=False)
def compare_with_kafka(context: Context) -> str:
    kafka, cluster = apache_kafka.start(context, settings=SETTINGS), context.cluster(1)
    source, target = Client(context, kafka), Client(context, cluster.bootstrap)
    fill(source)
    allow(source, "ANONYMOUS", "orders")

    def compare(code: int, *options: str) -> dict[str, Any]:
        command = [FLOWSTONE, "cluster", "compare", f"kafka:{kafka}", cluster.servers, "-o", "json", *options]
        process = context.start(command, name="compare")
        expect_equal(process.wait(), code, f"the exit code after {process.output()}{process.errors()}")
        return {kind["kind"]: kind for kind in json.loads(process.output())["kinds"]}

    mirror = Mirror(context, {"kafka": kafka}, cluster, groups=[".*"], access=["acls", "quotas"])
    copier = mirror.start()
    mirror.wait_until_synced(time.time())

    def is_compacted() -> bool:
        # Only a further record closes the segment.
        source.write("balances", [{"key": "clock", "value": "tick"}])
        return committed_records(source, "balances")[0][1] > 0

    wait_for("Kafka's compaction", is_compacted)
    mirror.promote()
    copier.kill()
    equal = compare(0, "--records")

    for client, value in ((source, "here"), (target, "there")):
        client.write("ledger", [{"key": "late", "value": value}])
    source.commit("billing", "orders", 9)
    source.create_topic("__heartbeats")
    changed = compare(1, "--records")
    items = {name: [it["item"] for it in kind["differences"]] for name, kind in changed.items()}
    expect_equal((items["topics"], items["records"]), (["__heartbeats"], ["__heartbeats/0", "ledger/0"]), "differences")
    expect_equal(changed["group_offsets"]["verdict"], "behind", "the verdict on the group")

    # This Kafka hides a topic as soon as somebody else has an ACL on it.
    allow(source, "other", "__heartbeats")
    wait_for("a hidden topic", lambda: "__heartbeats" not in source.admin.list_topics().topics)
    compare(8, "--only", "topics")
    kinds = sum(kind["verdict"] == "equal" for kind in equal.values())
    return f"{kinds} kinds and {equal['records']['records_compared']} records are equal"


def fill(source: Client) -> None:
    source.create_topic("orders", 3, {"retention.ms": "123456789", "compression.type": "zstd"})
    source.write("orders", [{"key": str(it), "value": "order", "headers": {"h": "v"}} for it in range(3000)])
    source.commit("billing", "orders", 5)
    eager = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.0001"}
    source.create_topic("balances", 1, eager | {"message.timestamp.type": "LogAppendTime"})
    source.write("balances", [{"key": str(it % 50), "value": str(it) if it % 7 else None} for it in range(500)])
    source.create_topic("ledger")
    producer = source.library.Producer(source.settings | {"transactional.id": "teller"})
    producer.init_transactions()
    for end in (producer.abort_transaction, producer.commit_transaction, producer.abort_transaction):
        producer.begin_transaction()
        producer.produce("ledger", b"transfer")
        producer.flush()
        end()


def allow(source: Client, user: str, topic: str) -> None:
    admin = source.library.admin
    resource = (admin.ResourceType.TOPIC, topic, admin.ResourcePatternType.LITERAL)
    acl = admin.AclBinding(*resource, f"User:{user}", "*", admin.AclOperation.ALL, admin.AclPermissionType.ALLOW)
    source.admin.create_acls([acl])[acl].result()

"""kafbat UI shows brokers, topics, messages and groups, and changes a setting.

The check makes the HTTP calls of the console's pages. No package registry has the console, so $KAFBAT_UI_JAR names it.
"""

import json
import os

from harness import Skipped, check, expect, expect_equal, packages, wait_for

from .support import jvm
from .support.client import Client
from .support.rest import Rest


def _start(context, jar, cluster):
    port = context.free_port()
    settings = {
        "KAFKA_CLUSTERS_0_NAME": "flowstone",
        "KAFKA_CLUSTERS_0_BOOTSTRAPSERVERS": cluster.bootstrap,
        "SERVER_ADDRESS": "127.0.0.1",
        "SERVER_PORT": port,
        "GITHUB_RELEASE_INFO_ENABLED": "false",
    }
    process = context.start([packages.tool("java"), *packages.JVM_OPTIONS, "-jar", jar], name="console", env=settings)
    clusters = Rest(port, "/api/clusters")
    process.wait_until("readiness", lambda: clusters.serves(""), jvm.START_TIMEOUT)
    process.wait_until("the cluster to be online", lambda: clusters.get("")[0]["status"].lower() == "online")
    return Rest(port, "/api/clusters/flowstone")


def _messages(console, mode):
    lines = console.call("GET", f"/topics/orders/messages/v2?mode={mode}").splitlines()
    events = [json.loads(line.removeprefix("data:")) for line in lines if line.startswith("data:")]
    return sorted(event["message"]["value"] for event in events if event["type"] == "MESSAGE")


@check("systems/console", default=False)
def console_shows_cluster_and_changes_setting(context):
    if not (jar := os.environ.get("KAFBAT_UI_JAR")):
        raise Skipped("set $KAFBAT_UI_JAR to the jar of kafbat UI 1.5")
    cluster = context.cluster()
    client = Client(context, cluster.bootstrap)
    client.create_topic("orders", 3)
    values = [f"order {number:02}" for number in range(30)]
    client.write("orders", [{"partition": number % 3, "value": value} for number, value in enumerate(values)])
    client.commit("billing", "orders", 4)
    wait_for("the group's first record", client.member("billing", "orders").records)
    console = _start(context, os.path.abspath(jar), cluster)

    addresses = {broker["id"]: f"{broker['host']}:{broker['port']}" for broker in console.get("/brokers")}
    expect_equal(addresses, {broker.id: broker.kafka for broker in cluster.brokers}, "brokers")
    expect(console.get("/brokers/1/configs"), "broker 1 shows no settings")
    expect_equal(len(console.get("/brokers/logdirs")), 3, "data directories")

    topics = console.get("/topics?showInternal=false")["topics"]
    rows = [(topic["name"], topic["partitionCount"], topic["inSyncReplicas"]) for topic in topics]
    expect_equal(rows, [("orders", 3, 9)], "topics")
    expect(topics[0]["segmentSize"] > 0, "the topic shows no size")
    partitions = console.get("/topics/orders")["partitions"]
    expect_equal([(row["offsetMin"], row["offsetMax"]) for row in partitions], [(0, 10)] * 3, "offsets")
    expect_equal(len(console.get("/topics/orders/activeproducers")), 3, "producers of the partitions")
    for mode in ("EARLIEST", "LATEST"):
        expect_equal(_messages(console, mode), values, f"messages from {mode}")

    groups = console.get("/consumer-groups/paged")["consumerGroups"]
    rows = [(group["groupId"], group["state"], group["members"], group["consumerLag"]) for group in groups]
    expect_equal(rows, [("billing", "STABLE", 1, 18)], "groups")
    partitions = console.get("/consumer-groups/billing")["partitions"]
    expect_equal([(row["currentOffset"], bool(row["consumerId"])) for row in partitions], [(4, True)] * 3, "members")

    def shown_settings():
        return {row["name"]: row["value"] for row in console.get("/topics/orders/config")}

    # The form also sends the fields that the user did not change.
    fields = ("cleanup.policy", "retention.bytes", "max.message.bytes", "min.insync.replicas")
    form = {key: value for key, value in shown_settings().items() if key in fields}
    console.call("PATCH", "/topics/orders", {"configs": form | {"retention.ms": "43200000"}})
    wait_for("the new setting in the cluster", lambda: client.setting("orders", "retention.ms") == "43200000")
    wait_for("the new setting in the console", lambda: shown_settings()["retention.ms"] == "43200000")

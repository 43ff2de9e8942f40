"""Each client fills a topic at its defaults. Flowstone recognizes its partitioner, and then finds and places its keys."""

import functools

from harness import expect, expect_equal, numbered
from harness.clients import CLIENTS, Client
from harness.context import Context
from harness.driver import Driver
from harness.registry import check

PARTITIONERS = {"confluent-kafka": "crc32", "sarama": "fnv1a", "kafka-go": "fnv1a", "java-4": "murmur2"}
# No power of two, so that a hash's sign matters.
PARTITIONS = 7
KEYS = range(40)


def partitioner(client: Client, context: Context) -> None:
    cluster, driver, name = context.cluster(1), Driver(context, client, {}), PARTITIONERS[client.name]
    cluster.create_topic("accounts", PARTITIONS, {"retention.ms": "-1"})

    def fill() -> None:
        producer = driver.start("produce", cluster, "accounts")
        producer.send(numbered.lines(KEYS))
        producer.finish()

    fill()
    found = cluster.json("topic", "describe", "accounts")["placement"]
    expect_equal((found["sampled"], found["follows"]), (len(KEYS), [name]), "the sample")
    expect_equal(found["verdict"], "fits" if name == "murmur2" else "other", "the verdict")
    if found["command"]:
        cluster.cli(*found["command"].split()[1:])
    cluster.cli("topic", "alter", "accounts", "-c", "flowstone.key.index=true")

    # The broker now refuses misplaced records, whether they come from the client or from Flowstone's own.
    fill()
    numbered.write(cluster, "accounts", KEYS)
    for key in KEYS:
        history = cluster.cli("key", "history", "accounts", key).splitlines()
        expect(history == [numbered.value(key)] * 3, f"key {key} has {len(history)} of 3 records")


for each in CLIENTS:
    if each.name in PARTITIONERS:
        check(f"{each.name}/partitioner")(functools.partial(partitioner, each))

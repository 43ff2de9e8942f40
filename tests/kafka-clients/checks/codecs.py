"""Each client writes and reads with every codec that it has, commits, and continues from its commit."""

import json

from harness import expect_equal, numbered
from harness.clients import check_each_client
from harness.driver import leave
from harness.paths import FLOWSTONE

RECORDS_PER_CODEC = 20


@check_each_client("codecs")
def codecs(context, driver):
    cluster = context.cluster(1)
    cluster.create_topic("events")
    codec_by_offset = []
    for codec in driver.client.codecs:
        producer = driver.start("produce", cluster, "events", codec=codec)
        producer.send(numbered.lines(range(len(codec_by_offset), len(codec_by_offset) + RECORDS_PER_CODEC)))
        producer.finish()
        codec_by_offset += [codec] * RECORDS_PER_CODEC
    count = len(codec_by_offset)

    log = numbered.stored(cluster, "events")
    numbered.expect_same(log, [(0, number, number) for number in range(count)], "log")
    for row in cluster.records("events"):
        expect_equal(row["headers"], [{"key": "origin", "value": "check"}], "headers")
    # A client silently sends uncompressed batches if it concludes that the broker lacks a codec.
    expect_equal(stored_codecs(context, cluster, "events"), codec_by_offset, "codecs on disk")

    consumer = driver.start("consume", cluster, "events")
    numbered.expect_to_receive(consumer, log)
    consumer.wait_until("its commit", lambda: cluster.committed("readers") == {0: count})
    leave(consumer)

    # The next member reads only the new batches, which Flowstone's own client has compressed.
    for codec in driver.client.codecs:
        numbered.write(cluster, "events", range(RECORDS_PER_CODEC), "--compression", codec)
    numbered.expect_to_receive(driver.start("consume", cluster, "events"), numbered.stored(cluster, "events")[count:])


def stored_codecs(context, cluster, topic):
    """Returns the codec of each record in the only segment of the topic."""
    id = cluster.json("topic", "describe", topic)["topic_id"]
    [segment] = (cluster.broker(1).data / "topics" / id / "0").glob("*.log")
    batches = json.loads(context.run([FLOWSTONE, "debug", "segment", segment, "-o", "json"]))["batches"]
    return [batch["compression"] for batch in batches if batch["kind"] == "data" for _ in range(batch["records"])]

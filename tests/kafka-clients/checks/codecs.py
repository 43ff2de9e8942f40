"""Each client writes and reads with every codec that it has, commits, and continues from its commit."""

from harness import expect_equal, numbered
from harness.clients import check_each_client
from harness.driver import leave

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
    on_disk = [batch["compression"] for batch in cluster.batches("events") for _ in range(batch["records"])]
    expect_equal(on_disk, codec_by_offset, "codecs on disk")

    consumer = driver.start("consume", cluster, "events")
    numbered.expect_to_receive(consumer, log)
    consumer.wait_until("its commit", lambda: cluster.committed("readers") == {0: count})
    leave(consumer)

    # The next member reads only the new batches, which Flowstone's own client has compressed.
    for codec in driver.client.codecs:
        numbered.write(cluster, "events", range(RECORDS_PER_CODEC), "--compression", codec)
    numbered.expect_to_receive(driver.start("consume", cluster, "events"), numbered.stored(cluster, "events")[count:])

"""Clients read a topic in which each election takes an offset, as in any topic without dense offsets."""

from harness import expect, numbered
from harness.clients import check_each_client


@check_each_client("offset-gaps")
def offset_gaps(context, driver):
    cluster = context.cluster(1, {"cluster.dense_offsets": "never"})
    cluster.create_topic("events")
    for numbers in (range(5), range(5, 10)):
        numbered.write(cluster, "events", numbers)
        cluster.broker(1).restart()
    log = numbered.stored(cluster, "events")
    numbered.expect_numbers(log, range(10), "log")

    if "read" in driver.client.features:
        reader = driver.start("read", cluster, "events")
        reader.finish()
        numbered.expect_same(numbered.received(reader), log, "records up to the end")

    consumer = driver.start("consume", cluster, "events")
    numbered.expect_to_receive(consumer, log)
    numbered.write(cluster, "events", [10])
    log = numbered.stored(cluster, "events")
    numbered.expect_to_receive(consumer, log)

    skipped = [record.offset - record.number for record in log]
    expect(0 < skipped[0] < skipped[5] < skipped[10], f"expected gaps at the start, middle and end of {log}")

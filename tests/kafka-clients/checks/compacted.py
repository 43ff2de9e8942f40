"""Clients read a compacted topic whose cleaned part ends with offsets that have no record.

Waiting for compaction takes half a minute, so all clients share one check.
"""

from harness import Skipped, check, numbered, wait_for
from harness.clients import CLIENTS
from harness.driver import Driver

CONFIG = {"cleanup.policy": "compact", "max.compaction.lag.ms": 1000, "delete.retention.ms": 0}


@check("all-clients/compacted", default=False)
def compacted(context):
    drivers, skipped = [], []
    for client in CLIENTS:
        try:
            drivers.append(Driver(context, client, {"group": client.name}))
        except Skipped as reason:
            skipped.append(f"{client.name}: {reason}")

    cluster = context.cluster(1, {"cluster.dense_offsets": "never"})
    cluster.create_topic("table", config=CONFIG)
    numbered.write(cluster, "table", range(10))
    cluster.cli("produce", "table", "-k", " ", "-Z", input="".join(f"{key} \n" for key in range(3, 10)))
    wait_for("compaction", lambda: len(cluster.records("table")) == 3)
    cluster.broker(1).restart()
    log = numbered.stored(cluster, "table")

    consumers = []
    for driver in drivers:
        if "read" in driver.client.features:
            reader = driver.start("read", cluster, "table")
            reader.finish()
            numbered.expect_same(numbered.received(reader), log, f"records of {reader.name}")
        consumers.append(driver.start("consume", cluster, "table"))
        numbered.expect_to_receive(consumers[-1], log)

    numbered.write(cluster, "table", [10])
    log = numbered.stored(cluster, "table")
    for consumer in consumers:
        numbered.expect_to_receive(consumer, log)
    if skipped:
        raise Skipped("\n".join([f"passed with only {len(drivers)} clients", *skipped]))

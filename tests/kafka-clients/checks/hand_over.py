"""A leadership transfer does not make an idempotent producer start a new epoch.

1. A leader that is handing over refuses a batch, while the next batch is already on its way.
2. If the next batch gets OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka starts a new epoch for all of its partitions.
3. It numbers all unacknowledged batches anew, so those that were stored are stored twice.
"""

from harness import expect_equal, numbered
from harness.clients import check_each_client
from harness.feeder import Feeder

TRANSFERS = 12


@check_each_client("hand-over", needs="pipelines")
def hand_over(context, driver):
    cluster = context.cluster(3, {"cluster.preferred_leaders": "false"})
    cluster.create_topic("events")
    producer = driver.start("produce", cluster, "events")
    with Feeder(producer, burst=4, pause=0.01) as feeder:
        for _ in range(TRANSFERS):
            goal = len(producer.lines()) + 20
            producer.wait_until("more acknowledgements", lambda: len(producer.lines()) >= goal)
            cluster.cli("partition", "transfer-leader", "events", 0, "--to", cluster.leader("events").id % 3 + 1)
    producer.finish()

    expect_equal({batch["producer_epoch"] for batch in cluster.batches("events")}, {0}, "epochs of the producer")
    numbered.expect_numbers(numbered.stored(cluster, "events"), range(feeder.count), "log")

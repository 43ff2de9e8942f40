"""An acknowledgement is lost and the leader dies. The next leader must not store the client's retry again."""

from harness import numbered
from harness.clients import check_each_client


@check_each_client("idempotence")
def idempotence(context, driver):
    cluster = context.cluster(3, {"cluster.preferred_leaders": "false"}, relayed=True)
    cluster.create_topic("events")
    producer = driver.start("produce", cluster, "events")
    producer.send(numbered.lines(range(20)))
    producer.wait_until("its first records", lambda: numbered.stored(cluster, "events"))

    leader = cluster.leader("events")
    leader.relay.drops_responses = True
    producer.send(numbered.lines(range(20, 40)))
    producer.wait_until("a lost acknowledgement", lambda: leader.relay.dropped_bytes)
    leader.kill()
    producer.send(numbered.lines(range(40, 60)))
    producer.finish()

    log = numbered.stored(cluster, "events")
    numbered.expect_numbers(log, range(60), "numbers in the log")
    numbered.expect_same(log, [(0, number, number) for number in range(60)], "offsets in the log")
    if "sent" in driver.client.features:
        numbered.expect_same(numbered.acknowledged(producer, log), log, "acknowledgements")

"""A group of three rebalances, and a producer writes, while brokers are killed."""

from harness import expect, expect_equal, numbered, wait_for
from harness.clients import check_each_client
from harness.driver import leave
from harness.feeder import Feeder

PARTITIONS = 6


@check_each_client("failover-kip-848", needs="kip-848", protocol="consumer")
@check_each_client("failover")
def failover(context, driver):
    # librdkafka does not repeat a LeaveGroup, so the coordinator must not move back while the members leave.
    cluster = context.cluster(3, {"group.heartbeat_interval": "500ms", "cluster.preferred_leaders": "false"})
    cluster.create_topic("events", PARTITIONS)
    producer = driver.start("produce", cluster, "events")
    members = [driver.start("consume", cluster, "events") for _ in range(3)]

    with Feeder(producer) as feeder:
        wait_until_shared(feeder, members)
        is_classic = "leader" in cluster.json("group", "describe", "readers")
        expect_equal("classic" if is_classic else "consumer", driver.options["protocol"], "group protocol")

        # A member leaves, and the coordinator dies during the rebalance that follows.
        victim = cluster.coordinator("readers")
        first = members.pop(0)
        if driver.client.name == "kcat":
            # After SIGTERM, kcat commits the record of its last poll without printing it.
            first.kill()
        else:
            leave(first)
        victim.kill()
        wait_until_shared(feeder, members)
        victim.restart()
        cluster.wait_until_healthy()

        # A partition's leader dies, and a new member joins meanwhile.
        cluster.leader("events").kill()
        members.append(driver.start("consume", cluster, "events"))
        wait_until_shared(feeder, members)
    producer.finish()

    log = numbered.stored(cluster, "events")
    once = numbered.without_repeats(log) if "idempotence" in driver.client.lacks else log
    numbered.expect_numbers(once, range(feeder.count), "log")
    expect(once == sorted(once, key=lambda record: (record.partition, record.number)), "records changed their order")
    if "sent" in driver.client.features:
        acknowledged = numbered.acknowledged(producer, log)
        numbered.expect_numbers(acknowledged, range(feeder.count), "acknowledgements")
        numbered.expect_same(set(acknowledged) - set(log), [], "acknowledgements that are not in the log")

    ends = {record.partition: record.offset + 1 for record in log}
    wait_for("the group to commit the end of the log", lambda: cluster.committed("readers") == ends)
    leave(*members)
    # After a rebalance, a member reads again what was not committed. So only the sets are equal.
    numbered.expect_same(set(numbered.received(first, *members)), log, "records of the group")
    expect_equal(cluster.json("group", "describe", "readers")["members"], [], "members after all have left")


def wait_until_shared(feeder, members):
    """Waits until new records arrive from all partitions, and each member reads an equal share of the partitions."""
    first_new = feeder.count

    def is_shared():
        for process in (feeder.producer, *members):
            process.expect_running()
        reads = sorted((record, member.name) for member in members for record in numbered.received(member))
        last_reader = {record.partition: name for record, name in reads if record.number >= first_new}
        return sorted(last_reader.values()) == sorted([m.name for m in members] * (PARTITIONS // len(members)))

    wait_for(f"{len(members)} members to share the partitions", is_shared)

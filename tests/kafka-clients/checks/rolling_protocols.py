"""Java, librdkafka and franz-go roll from the classic protocol to KIP-848 and back while coordinators are killed."""

import functools

from harness import expect, expect_equal, wait_for
from harness.clients import CLIENTS
from harness.driver import Driver, leave
from harness.registry import check

PARTITIONS = 6
MEMBERS = ("java-4", "confluent-kafka", "franz-go")
ASSIGNORS = {
    "eager": {
        "java-4": "org.apache.kafka.clients.consumer.RangeAssignor",
        "confluent-kafka": "range",
        "franz-go": "range",
    },
    "cooperative": {
        "java-4": "org.apache.kafka.clients.consumer.CooperativeStickyAssignor",
        "confluent-kafka": "cooperative-sticky",
        "franz-go": "cooperative-sticky",
    },
}
# A member that is removed for its silence goes on reading, so no session may expire during a failover.
CLASSIC = {"session.timeout.ms": 45000}


def owners(processes):
    """Replays the `own` lines of all processes by their times. Returns the name of each partition's owner."""
    changes = []
    for index, process in enumerate(processes):
        for number, line in enumerate(process.lines()):
            change, time, *partitions = line.split()
            changes.append((int(time), index, number, change, partitions))
    owner = {}
    for time, index, _, change, partitions in sorted(changes):
        name = processes[index].name
        for partition in partitions:
            if change == "took":
                before = owner.setdefault(partition, name)
                expect(before == name, f"{name} took partition {partition} at {time}, while {before} had it")
            elif owner.get(partition) == name:
                del owner[partition]
    return owner


def wait_until_shared(cluster, members):
    """Waits until the members say that they have equal shares, and the group is stable."""

    def is_shared():
        held = []
        for member in members:
            member.expect_running()
            held.append(owners([member]))
        is_even = all(len(partitions) == PARTITIONS // len(members) for partitions in held)
        return is_even and len(set().union(*held)) == PARTITIONS and describe(cluster)["state"] == "stable"

    wait_for(f"{len(members)} members to share the partitions", is_shared)


def describe(cluster):
    return cluster.json("group", "describe", "readers")


def roll(assignors, context):
    # librdkafka does not repeat a LeaveGroup, so the coordinator must not move back while a member leaves.
    cluster = context.cluster(3, {"group.heartbeat_interval": "500ms", "cluster.preferred_leaders": "false"})
    cluster.create_topic("events", PARTITIONS)
    drivers = {client.name: Driver(context, client, {}) for client in CLIENTS if client.name in MEMBERS}
    started = []

    def start(name, protocol):
        settings = {**CLASSIC, "partition.assignment.strategy": assignors[name]} if protocol == "classic" else {}
        started.append(drivers[name].start("own", cluster, "events", protocol=protocol, **settings))
        return started[-1]

    members = [start(name, "classic") for name in MEMBERS]
    wait_until_shared(cluster, members)
    for protocol in ("consumer", "classic"):
        for place, name in enumerate(MEMBERS):
            victim = cluster.coordinator("readers")
            leave(members[place])
            members[place] = start(name, protocol)
            # The new member has joined by then, and the others may still be moving their partitions.
            members[place].wait_until("its first assignment", members[place].lines)
            victim.kill()
            wait_for("another coordinator", lambda dead=victim: cluster.coordinator("readers") is not dead)
            # With KIP-848, an idle member of franz-go 1.22 looks for a new coordinator only once the old one answers.
            victim.restart()
            wait_until_shared(cluster, members)
            is_mixed = place < len(MEMBERS) - 1
            shown = {member.get("protocol") for member in describe(cluster)["members"]}
            expect_equal(shown, {"classic", "consumer"} if is_mixed else {None}, "protocols of the members")
            cluster.wait_until_healthy()
        expect_equal("leader" in describe(cluster), protocol == "classic", "whether the group is classic")
    leave(*members)
    expect_equal(owners(started), {}, "owners after all members have left")
    losses = sum(line.startswith("lost") for process in started for line in process.lines())
    return f"members lost their partitions {losses} times"


for kind, names in ASSIGNORS.items():
    check(f"rolling-protocols/{kind}")(functools.partial(roll, names))

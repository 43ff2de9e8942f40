"""Groups whose members assign the partitions: `JoinGroup`, `SyncGroup`, `Heartbeat` and `LeaveGroup`."""

from collections.abc import Callable
from typing import Any

from twin import Client, Known, Struct, Topic, Twin, scenario

from .group_requests import (
    ANY_VERSION,
    Transaction,
    commit,
    delete,
    delete_offsets,
    describe,
    fetch,
    joining,
    leave,
    list_groups,
    subscription,
)

JOINING = "joining a classic group"
NOT_CREATED = Known(JOINING, "DescribeGroups.groups.group_state", "Empty", "Dead")
CHANGES_ALONE = Known(JOINING, "JoinGroup.error_code", "INCONSISTENT_GROUP_PROTOCOL", "NONE")
EMPTY_INSTANCE = Known(JOINING, "JoinGroup.error_code", "NONE", "MEMBER_ID_REQUIRED")
LONG_NAME = Known("names in groups", "JoinGroup.error_code", "NONE", "INVALID_REQUEST")


def join(client: Client, version: int, group: str, **more: Any) -> Struct:
    """Joins as a new member of a group that has no others."""
    joined = client.send("JoinGroup", version, **joining(group, **more))
    if joined.error_code == "MEMBER_ID_REQUIRED":
        return client.send("JoinGroup", version, **joining(group, joined.member_id, **more))
    return joined


def syncing(group: str, member: Struct, assigned: list[tuple[Struct, bytes]], **more: Any) -> dict[str, Any]:
    assignments = [{"member_id": it.member_id, "assignment": assignment} for it, assignment in assigned]
    fields = {"group_id": group, "generation_id": member.generation_id, "member_id": member.member_id}
    return {**fields, "protocol_type": "consumer", "protocol_name": "range", "assignments": assignments, **more}


def heartbeat(client: Client, version: Any, group: str, member: Struct, **more: Any) -> None:
    fields = {"generation_id": member.generation_id, "member_id": member.member_id, **more}
    client.send("Heartbeat", version, group_id=group, **fields)


def start_second(twin: Twin, group: str, first: Struct, **more: Any) -> tuple[Client, Callable[[], Struct]]:
    """Lets a second member join, and waits until the rebalance has begun. Returns its client and pending response."""
    client = twin.connect()
    given = client.send("JoinGroup", 9, **joining(group, **more))
    pending = client.start("JoinGroup", 9, **joining(group, given.member_id, **more))
    heartbeat(twin, ANY_VERSION, group, first, until=lambda it: it.error_code == "REBALANCE_IN_PROGRESS")
    return client, pending


def probe(twin: Twin, group: str, topic: Topic, member: Struct, instance: str | None = None) -> None:
    """Sends the requests that leave the group's state as it is, as the member and as wrong members."""
    known, generation = member.member_id, member.generation_id
    senders = [(known, generation, instance), (known, generation - 1, instance), (known, generation + 1, None)]
    senders += [(known, -1, None), (known, generation, "other"), ("nobody", generation, instance), ("", -1, None)]
    transaction = Transaction(twin, group, 4)
    for offset, (member_id, number, instance_id) in enumerate(senders):
        sender = {"member_id": member_id, "group_instance_id": instance_id}
        twin.send("Heartbeat", group_id=group, generation_id=number, **sender)
        commit(twin, ANY_VERSION, group, topic, {0: offset}, generation_id_or_member_epoch=number, **sender)
        transaction.commit_offsets(topic, {1: offset}, generation_id_or_member_epoch=number, **sender)
        fetch(twin, (9, 99), group, topic, member={"member_id": member_id, "member_epoch": number})
        if offset > 0:
            fields = syncing(group, member, [], generation_id=number, **sender)
            twin.send("SyncGroup", (3, 99), **fields)
    transaction.end(True)
    for wrong in ({"protocol_type": "connect"}, {"protocol_name": "mine"}, {"protocol_name": None}):
        twin.send("SyncGroup", 5, **syncing(group, member, [], **wrong))
    describe(twin, group)
    list_groups(twin)
    twin.send("ConsumerGroupDescribe", group_ids=[group])
    delete_offsets(twin, group, topic)
    fetch(twin, (2, 99), group, None)


@scenario()
def every_version(twin: Twin) -> None:
    group = twin.name("g")
    for version in twin.versions("JoinGroup"):
        member = join(twin, version, group)
        twin.send("SyncGroup", min(version, 5), **syncing(group, member, [(member, b"all")]))
        heartbeat(twin, min(version, 4), group, member)
        describe(twin, group, min(version, 6), include_authorized_operations=True)
        list_groups(twin, min(version, 5))
        for _ in range(2):
            leave(twin, min(version, 5), group, member.member_id)
        heartbeat(twin, min(version, 4), group, member)
        twin.send("SyncGroup", min(version, 5), **syncing(group, member, []))
        twin.send("JoinGroup", version, **joining(group, member.member_id))
        describe(twin, group)
    delete(twin, group)
    join(twin, 3, group)


@scenario()
def every_state(twin: Twin) -> None:
    topic, unread, group = twin.topic(2), twin.topic(), twin.name("g")
    metadata = subscription(topic.name)
    first = join(twin, 9, group, metadata=metadata)
    probe(twin, group, topic, first)
    twin.send("JoinGroup", 9, **joining(group, first.member_id, metadata))
    twin.send("SyncGroup", **syncing(group, first, [(first, b"all")]))
    probe(twin, group, topic, first)
    delete(twin, group)
    delete_offsets(twin, group, unread)

    client, pending = start_second(twin, group, first, metadata=metadata)
    probe(twin, group, topic, first)
    twin.send("SyncGroup", **syncing(group, first, []))
    first = twin.send("JoinGroup", 9, **joining(group, first.member_id, metadata))
    second = pending()
    pending = client.start("SyncGroup", **syncing(group, second, []))
    twin.send("SyncGroup", **syncing(group, first, [(second, b"two"), (Struct(member_id="nobody"), b"x")]))
    pending()
    client.send("JoinGroup", 9, **joining(group, second.member_id, metadata))
    probe(twin, group, topic, second)

    leave(twin, ANY_VERSION, group, first.member_id)
    probe(twin, group, topic, second)
    second = client.send("JoinGroup", 9, **joining(group, second.member_id, metadata))
    leave(twin, ANY_VERSION, group, second.member_id)
    probe(twin, group, topic, second)


@scenario()
def refused_joins(twin: Twin) -> None:
    group, unknown = twin.name("g"), twin.name("unknown")
    join(twin, 3, group)
    mistakes: list[dict[str, Any]] = [{"session_timeout_ms": it} for it in (-1, 0, 999, 1_800_001, 2**31 - 1)]
    mistakes += [{"protocols": []}, {"protocol_type": ""}, {"protocol_type": "connect"}]
    mistakes += [{"protocols": [{"name": "mine", "metadata": b""}]}]
    for version in twin.versions("JoinGroup"):
        for mistake in mistakes:
            for member in ("", "nobody"):
                twin.send("JoinGroup", version, **joining(group, member, **mistake))
        for name in (group, unknown):
            twin.send("JoinGroup", version, **joining(name, "nobody"))
    nobody = Struct(member_id="nobody", generation_id=1)
    heartbeat(twin, ANY_VERSION, unknown, nobody)
    twin.send("SyncGroup", **syncing(unknown, nobody, []))
    for version in twin.versions("LeaveGroup"):
        for name in (group, unknown):
            for member in ("nobody", ""):
                leave(twin, version, name, member)
    twin.send("LeaveGroup", (3, 99), group_id=group, members=[])
    describe(twin, unknown)


@scenario()
def unusual_joins(twin: Twin) -> None:
    group = twin.name("promised")
    given = twin.send("JoinGroup", (4, 99), **joining(group))
    describe(twin, group, 5, known=[NOT_CREATED])
    heartbeat(twin, ANY_VERSION, group, given)
    leave(twin, ANY_VERSION, group, given.member_id)
    twin.send("JoinGroup", **joining(group, given.member_id))

    group = twin.name("brief")
    leave(twin, ANY_VERSION, group, join(twin, 9, group).member_id)
    describe(twin, group)
    member = join(twin, 9, group)
    twin.send("JoinGroup", **joining(group, member.member_id, protocol_type="connect"), known=[CHANGES_ALONE])

    twin.send("JoinGroup", (5, 99), **joining(twin.name("a"), group_instance_id=""), known=[EMPTY_INSTANCE])
    twin.send("JoinGroup", (5, 99), **joining(twin.name("b"), group_instance_id="i" * 250), known=[LONG_NAME])
    for timeout in (-1, 2**31 - 1):
        join(twin, 9, twin.name(f"timeout{timeout}"), rebalance_timeout_ms=timeout)


@scenario()
def other_protocols(twin: Twin) -> None:
    topic = twin.topic()
    for protocol_type in ("connect", "consumer"):
        group, fields = twin.name(protocol_type), {"protocol_type": protocol_type}
        protocols = [{"name": name, "metadata": name.encode()} for name in ("mine", "range")]
        first = join(twin, 9, group, protocols=protocols, **fields)
        twin.send("SyncGroup", **syncing(group, first, [], protocol_name="mine", **fields))
        delete_offsets(twin, group, topic)
        _, pending = start_second(twin, group, first, **fields)
        first = twin.send("JoinGroup", **joining(group, first.member_id, protocols=protocols, **fields))
        members = [{"member_id": it} for it in (first.member_id, pending().member_id, "nobody")]
        twin.send("LeaveGroup", (3, 99), group_id=group, members=members)
        delete_offsets(twin, group, topic)
        list_groups(twin)


@scenario()
def static_members(twin: Twin) -> None:
    topic, group, static = twin.topic(2), twin.name("g"), {"group_instance_id": "one"}
    old = join(twin, 9, group, **static)
    twin.send("SyncGroup", **syncing(group, old, [(old, b"all")], **static))
    for version in twin.versions("JoinGroup", 5):
        new = join(twin, version, group, **static)
        twin.send("SyncGroup", **syncing(group, new, [], **static))
        twin.send("JoinGroup", version, **joining(group, old.member_id, **static))
        twin.send("JoinGroup", version, **joining(group, new.member_id, group_instance_id="other"))
        leave(twin, (3, 99), group, old.member_id, "one")
        leave(twin, (3, 99), group, "", "other")
    probe(twin, group, topic, old, "one")
    probe(twin, group, topic, new, "one")
    leave(twin, (3, 99), group, "", "one")
    describe(twin, group)
    # The member restarts before it has its assignment.
    for _ in range(2):
        new = join(twin, 9, group, **static)
    leave(twin, (0, 2), group, new.member_id)


@scenario(slow=True)
def members_that_time_out(twin: Twin) -> None:
    group = twin.name("silent")
    join(twin, 3, group, session_timeout_ms=1000)
    describe(twin, group, until=lambda it: it.groups[0].group_state == "Empty")

    group = twin.name("late")
    first = join(twin, 3, group, rebalance_timeout_ms=3000)
    twin.send("SyncGroup", **syncing(group, first, []))
    _, pending = start_second(twin, group, first, rebalance_timeout_ms=3000)
    pending()
    heartbeat(twin, ANY_VERSION, group, first)

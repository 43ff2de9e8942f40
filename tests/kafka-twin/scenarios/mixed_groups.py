"""Groups that change between the classic protocol and that of KIP-848 while they have members."""

import struct

from twin import Struct, Topic, Twin, scenario

from .classic_groups import heartbeat, syncing
from .consumer_groups import API, EPOCHS, Member, only_counts
from .group_requests import ANY_VERSION, Transaction, commit, joining, list_groups, subscribing, subscription

NUMBERS = (*EPOCHS, "generation_id")


def assignment(topic: Topic, partitions: int, user_data: bytes = b"") -> bytes:
    """Returns an assignment of the topic's first partitions, in version 0."""
    name = struct.pack(">h", len(topic.name)) + topic.name.encode()
    numbers = struct.pack(f">{partitions + 1}i", partitions, *range(partitions))
    return struct.pack(">hi", 0, 1) + name + numbers + struct.pack(">i", len(user_data)) + user_data


def only_size(response: Struct) -> None:
    """The servers' assignors choose different partitions."""
    response["assignment"] = len(response.assignment)


def only_member_types(response: Struct) -> None:
    response["groups"] = str(sorted(member.member_type for member in response.groups[0].members))


def lead(twin: Twin, group: str, topic: Topic, member: object = "", user_data: bytes = b"") -> Struct:
    """Joins as the only member of a classic group, and takes all four partitions."""
    joined = twin.send("JoinGroup", 3, **joining(group, member, subscription(topic.name)))
    twin.send("SyncGroup", (0, 99), **syncing(group, joined, [(joined, assignment(topic, 4, user_data))]))
    return joined


def follow(twin: Twin, group: str, topic: Topic, member: object) -> Struct:
    """Joins a mixed group as an eager member, and fetches the assignment."""
    joined = twin.send("JoinGroup", (3, 99), **joining(group, member, subscription(topic.name)))
    twin.send("SyncGroup", (0, 99), view=only_size, **syncing(group, joined, []))
    return joined


def wait_for_state(twin: Twin, group: str, state: str) -> None:
    list_groups(twin, 5, states_filter=[state], until=lambda it: group in [one.group_id for one in it.groups])


def roll_back(twin: Twin, group: str, topic: Topic, old: Struct, new: Member) -> None:
    new.send(member_epoch=-1)
    wait_for_state(twin, group, "PreparingRebalance")
    heartbeat(twin, ANY_VERSION, group, old)
    sender = {"member_id": old.member_id, "generation_id_or_member_epoch": old.generation_id}
    commit(twin, ANY_VERSION, group, topic, {0: 3}, **sender)
    heartbeat(twin, ANY_VERSION, group, lead(twin, group, topic, old.member_id))
    wait_for_state(twin, group, "Stable")


@scenario(loose=NUMBERS)
def forwards_and_back(twin: Twin) -> None:
    topic, group = twin.topic(4), twin.name("g")
    first = lead(twin, group, topic)
    new = Member(twin, subscribing(group, "a", [topic.name]))
    wait_for_state(twin, group, "Reconciling")
    heartbeat(twin, ANY_VERSION, group, first)
    as_first = {"member_id": first.member_id, "generation_id_or_member_epoch": first.generation_id}
    commit(twin, ANY_VERSION, group, topic, {0: 1}, **as_first)

    old = follow(twin, group, topic, first.member_id)
    new.wait_for(2, view=only_counts)
    twin.send("ConsumerGroupDescribe", 1, group_ids=[group], view=only_member_types)
    heartbeat(twin, ANY_VERSION, group, first)
    for generation in (old.generation_id, old.generation_id + 1):
        heartbeat(twin, ANY_VERSION, group, old, generation_id=generation)
        fields = {"member_id": old.member_id, "generation_id_or_member_epoch": generation}
        commit(twin, ANY_VERSION, group, topic, {0: 2, 3: 2}, **fields)
        transaction = Transaction(twin, group, 4)
        transaction.commit_offsets(topic, {0: 2}, **fields)
        transaction.end(False)
    heartbeat(twin, ANY_VERSION, group, old, member_id="a")
    for wrong in ({"protocol_type": "connect"}, {"protocol_name": "mine"}):
        twin.send("SyncGroup", 5, **syncing(group, old, [], **wrong))
    roll_back(twin, group, topic, old, new)


@scenario(loose=NUMBERS)
def classic_member_joins(twin: Twin) -> None:
    topic, group = twin.topic(4), twin.name("g")
    new = Member(twin, subscribing(group, "a", [topic.name]))
    new.wait_for(4)
    metadata = subscription(topic.name)
    twin.send("JoinGroup", 9, **joining(group, "", metadata, protocol_type="connect"))
    given = twin.send("JoinGroup", 9, **joining(group, "", metadata))
    twin.send("JoinGroup", 9, **joining(group, given.member_id, metadata))
    twin.send("JoinGroup", 9, **joining(group, protocols=[{"name": "mine", "metadata": metadata}]))
    new.wait_for(2, view=only_counts)
    old = follow(twin, group, topic, given.member_id)
    heartbeat(twin, ANY_VERSION, group, old)
    roll_back(twin, group, topic, old, new)


@scenario(loose=NUMBERS)
def groups_that_stay_classic(twin: Twin) -> None:
    topic, with_data, connect = twin.topic(4), twin.name("data"), twin.name("connect")
    leader = lead(twin, with_data, topic, user_data=b"tasks")
    twin.send("JoinGroup", 3, **joining(connect, protocol_type="connect"))
    for group in (with_data, connect):
        twin.send(API, **subscribing(group, "a", [topic.name]))
    heartbeat(twin, ANY_VERSION, with_data, leader)

"""Members of share groups, and the calls for other kinds of groups on a share group's name."""

from typing import Any

from twin import Known, Twin, scenario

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
    subscribing,
)
from .share_requests import EPOCHS, HEARTBEAT, Member, describe_offsets, new_group, without_assignment

ALL_PARTITIONS = Known("members of share groups", f"{HEARTBEAT}.assignment.*.partitions", flowstone=[0, 1, 2, 3])
DROPPED_NAMES = Known("names in groups", "ShareGroupDescribe.*.subscribed_topic_names", flowstone=[])


def look(twin: Twin, group: str, **options: Any) -> None:
    twin.send("ShareGroupDescribe", group_ids=[group], **options)
    list_groups(twin, 5)


@scenario(loose=EPOCHS)
def one_member(twin: Twin) -> None:
    topic, group = twin.topic(3), twin.name("g")
    look(twin, group)
    member = Member(twin, group, [topic.name, twin.name("missing")], rack_id="east")
    member.wait_for(3)
    member.send(subscribed_topic_names=None)
    look(twin, group, include_authorized_operations=True)
    for version in twin.versions("ListGroups"):
        list_groups(twin, version)
    for types in (["share"], ["Share", "classic"], ["consumer"]):
        list_groups(twin, 5, types_filter=types)
    for states in (["stable"], ["Empty"]):
        list_groups(twin, 5, states_filter=states)
    delete(twin, group)
    member.send(member_epoch=member.epoch + 1)
    member.send(member_id="b")
    member.send(member_id="b", member_epoch=-1)
    for epoch in (-1, -1, member.epoch):
        member.send(member_epoch=epoch)
    look(twin, group)
    delete(twin, group)
    look(twin, group)
    delete(twin, group)
    member.send()


@scenario(loose=EPOCHS)
def several_members(twin: Twin) -> None:
    topic = twin.topic()
    first = new_group(twin, topic)
    others = [Member(twin, first.group, [topic.name], id) for id in ("b", "c")]
    for member in (*others, first):
        member.wait_for(1)
    look(twin, first.group)
    # A member joins again after it has been fenced.
    Member(twin, first.group, [topic.name], "b").wait_for(1)
    others[1].leave()
    first.wait_for(1)
    twin.send("ShareGroupDescribe", group_ids=[first.group, twin.name("missing"), ""], loose=["members"])


@scenario(loose=EPOCHS)
def more_partitions_than_members(twin: Twin) -> None:
    topic = twin.topic(4)
    first = new_group(twin, topic, partitions=4)
    Member(twin, first.group, [topic.name], "b").send(known=[ALL_PARTITIONS])


@scenario(loose=EPOCHS)
def changed_subscriptions(twin: Twin) -> None:
    topics = [twin.topic(2) for _ in range(2)]
    member = new_group(twin, topics[0], partitions=2)
    first_epoch = member.epoch
    member.topics = [topic.name for topic in topics]
    member.wait_for(4)
    twin.send("CreatePartitions", topics=[{"name": topics[0].name, "count": 3, "assignments": None}], timeout_ms=30_000)
    member.wait_for(5)
    member.send(member_epoch=first_epoch)
    twin.send("DeleteTopics", 5, topic_names=[topics[1].name], timeout_ms=30_000)
    member.wait_for(3)
    look(twin, member.group)
    member.topics = [twin.name("topic-3")]
    member.wait_for(0, rack_id="west")
    twin.topic()
    member.wait_for(1)
    look(twin, member.group)
    member.topics = []
    member.wait_for(0)
    look(twin, member.group)


@scenario(loose=EPOCHS)
def refused_heartbeats(twin: Twin) -> None:
    topic, group = twin.topic(), twin.name("g")
    fields = {"group_id": group, "member_id": "a", "member_epoch": 0, "subscribed_topic_names": [topic.name]}
    mistakes: list[dict[str, Any]] = [{"member_epoch": epoch} for epoch in (-2, -1, 1)]
    mistakes += [{name: blank} for name in ("group_id", "member_id", "rack_id") for blank in ("", " ")]
    mistakes += [{"subscribed_topic_names": None}, {"subscribed_topic_names": []}]
    mistakes += [{"member_id": "m" * 37}]
    for mistake in mistakes:
        twin.case(str(mistake))
        twin.send(HEARTBEAT, view=without_assignment, **{**fields, **mistake})
    twin.case("")
    look(twin, group)
    Member(twin, group, ["a/b", ""], "m" * 36)
    look(twin, group, known=[DROPPED_NAMES])


@scenario(loose=EPOCHS)
def calls_of_consumer_groups(twin: Twin) -> None:
    topic = twin.topic()
    member = new_group(twin, topic)
    group = member.group
    for state in ("with a member", "empty"):
        twin.case(state)
        for version in twin.versions("DescribeGroups", 5):
            describe(twin, group, version)
        twin.send("ConsumerGroupDescribe", group_ids=[group])
        twin.send("ConsumerGroupHeartbeat", **subscribing(group, "b", [topic.name]))
        twin.send("ConsumerGroupHeartbeat", group_id=group, member_id="a", member_epoch=1)
        twin.send("JoinGroup", **joining(group))
        twin.send("SyncGroup", group_id=group, member_id="a", generation_id=1)
        twin.send("Heartbeat", group_id=group, member_id="a", generation_id=1)
        leave(twin, ANY_VERSION, group, "a")
        for version in (8, 9):
            commit(twin, version, group, topic, {0: 1})
        fetch(twin, ANY_VERSION, group, topic, (0,))
        delete_offsets(twin, group, topic)
        transaction = Transaction(twin, group, 4)
        transaction.commit_offsets(topic, {0: 1})
        transaction.end(False)
        member.leave()
    twin.case("deleted")
    delete(twin, group)
    commit(twin, ANY_VERSION, group, topic, {0: 1})
    list_groups(twin, 5)


@scenario(loose=EPOCHS)
def names_of_consumer_groups(twin: Twin) -> None:
    topic = twin.topic()
    offsets_only, classic, modern = (twin.name(it) for it in ("offsets", "classic", "modern"))
    commit(twin, ANY_VERSION, offsets_only, topic, {0: 1})
    twin.send("JoinGroup", 3, **joining(classic))
    twin.send("ConsumerGroupHeartbeat", view=without_assignment, **subscribing(modern, "a", [topic.name]))
    for group in (offsets_only, classic, modern):
        twin.case(group.partition("-")[2])
        Member(twin, group, [topic.name])
        twin.send("ShareGroupDescribe", group_ids=[group])
        describe_offsets(twin, group)
        describe_offsets(twin, group, topic)
        start = {"topic_name": topic.name, "partitions": [{"partition_index": 0, "start_offset": 0}]}
        twin.send("AlterShareGroupOffsets", group_id=group, topics=[start])
        twin.send("DeleteShareGroupOffsets", group_id=group, topics=[{"topic_name": topic.name}])

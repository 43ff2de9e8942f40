"""`DescribeShareGroupOffsets`, `AlterShareGroupOffsets` and `DeleteShareGroupOffsets`."""

from typing import Any

from twin import Known, Topic, Twin, scenario

from .group_requests import delete, list_groups, missing_topic
from .share_requests import (
    ACCEPT,
    CURRENT_START,
    RELEASE,
    Member,
    Worker,
    delivers,
    describe_offsets,
    new_group,
    only_deliveries,
    wait_for_lag,
    write,
)

OFFSETS, DESCRIBED = "offsets of share groups", "DescribeShareGroupOffsets.groups"
FIXED_EARLY = Known(OFFSETS, f"{DESCRIBED}.topics.partitions.*", kafka=-1)
EMPTY_NAME = Known(OFFSETS, f"{DESCRIBED}.error_code", flowstone="INVALID_GROUP_ID")
FROM_ALTERED = delivers(OFFSETS, "1x1 2x1 3x1 4x1 5x1")
FROM_RESET = delivers(OFFSETS, "0x1 1x1 2x1")
AT_LATEST = delivers(OFFSETS, "")
AT_THE_END = [Known(OFFSETS, f"{DESCRIBED}.*.start_offset", 9, 4), Known(OFFSETS, f"{DESCRIBED}.*.lag", -5, 0)]
NEGATIVE = Known(OFFSETS, "AlterShareGroupOffsets.responses.partitions.error_code", "NONE", "INVALID_REQUEST")
NEGATIVE_INDEX = Known("malformed requests", "AlterShareGroupOffsets.error_code", "UNKNOWN_SERVER_ERROR", "NONE")


def alter(twin: Twin, group: str, topic: Topic, starts: dict[int, int], **more: Any) -> None:
    partitions = [{"partition_index": index, "start_offset": offset} for index, offset in starts.items()]
    topics = [{"topic_name": topic.name, "partitions": partitions}]
    twin.send("AlterShareGroupOffsets", group_id=group, topics=topics, **more)


def remove(twin: Twin, group: str, *topics: Topic, **more: Any) -> None:
    twin.send("DeleteShareGroupOffsets", group_id=group, topics=[{"topic_name": it.name} for it in topics], **more)


@scenario()
def described(twin: Twin) -> None:
    topic, unread = twin.topic(), twin.topic()
    write(twin, topic, 10)
    group = new_group(twin, topic).group
    twin.case("before the first fetch")
    describe_offsets(twin, group, version=1, known=[FIXED_EARLY])
    worker = Worker(twin, group, topic)
    worker.take(6)
    twin.case("before the first acknowledgement")
    describe_offsets(twin, group, version=1, known=[FIXED_EARLY])
    twin.case("")
    worker.acknowledge([(0, 1, ACCEPT), (3, 4, [ACCEPT, RELEASE])])
    wait_for_lag(twin, group, 7, 2)
    for version in twin.versions("DescribeShareGroupOffsets"):
        # No case has an unknown partition, because Kafka 4.4 never responds to that.
        for name, of_topic in (("all", None), ("one", topic), ("unread", unread), ("missing", missing_topic(twin))):
            twin.case(name)
            describe_offsets(twin, group, of_topic, version=version, known=[CURRENT_START])
        for name in (twin.name("missing"), ""):
            twin.case("missing group" if name else "empty name")
            describe_offsets(twin, name, version=version, known=[EMPTY_NAME])
            describe_offsets(twin, name, topic, version=version, known=[EMPTY_NAME])
    twin.case("")
    twin.send("DescribeShareGroupOffsets", groups=[{"group_id": group, "topics": []}])
    twin.send("DescribeShareGroupOffsets", groups=[])


@scenario()
def altered(twin: Twin) -> None:
    topic = twin.topic()
    write(twin, topic, 6)
    member = new_group(twin, topic)
    group, worker = member.group, Worker(twin, member.group, topic)
    worker.fetch()
    worker.close([(0, 3, ACCEPT)])
    alter(twin, group, topic, {0: 1})
    member.leave()
    alter(twin, group, topic, {0: 1})
    wait_for_lag(twin, group, 5, 1)
    Member(twin, group, [topic.name]).wait_for(1)
    worker.fetch(view=only_deliveries, known=[FROM_ALTERED])


@scenario(slow=True)
def altered_before_the_first_member(twin: Twin) -> None:
    topic, group = twin.topic(2), twin.name("g")
    for partition in (0, 1):
        write(twin, topic, 4, partition=partition)
    alter(twin, group, topic, {0: 2})
    list_groups(twin, 5)
    describe_offsets(twin, group, topic, (0, 1), version=1, known=[FIXED_EARLY])
    Member(twin, group, [topic.name]).wait_for(2)
    Worker(twin, group, topic).fetch()
    Worker(twin, group, topic, "b", partitions=[1]).fetch(max_wait_ms=2000, view=only_deliveries, known=[AT_LATEST])


@scenario()
def odd_changes(twin: Twin) -> None:
    topic = twin.topic()
    write(twin, topic, 4)
    for index, (of_topic, starts) in enumerate(
        [(missing_topic(twin), {0: 0}), *((topic, it) for it in ({}, {0: 1, 1: 1}, {-1: 0}, {0: 9}))]
    ):
        twin.case(str(starts))
        group = twin.name(f"g{index}")
        alter(twin, group, of_topic, starts, known=[NEGATIVE_INDEX])
        describe_offsets(twin, group, version=1, known=AT_THE_END)
    twin.case("")
    for offset in (-1, -5):
        alter(twin, twin.name("negative"), topic, {0: offset}, known=[NEGATIVE])
    alter(twin, "", topic, {0: 0})
    twin.send("AlterShareGroupOffsets", group_id=twin.name("g"), topics=[])


@scenario()
def deleted(twin: Twin) -> None:
    topic, unread = twin.topic(), twin.topic()
    write(twin, topic, 3)
    member = new_group(twin, topic)
    group, worker = member.group, Worker(twin, member.group, topic)
    worker.fetch()
    worker.close([(0, 1, ACCEPT)])
    remove(twin, group, topic)
    member.leave()
    remove(twin, group)
    remove(twin, group, unread, missing_topic(twin))
    remove(twin, group, topic, unread)
    describe_offsets(twin, group)
    describe_offsets(twin, group, topic)
    remove(twin, group, topic)
    list_groups(twin, 5)
    for name in (twin.name("missing"), ""):
        remove(twin, name, topic)
    member = Member(twin, group, [topic.name])
    member.wait_for(1)
    worker.fetch(view=only_deliveries, known=[FROM_RESET])
    member.leave()
    twin.case("the group")
    delete(twin, group)
    describe_offsets(twin, group)

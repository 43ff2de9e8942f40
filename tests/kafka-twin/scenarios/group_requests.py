"""Requests that the scenarios about consumer groups share. Further arguments are fields or options of `send`."""

import struct
import uuid
from collections.abc import Sequence
from typing import Any

from twin import Client, Struct, Topic, Twin

ANY_VERSION = (0, 99)
MISSING_ID = uuid.UUID(int=77)


def missing_topic(twin: Twin) -> Topic:
    return Topic(twin.name("missing"), MISSING_ID, -1)


def commit(
    client: Client, version: Any, group: str, topic: Topic, offsets: dict[int, int], note: Any = "", **more: Any
) -> Struct:
    """Commits `offsets`, by partition, with the metadata `note`."""
    partitions = [
        {"partition_index": index, "committed_offset": offset, "committed_metadata": note}
        for index, offset in offsets.items()
    ]
    topics = [{"name": topic.name, "topic_id": topic.id, "partitions": partitions}]
    return client.send("OffsetCommit", version, group_id=group, topics=topics, **more)


def fetch(
    client: Client,
    version: Any,
    group: str,
    topic: Topic | None,
    partitions: Sequence[int] = (0, 1),
    member: dict[str, Any] | None = None,
    **more: Any,
) -> Struct:
    """Fetches offsets of `topic`, or all offsets. `member` has the fields that name a member."""
    topics = topic and [{"name": topic.name, "topic_id": topic.id, "partition_indexes": list(partitions)}]
    groups = [{"group_id": group, "topics": topics, **(member or {})}]
    old_topics = topic and [{"name": topic.name, "partition_indexes": list(partitions)}]
    return client.send("OffsetFetch", version, group_id=group, topics=old_topics, groups=groups, **more)


def delete_offsets(client: Client, group: str, topic: Topic, partitions: Sequence[int] = (0,), **more: Any) -> Struct:
    topics = [{"name": topic.name, "partitions": [{"partition_index": index} for index in partitions]}]
    return client.send("OffsetDelete", group_id=group, topics=topics, **more)


def describe(client: Client, group: str, version: Any = ANY_VERSION, **more: Any) -> Struct:
    return client.send("DescribeGroups", version, groups=[group], **more)


def delete(client: Client, group: str, version: Any = ANY_VERSION, **more: Any) -> Struct:
    return client.send("DeleteGroups", version, groups_names=[group], **more)


def list_groups(client: Client, version: Any = ANY_VERSION, **more: Any) -> Struct:
    return client.send("ListGroups", version, **more)


def leave(client: Client, version: Any, group: str, member: Any, instance: str | None = None, **more: Any) -> Struct:
    members = [{"member_id": member, "group_instance_id": instance}]
    return client.send("LeaveGroup", version, group_id=group, member_id=member, members=members, **more)


def subscription(*topics: str) -> bytes:
    """Returns a consumer's metadata for `JoinGroup`, in version 0."""
    names = b"".join(struct.pack(">h", len(topic)) + topic.encode() for topic in topics)
    return struct.pack(">hi", 0, len(topics)) + names + struct.pack(">i", -1)


def joining(group: str, member: Any = "", metadata: Any = None, **more: Any) -> dict[str, Any]:
    """Returns the fields of a `JoinGroup` request."""
    protocols = [{"name": "range", "metadata": metadata or subscription()}]
    timeouts = {"session_timeout_ms": 120_000, "rebalance_timeout_ms": 120_000}
    fields = {"group_id": group, "member_id": member, "protocol_type": "consumer", "protocols": protocols}
    return {**fields, **timeouts, **more}


def subscribing(group: str, member: str, topics: Sequence[str] | None, **more: Any) -> dict[str, Any]:
    """Returns the fields of a `ConsumerGroupHeartbeat` request that joins."""
    fields = {"group_id": group, "member_id": member, "member_epoch": 0, "rebalance_timeout_ms": 120_000}
    return {**fields, "subscribed_topic_names": topics, "topic_partitions": [], **more}


class Transaction:
    """An open transaction to which a group has been added."""

    def __init__(self, twin: Twin, group: str, version: int) -> None:
        """`version` is that of `TxnOffsetCommit`."""
        self._twin, self._group, self._version = twin, group, version
        name = twin.name(f"producer-{twin.random.getrandbits(32)}")
        producer = twin.send("InitProducerId", 4, transactional_id=name, transaction_timeout_ms=60_000)
        self._producer = {"transactional_id": name, "producer_id": producer.producer_id, "producer_epoch": 0}
        if version < 5:
            twin.send("AddOffsetsToTxn", group_id=group, **self._producer)

    def commit_offsets(self, topic: Topic, offsets: dict[int, int], note: Any = "", **more: Any) -> None:
        partitions = [
            {"partition_index": index, "committed_offset": offset, "committed_metadata": note}
            for index, offset in offsets.items()
        ]
        fields = {"group_id": self._group, "topics": [{"name": topic.name, "partitions": partitions}], **more}
        # Old versions report a transaction that is still being added to as an unavailable coordinator.
        retry = ("COORDINATOR_LOAD_IN_PROGRESS", "COORDINATOR_NOT_AVAILABLE", "CONCURRENT_TRANSACTIONS")
        self._twin.send("TxnOffsetCommit", self._version, retry=retry, **self._producer, **fields)

    def end(self, committed: bool) -> None:
        """Ends the transaction, and waits until the group has its result."""
        self._twin.send("EndTxn", 5 if self._version >= 5 else 3, committed=committed, **self._producer)
        self._twin.send(
            "DescribeTransactions",
            transactional_ids=[self._producer["transactional_id"]],
            until=lambda it: it.transaction_states[0].transaction_state.startswith("Complete"),
            view=lambda it: it.clear(),
        )

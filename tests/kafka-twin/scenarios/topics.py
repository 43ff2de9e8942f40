"""`CreateTopics`, `CreatePartitions`, `DeleteTopics` and `DeleteRecords`."""

import uuid
from typing import Any

from twin import Batch, Known, Record, Twin, scenario

from .metadata import INVALID_NAMES, NO_SHARE_STATE, metadata
from .settings import OWN_KEY

SIMILAR_NAMES = Known("topic names", "CreateTopics.*error_code", kafka="INVALID_TOPIC_EXCEPTION", flowstone="NONE")
INTERNAL = Known("internal topics", "Create*.error_code", kafka="NONE", flowstone="INVALID_TOPIC_EXCEPTION")
RESERVED = Known("internal topics", "CreateTopics.*.error_code", "TOPIC_ALREADY_EXISTS", "INVALID_TOPIC_EXCEPTION")
WAIT = {"timeout_ms": 30_000}


def counted(name: str, partitions: int = 1, replicas: int = 1, configs: Any = ()) -> dict[str, Any]:
    settings = [{"name": key, "value": value} for key, value in configs]
    return {"name": name, "num_partitions": partitions, "replication_factor": replicas, "configs": settings}


def assigned(name: str, *partitions: tuple[int, list[int]]) -> dict[str, Any]:
    assignments = [{"partition_index": index, "broker_ids": brokers} for index, brokers in partitions]
    return {**counted(name, -1, -1), "assignments": assignments}


def create(twin: Twin, version: Any, topics: list[dict[str, Any]], **more: Any) -> None:
    twin.send("CreateTopics", version, topics=topics, **WAIT, **more)


@scenario(known=[OWN_KEY])
def creation(twin: Twin) -> None:
    for version in twin.versions("CreateTopics"):
        names = [twin.name(f"{kind}-{version}") for kind in ("counted", "default", "assigned")]
        configs = [
            ("cleanup.policy", "delete, compact"),
            ("flush.ms", "+5"),
            ("retention.ms", "x"),
            ("retention.ms", "2"),
        ]
        topics = [counted(names[0], 2, 1, configs), counted(names[1], -1, -1), assigned(names[2], (1, [1]), (0, [1]))]
        create(twin, version, topics, validate_only=True, loose=["topic_id"])
        metadata(twin, (4, 99), names)
        create(twin, version, topics)
        for name, partitions in zip(names, (2, 1, 2)):
            twin.wait_for_leaders(name, partitions)
        metadata(twin, (4, 99), names)
        create(twin, version, topics, words=f"Topic '{names[0]}' already exists.")


@scenario(known=[OWN_KEY])
def refused_creation(twin: Twin) -> None:
    taken, name = twin.topic().name, twin.name("new")
    refused: list[tuple[dict[str, Any], str | None]] = [
        *((counted(it), "Topic name is invalid") for it in INVALID_NAMES),
        (counted(taken, 0, 0, [("colour", "red")]), "already exists"),
        (counted("__consumer_offsets"), "already exists"),
        (counted("__cluster_metadata"), "Creation of internal topic __cluster_metadata is prohibited."),
        *((counted(name, count), "Number of partitions") for count in (0, -2)),
        *((counted(name, 0, count), "Replication factor must be larger than 0") for count in (0, -2)),
        (counted(name, 10_001), "Excessively large number of partitions"),
        (counted(name, 1, 2), "The target replication factor of 2 cannot be reached because only 1 broker(s)"),
        (counted(name, 0, 0, [("colour", "red")]), "Unknown topic config name: colour"),
        (counted(name, 1, 1, [("retention.ms", None)]), "Null value not supported for topic configs: retention.ms"),
        (counted(name, 1, 1, [("remote.storage.enable", "true")]), "Tiered Storage functionality is disabled"),
        *((assigned(name, (0, brokers)), "manual partition assignment") for brokers in ([], [9], [-1], [1, 1])),
        *((assigned(name, (0, [1]), (index, [1])), None) for index in (0, 2, -1)),
        ({**assigned(name, (0, [1])), "num_partitions": 1}, None),
        ({**assigned(name, (0, [1])), "replication_factor": 1}, None),
    ]
    for version in twin.versions("CreateTopics"):
        for topic, words in refused:
            create(twin, version, [topic], validate_only=twin.random.random() < 0.5, words=words)
        create(twin, version, [counted(name), counted("a b"), counted(name)], words="Duplicate")
        create(twin, version, [])
    metadata(twin, (4, 99), [name])
    create(twin, 4, [counted(twin.name("a.b"))])
    create(twin, 4, [counted(twin.name("a_b"))], known=[SIMILAR_NAMES])
    create(twin, 4, [counted("__share_group_state")], validate_only=True, known=[RESERVED])


@scenario()
def more_partitions(twin: Twin) -> None:
    def grow(version: int, name: str, count: int, brokers: list[list[int]] | None = None, **more: Any) -> None:
        assignments = None if brokers is None else [{"broker_ids": it} for it in brokers]
        topic = {"name": name, "count": count, "assignments": assignments}
        twin.send("CreatePartitions", version, topics=[topic], **WAIT, **more)

    for version in twin.versions("CreatePartitions"):
        name = twin.topic(2).name
        grow(version, name, 2, words="Topic already has 2 partition(s).")
        for count in (1, 0, -1):
            grow(version, name, count, [], words=f"currently has 2 partition(s); {count} would not be an increase")
        invalid: list[list[list[int]]] = [[], [[]], [[9]], [[1, 1]], [[1], [1]]]
        for brokers in invalid:
            grow(version, name, 3, brokers)
        for missing in (twin.name("missing"), "__cluster_metadata", *INVALID_NAMES):
            grow(version, missing, 3)
        grow(version, "__consumer_offsets", 100, validate_only=True, known=[INTERNAL])
        grow(version, "__share_group_state", 100, validate_only=True, known=[NO_SHARE_STATE])
        twin.send("CreatePartitions", version, topics=[{"name": name, "count": 9, "assignments": None}] * 2, **WAIT)
        grow(version, name, 9, validate_only=True)
        grow(version, name, 3)
        grow(version, name, 5, [[1], [1]])
        twin.wait_for_leaders(name, 5)
        metadata(twin, (4, 99), [name])


@scenario()
def deletion(twin: Twin) -> None:
    for version in twin.versions("DeleteTopics"):
        gone, twice = twin.topic().name, twin.topic().name
        odd = [twin.name("missing"), "__cluster_metadata", *INVALID_NAMES]
        for names in ([gone, twice, twice, *odd], [gone], []):
            topics = [{"name": name} for name in names]
            twin.send("DeleteTopics", version, topic_names=names, topics=topics, **WAIT)
        metadata(twin, (4, 99), [gone, twice])


@scenario()
def deletion_by_id(twin: Twin) -> None:
    topic = twin.topic()
    by_id, by_name = {"name": None, "topic_id": topic.id}, {"name": topic.name}
    odd = [{"name": None, "topic_id": uuid.UUID(int=number)} for number in (0, 1, 77)]
    for topics in (*([it] for it in odd), [by_id, by_id], [{**by_id, **by_name}], [by_id, by_name], [by_id], [by_id]):
        twin.send("DeleteTopics", 6, topics=topics, **WAIT)
        metadata(twin, (4, 99), [topic.name])


@scenario()
def trimming(twin: Twin) -> None:
    def trim(version: int, name: str, *offsets: tuple[int, int]) -> None:
        partitions = [{"partition_index": index, "offset": offset} for index, offset in offsets]
        twin.send("DeleteRecords", version, topics=[{"name": name, "partitions": partitions}], **WAIT)

    for version in twin.versions("DeleteRecords"):
        topic = twin.topic(2)
        batch = Batch([Record() for _ in range(5)])
        data = {"name": topic.name, "partition_data": [{"index": 0, "records": batch}]}
        twin.send("Produce", 9, acks=-1, topic_data=[data], **WAIT)
        trim(version, topic.name, (0, 4), (1, 0), (0, 1))
        for offset in (0, 2, 1, 6, -2, 2**63 - 1, 5, -1):
            trim(version, topic.name, (0, offset), (1, offset), (2, offset), (-1, offset))
        trim(version, topic.name)
        for name in (twin.name("missing"), "__consumer_offsets", "__cluster_metadata", *INVALID_NAMES):
            trim(version, name, (0, 0))
    for policy in ("compact", "compact,delete", ""):
        trim(2, twin.topic(configs={"cleanup.policy": policy}).name, (0, -1), (1, 0))

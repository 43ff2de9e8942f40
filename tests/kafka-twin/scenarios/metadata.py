"""`Metadata`, `DescribeCluster` and `DescribeTopicPartitions`."""

import uuid
from typing import Any

from twin import Known, Struct, Twin, scenario

INVALID_NAMES = ("", ".", "..", "a b", "ä", "x" * 250)
AT_ONCE = Known("new topics", "Metadata.topics.error_code", kafka="UNKNOWN_TOPIC_OR_PARTITION", flowstone="NONE")
READ_ONLY = Known("internal topics", "*[__*].topic_authorized_operations", kafka=3576)
NO_SHARE_STATE = Known("internal topics", "*[*__share_group_state]*")
EMPTY_NAME = Known("malformed requests", "DescribeTopicPartitions.topics.error_code", kafka="UNKNOWN_SERVER_ERROR")
OPERATIONS = {"include_topic_authorized_operations": True, "include_cluster_authorized_operations": True}


def without_own_layout(response: Struct) -> None:
    """Removes what depends on how a server lays out its internal topics."""
    response["topics"] = [topic for topic in response.topics if topic.name != "__audit"]
    for topic in response.topics:
        if topic.name in ("__consumer_offsets", "__transaction_state"):
            topic["partitions"] = []


def metadata(twin: Twin, version: Any, names: list[str], **more: Any) -> None:
    topics = [{"name": name} for name in names]
    twin.send("Metadata", version, topics=topics, allow_auto_topic_creation=False, view=without_own_layout, **more)


@scenario(known=[NO_SHARE_STATE])
def by_name(twin: Twin) -> None:
    names = [twin.topic(partitions).name for partitions in (1, 3)]
    for version in twin.versions("Metadata"):
        metadata(twin, version, [*names, names[0]])
        metadata(twin, version, [*names, *INVALID_NAMES], **OPERATIONS)
        metadata(twin, version, [])
        if version >= 1:
            twin.send("Metadata", version, topics=None, known=[READ_ONLY], view=without_own_layout, **OPERATIONS)
        if version >= 4:
            metadata(twin, version, [twin.name("missing"), "__cluster_metadata"], known=[READ_ONLY], **OPERATIONS)
            metadata(twin, version, ["__share_group_state", "__consumer_offsets"])


@scenario()
def by_id(twin: Twin) -> None:
    topic, other = twin.topic(2), twin.topic()
    known, unknown = ({"name": None, "topic_id": id} for id in (topic.id, uuid.UUID(int=77)))
    for version in twin.versions("Metadata", 10):
        for topics in ([known], [known, known, unknown], [known, {"name": other.name}], [{**known, "name": "other"}]):
            twin.send("Metadata", version, topics=topics, allow_auto_topic_creation=False, **OPERATIONS)


@scenario()
def created_on_demand(twin: Twin) -> None:
    for version in twin.versions("Metadata"):
        name = twin.name(f"on-demand-{version}")
        twin.send("Metadata", version, topics=[{"name": name}], allow_auto_topic_creation=True, known=[AT_ONCE])
        twin.wait_for_leaders(name)
        metadata(twin, version, [name])


@scenario()
def cluster(twin: Twin) -> None:
    for version in twin.versions("DescribeCluster"):
        for endpoint_type in (1, 2, 0, -1, 3):
            for include in (False, True):
                flags = {"include_cluster_authorized_operations": include, "include_fenced_brokers": include}
                twin.send("DescribeCluster", version, endpoint_type=endpoint_type, **flags)


@scenario(known=[READ_ONLY])
def pages(twin: Twin) -> None:
    first, second = twin.topic(3).name, twin.topic(2).name
    missing = twin.name("was-never-created")

    def page(names: list[str], limit: int = 2000, cursor: Any = None) -> Any:
        topics = [{"name": name} for name in names]
        return twin.send("DescribeTopicPartitions", topics=topics, response_partition_limit=limit, cursor=cursor)

    page([second, first, first, missing, "__cluster_metadata", *filter(None, INVALID_NAMES)])
    twin.send("DescribeTopicPartitions", topics=[{"name": ""}], cursor=None, known=[EMPTY_NAME])
    for limit in (-1, 0, 1, 2, 3, 5):
        cursor = page([first, second, missing], limit).next_cursor
        while cursor:
            cursor = page([first, second, missing], limit, cursor).next_cursor
    for name, index in ((first, 2), (first, 3), (first, 99), (first, -1), (second, 0), (missing, 0), ("", 0)):
        page([first, second], cursor={"topic_name": name, "partition_index": index})
    everything = {"topic_name": first, "partition_index": 1}
    twin.send("DescribeTopicPartitions", topics=[], response_partition_limit=2000, cursor=everything)

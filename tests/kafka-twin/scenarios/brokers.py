"""The metadata quorum, and the data directories of a broker."""

from typing import Any

from twin import Struct, Twin, scenario

# The servers have different metadata logs, addresses and disks.
OF_THE_SERVER = ("high_watermark", "log_end_offset", "leader_epoch", "port", "log_dir", "total_bytes", "usable_bytes")
METADATA_LOG = "__cluster_metadata"


@scenario(loose=OF_THE_SERVER)
def quorum(twin: Twin) -> None:
    def topic(name: str, *indexes: int) -> dict[str, Any]:
        return {"topic_name": name, "partitions": [{"partition_index": index} for index in indexes]}

    for version in twin.versions("DescribeQuorum"):
        for topics in (
            [topic(METADATA_LOG, 0)],
            [],
            *([topic(METADATA_LOG, *indexes)] for indexes in ((), (1,), (0, 0))),
            [topic(twin.name("missing"), 0)],
            [topic(METADATA_LOG, 0), topic("", 0)],
        ):
            twin.case(str(topics))
            twin.send("DescribeQuorum", version, topics=topics)


def _without_internal_topics(response: Struct) -> None:
    for directory in response.results:
        directory["topics"] = [topic for topic in directory.topics if not topic.name.startswith("__")]


@scenario(loose=[*OF_THE_SERVER, "partition_size"])
def directories(twin: Twin) -> None:
    topic = twin.topic(partitions=2)
    for version in twin.versions("DescribeLogDirs"):
        for topics in (
            None,
            [],
            *([{"topic": topic.name, "partitions": indexes}] for indexes in ([], [1], [0, 0, 2, -1])),
            *([{"topic": name, "partitions": [0]}] for name in ("", twin.name("missing"), METADATA_LOG)),
        ):
            twin.case(str(topics))
            twin.send("DescribeLogDirs", version, topics=topics, view=_without_internal_topics)


@scenario(loose=OF_THE_SERVER)
def moves_between_directories(twin: Twin) -> None:
    topic = twin.topic()
    only = twin.send("DescribeLogDirs", topics=[{"topic": topic.name, "partitions": [0]}], loose=["partition_size"])
    for version in twin.versions("AlterReplicaLogDirs"):
        twin.send("AlterReplicaLogDirs", version, dirs=[])
        for path in (only.results[0].log_dir, "/missing", "relative", ""):
            for name, indexes in ((topic.name, [0, 0, 1]), (topic.name, []), (twin.name("missing"), [0])):
                twin.case(f"{path if isinstance(path, str) else 'the only one'} {name} {indexes}")
                moved = {"path": path, "topics": [{"name": name, "partitions": indexes}]}
                twin.send("AlterReplicaLogDirs", version, dirs=[moved])

"""`ElectLeaders`, `AlterPartitionReassignments` and `ListPartitionReassignments`, as far as one broker can show them."""

from typing import Any

from twin import Struct, Twin, scenario

from .metadata import NO_SHARE_STATE

ODD_NAMES = ("", "a b", "__cluster_metadata")


def without_audit(response: Struct) -> None:
    """Only Flowstone has this topic."""
    response["replica_election_results"] = [it for it in response.replica_election_results if it.topic != "__audit"]


@scenario()
def elections(twin: Twin) -> None:
    topic, missing = twin.topic(2).name, twin.name("missing")

    def elect(version: int, kind: int, asked: list[tuple[str, list[int]]] | None, **more: Any) -> None:
        topics = None if asked is None else [{"topic": name, "partitions": partitions} for name, partitions in asked]
        twin.send("ElectLeaders", version, election_type=kind, topic_partitions=topics, timeout_ms=30_000, **more)

    for version in twin.versions("ElectLeaders"):
        for kind in (0, 1):
            elect(version, kind, None, view=without_audit, known=[NO_SHARE_STATE])
            elect(version, kind, [])
            elect(version, kind, [(topic, [])])
            elect(version, kind, [(topic, [0, 1, 0, 2, -1])], words=f"No such partition as {topic}-2")
            elect(version, kind, [(name, [0]) for name in (missing, *ODD_NAMES)], words=f"No such topic as {missing}")
        elect(version, 2, [(topic, [0])])


@scenario()
def reassignments(twin: Twin) -> None:
    topic, missing = twin.topic(2).name, twin.name("missing")

    def move(version: int, name: str, targets: list[tuple[int, list[int] | None]], **more: Any) -> None:
        partitions = [{"partition_index": index, "replicas": brokers} for index, brokers in targets]
        twin.send("AlterPartitionReassignments", version, topics=[{"name": name, "partitions": partitions}], **more)

    for version in twin.versions("AlterPartitionReassignments"):
        for may_resize in (True, False):
            for brokers in ([1], None, [], [9], [-1], [1, 1], [1, 9]):
                targets = [(index, brokers) for index in (0, 0, 1, 2, -1)]
                move(version, topic, targets, allow_replication_factor_change=may_resize)
        move(version, topic, [])
        move(version, topic, [(2, [1])], words=f"Unable to find partition {topic}:2")
        for name in (missing, *ODD_NAMES):
            move(version, name, [(0, [1]), (1, None)], words=f"Unable to find a topic named {name}.")
        twin.send("AlterPartitionReassignments", version, topics=[])
    named = [{"name": name, "partition_indexes": [0, 0, 9, -1]} for name in (topic, missing, *ODD_NAMES)]
    for topics in (None, [], named):
        twin.send("ListPartitionReassignments", topics=topics)

"""The versions of requests that Kafka 3 serves and Kafka 4 has removed."""

from twin import PAST, Batch, Known, Record, Topic, Twin, scenario

ONE_EXACT_OFFSET = Known("old versions", "ListOffsets.*.old_style_offsets")
NO_ZOOKEEPER = Known("old versions", "Offset*.error_code", "UNSUPPORTED_VERSION", "NONE")


def filled_topic(twin: Twin) -> Topic:
    topic = twin.topic(configs={"retention.ms": "86400000"})
    data = {"name": topic.name, "partition_data": [{"records": Batch([Record()] * 3)}]}
    twin.send("Produce", 7, acks=-1, timeout_ms=30_000, topic_data=[data])
    return topic


@scenario(kafka_3=True)
def topics(twin: Twin) -> None:
    for version in (0, 1):
        name = twin.name(f"topic-{version}")
        created = {"name": name, "num_partitions": 2, "replication_factor": 1}
        for topic in (created, created, {**created, "name": twin.name("a b")}):
            twin.send("CreateTopics", version, topics=[topic], timeout_ms=30_000)
        twin.wait_for_leaders(name, 2)
        for _ in range(2):
            twin.send("DeleteTopics", 0, topic_names=[name], timeout_ms=30_000)


@scenario(kafka_3=True)
def offsets_of_partitions(twin: Twin) -> None:
    def ask(name: str, timestamp: int, count: int = 1, known: tuple[Known, ...] = ()) -> None:
        partitions = [{"timestamp": timestamp, "max_num_offsets": count}]
        twin.send("ListOffsets", 0, replica_id=-1, topics=[{"name": name, "partitions": partitions}], known=known)

    topic = filled_topic(twin)
    for name in (topic.name, twin.topic().name, twin.name("missing")):
        for timestamp in (-1, -2, -3, 2**62):
            twin.case(f"{name} {timestamp}")
            ask(name, timestamp)
            ask(name, timestamp, count=0)
    ask(topic.name, -1, count=5, known=(ONE_EXACT_OFFSET,))
    ask(topic.name, PAST, known=(ONE_EXACT_OFFSET,))
    for version in (0, 1):
        for epoch in (topic.leader_epoch, topic.leader_epoch + 1, -1):
            partitions = [{"partition": index, "leader_epoch": epoch} for index in (0, 1)]
            twin.send("OffsetForLeaderEpoch", version, topics=[{"topic": topic.name, "partitions": partitions}])


@scenario(kafka_3=True)
def offsets_of_groups(twin: Twin) -> None:
    topic, group = twin.topic(), twin.name("group")
    wanted = [{"name": topic.name, "partition_indexes": [0]}]
    for timestamp in (-1, PAST):
        partition = {"committed_offset": 7, "commit_timestamp": timestamp, "committed_metadata": str(timestamp)}
        committed = [{"name": topic.name, "partitions": [partition]}]
        twin.send("OffsetCommit", 1, group_id=group, topics=committed)
        twin.send("OffsetFetch", 1, group_id=group, topics=wanted)
    # In Kafka, version 0 is for offsets in ZooKeeper.
    twin.send("OffsetCommit", 0, group_id=group, topics=committed, known=[NO_ZOOKEEPER])
    twin.send("OffsetFetch", 0, group_id=group, topics=wanted, known=[NO_ZOOKEEPER])


@scenario(kafka_3=True)
def settings(twin: Twin) -> None:
    for name in (filled_topic(twin).name, twin.name("missing")):
        keys = ["retention.ms", "cleanup.policy"]
        twin.send(
            "DescribeConfigs", 0, resources=[{"resource_type": 2, "resource_name": name, "configuration_keys": keys}]
        )


@scenario(kafka_3=True)
def access_rules(twin: Twin) -> None:
    """Version 0 has no patterns, and does not see the rules for prefixes."""
    principal = f"User:{twin.name('user')}"
    rule = {"resource_type": 2, "resource_name": twin.name("a"), "principal": principal, "host": "*"}
    rule |= {"operation": 3, "permission_type": 3}
    twin.send("CreateAcls", 0, creations=[rule, {**rule, "resource_name": "*"}])
    twin.send("CreateAcls", 1, creations=[{**rule, "resource_pattern_type": 4}])
    everything = {"resource_type_filter": 1, "resource_name_filter": None, "principal_filter": principal}
    everything |= {"host_filter": None, "operation": 1, "permission_type": 1}
    twin.send("DescribeAcls", 0, **everything)
    twin.send("DeleteAcls", 0, filters=[everything])
    twin.send("DeleteAcls", 1, filters=[{**everything, "pattern_type_filter": 1}])


@scenario(kafka_3=True, loose=["log_dir", "partition_size"])
def brokers(twin: Twin) -> None:
    topic = filled_topic(twin)
    described = twin.send("DescribeLogDirs", 0, topics=[{"topic": topic.name, "partitions": [0]}])
    for path in (described.results[0].log_dir, "/missing"):
        twin.send("AlterReplicaLogDirs", 0, dirs=[{"path": path, "topics": [{"name": topic.name, "partitions": [0]}]}])
    marker = {"producer_id": 5, "topics": [{"name": topic.name, "partition_indexes": [1]}]}
    twin.send("WriteTxnMarkers", 0, markers=[marker])


@scenario(kafka_3=True)
def client_metrics(twin: Twin) -> None:
    """Kafka 4 has renamed this API to `ListConfigResources`."""
    twin.send("ListClientMetricsResources")

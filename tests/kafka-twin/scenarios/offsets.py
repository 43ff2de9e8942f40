"""`ListOffsets` and `OffsetForLeaderEpoch`."""

from typing import Any

from twin import PAST, Batch, Record, Struct, Topic, Twin, scenario

ANY_VERSION = (0, 99)
# The end, the start, the largest timestamp, three offsets of tiered storage, and two values without a meaning.
SPECIAL_TIMES = (-1, -2, -3, -4, -5, -6, -7, -(2**63))


def produce(twin: Twin, topic: Topic, batch: Batch, **more: Any) -> Struct:
    data = {"name": topic.name, "topic_id": topic.id, "partition_data": [{"index": 0, "records": batch}]}
    return twin.send("Produce", (7, 11), acks=-1, timeout_ms=30_000, topic_data=[data], **more)


def trim(twin: Twin, topic: Topic, offset: int) -> None:
    partitions = [{"partition_index": 0, "offset": offset}]
    twin.send("DeleteRecords", topics=[{"name": topic.name, "partitions": partitions}], timeout_ms=30_000)


def list_offset(twin: Twin, version: Any, topic: str, timestamp: int, query: Any = None, **more: Any) -> None:
    topics = [{"name": topic, "partitions": [{"timestamp": timestamp, **(query or {})}]}]
    twin.send("ListOffsets", version, **{"replica_id": -1, "topics": topics, **more})


def epoch_end(twin: Twin, version: Any, topic: str, **query: Any) -> None:
    twin.send("OffsetForLeaderEpoch", version, replica_id=-1, topics=[{"topic": topic, "partitions": [query]}])


@scenario()
def special_times(twin: Twin) -> None:
    topic = twin.topic()

    def list_all() -> None:
        for version in twin.versions("ListOffsets"):
            for timestamp in (*SPECIAL_TIMES, 0, 2**63 - 1):
                list_offset(twin, version, topic.name, timestamp)

    list_all()
    produce(twin, topic, Batch([Record(timestamp=PAST + delta) for delta in (10, 30, 30, 20)]))
    list_all()
    trim(twin, topic, 1)
    list_all()


@scenario()
def random_times(twin: Twin) -> None:
    topic = twin.topic()
    for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
        times = [PAST + twin.random.randrange(100) for _ in range(twin.random.randint(1, 6))]
        produce(twin, topic, Batch([Record(timestamp=time) for time in times], codec=codec))
        list_offset(twin, (7, 99), topic.name, -3)
        for _ in range(10):
            list_offset(twin, ANY_VERSION, topic.name, PAST + twin.random.randint(-1, 100))


@scenario()
def times_of_the_broker(twin: Twin) -> None:
    topic = twin.topic(configs={"message.timestamp.type": "LogAppendTime"})
    response = produce(twin, topic, Batch([Record(), Record()]))
    appended = response.responses[0].partition_responses[0].log_append_time_ms
    for timestamp in (PAST, appended, appended + 1, -3):
        list_offset(twin, (7, 99), topic.name, timestamp)


@scenario()
def open_transaction(twin: Twin) -> None:
    topic, name = twin.topic(), twin.name("id")
    produce(twin, topic, Batch([Record(timestamp=PAST)]))
    producer = twin.send("InitProducerId", transactional_id=name, transaction_timeout_ms=60_000)
    owner = {"producer_id": producer.producer_id, "producer_epoch": 0}
    added = {"transactional_id": name, "topics": [{"name": topic.name, "partitions": [0]}], **owner}
    twin.send("AddPartitionsToTxn", **{f"v3_and_below_{field}": value for field, value in added.items()})
    batch = Batch([Record(timestamp=PAST + 5)], base_sequence=0, transactional=True, **owner)
    produce(twin, topic, batch, transactional_id=name)
    for version in twin.versions("ListOffsets", 2):
        for isolation_level in (0, 1):
            for timestamp in (-1, -2, -3, PAST, PAST + 1):
                list_offset(twin, version, topic.name, timestamp, isolation_level=isolation_level)
    # Only consumers have an isolation level. Tools send the replica id -2.
    for replica_id in (-2, 0, 7):
        list_offset(twin, (2, 99), topic.name, -1, isolation_level=1, replica_id=replica_id)


@scenario()
def odd_partitions(twin: Twin) -> None:
    topic = twin.topic(partitions=2)
    for version in twin.versions("ListOffsets"):
        for name in ("", twin.name("missing"), twin.name("a b"), "__cluster_metadata"):
            for timestamp in (-1, -9):
                list_offset(twin, version, name, timestamp)
        for index in (-1, 2):
            list_offset(twin, version, topic.name, -1, {"partition_index": index})
        for epoch in (topic.leader_epoch, topic.leader_epoch + 1, -2):
            list_offset(twin, version, topic.name, -1, {"current_leader_epoch": epoch})
        twice = [{"partition_index": index, "timestamp": time} for index, time in ((0, -1), (1, -1), (0, -2))]
        for topics in ([], [{"name": topic.name}], [{"name": topic.name, "partitions": twice}]):
            twin.send("ListOffsets", version, replica_id=-1, topics=topics)
        twin.send(
            "ListOffsets", version, replica_id=-1, topics=[{"name": topic.name, "partitions": [it]} for it in twice]
        )


@scenario()
def ends_of_epochs(twin: Twin) -> None:
    topic = twin.topic()
    epoch = topic.leader_epoch

    def ask_all() -> None:
        for version in twin.versions("OffsetForLeaderEpoch"):
            for asked in (epoch, epoch + 1, -1):
                for current in (-1, epoch, epoch + 1, -2):
                    epoch_end(twin, version, topic.name, leader_epoch=asked, current_leader_epoch=current)

    ask_all()
    produce(twin, topic, Batch([Record()] * 3))
    ask_all()
    trim(twin, topic, 3)
    ask_all()
    for name, partition in ((topic.name, 1), (topic.name, -1), ("", 0), (twin.name("missing"), 0)):
        epoch_end(twin, ANY_VERSION, name, partition=partition, leader_epoch=epoch)
    twice = [{"leader_epoch": epoch}] * 2
    for topics in ([], [{"topic": topic.name}], [{"topic": topic.name, "partitions": twice}]):
        twin.send("OffsetForLeaderEpoch", topics=topics)

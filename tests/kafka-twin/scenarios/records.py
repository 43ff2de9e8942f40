"""`Produce` and `Fetch`, without transactions."""

import time
import uuid
from dataclasses import replace
from typing import Any

from twin import PAST, Batch, Known, Record, Topic, Twin, scenario
from twin.values import KAFKA, Struct

# Versions that take every codec.
WITH_ZSTD = (7, 99)
LEVELS = {"gzip": range(1, 10), "lz4": range(1, 17), "zstd": range(-7, 23)}

CODE = "Produce.*.error_code"
KAFKA_FAILS = Known("malformed requests", "*.error_code", kafka="UNKNOWN_SERVER_ERROR")
KAFKA_STORES = Known("malformed batches", CODE, kafka="NONE", flowstone="INVALID_RECORD")
BASE_OFFSET = Known("malformed batches", CODE, kafka="INVALID_RECORD", flowstone="NONE")
BEFORE_1970 = Known("malformed batches", CODE, kafka="NONE", flowstone="INVALID_TIMESTAMP")
RESENT_TIME = Known("a resent batch", "Produce.*.log_append_time_ms", flowstone=-1)
OTHER_RECORDS = Known("a resent batch", CODE, kafka="NONE", flowstone="OUT_OF_ORDER_SEQUENCE_NUMBER")
UNKNOWN_PRODUCER = Known("idle idempotent producers", CODE, kafka="NONE", flowstone="UNKNOWN_PRODUCER_ID")
NEWER_EPOCH = Known(
    "a fetch after a newer leader epoch", "Fetch.*.error_code", "OFFSET_OUT_OF_RANGE", "UNKNOWN_LEADER_EPOCH"
)


def produce(twin: Twin, topic: Topic, records: Any, version: Any = WITH_ZSTD, index: int = 0, **more: Any) -> Struct:
    data = {"name": topic.name, "topic_id": topic.id, "partition_data": [{"index": index, "records": records}]}
    return twin.send("Produce", version, **{"acks": -1, "timeout_ms": 30_000, "topic_data": [data], **more})


def fetch(twin: Twin, topic: Topic, version: Any = (10, 99), at: dict[str, Any] | None = None, **more: Any) -> Struct:
    partition = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20, **(at or {})}
    return twin.send(
        "Fetch", version, topics=[{"topic": topic.name, "topic_id": topic.id, "partitions": [partition]}], **more
    )


def values(count: int, size: int = 5) -> list[Record]:
    return [Record(value=bytes([97 + index % 26]) * size) for index in range(count)]


def missing(twin: Twin) -> list[Topic]:
    names = (twin.name("missing"), "", "not valid!", "x" * 250)
    return [Topic(name, uuid.UUID(int=twin.random.getrandbits(128)), -1) for name in names]


@scenario()
def every_version(twin: Twin) -> None:
    topic = twin.topic()
    shapes = [Record(None, b"key"), Record(b"", b""), Record(headers=[(b"a", b"1"), (b"a", None), (b"", b"")])]
    for version in twin.versions("Produce", 3):
        produce(twin, topic, Batch(shapes), version, acks=twin.random.choice([1, -1]))
    produce(twin, topic, Batch())
    for version in twin.versions("Fetch"):
        for isolation_level in (0, 1):
            fetch(twin, topic, version, {"fetch_offset": twin.random.randrange(4)}, isolation_level=isolation_level)


@scenario()
def every_compression_level(twin: Twin) -> None:
    topic = twin.topic()
    for codec, levels in LEVELS.items():
        for level in (levels[0], levels[-1]) if twin.is_short else levels:
            produce(twin, topic, Batch(values(3, 500), codec=codec, level=level))
    for codec in ("snappy", "raw-snappy"):
        produce(twin, topic, Batch(values(3, 40_000), codec=codec))
    fetch(twin, topic)
    for version in twin.versions("Produce", 3, 6):
        produce(twin, topic, Batch(values(3, 500), codec="zstd"), version)


@scenario()
def topic_that_compresses_or_sets_the_time(twin: Twin) -> None:
    settings = [{"compression.type": codec} for codec in ("uncompressed", "gzip", "snappy", "lz4", "zstd")]
    for configs in [*settings, {"message.timestamp.type": "LogAppendTime"}]:
        topic = twin.topic(configs=configs)
        for codec in ("none", "gzip", "zstd"):
            produce(twin, topic, Batch(values(3, 500), codec=codec))
        for version in (twin.random.randint(4, 9), (10, 99)):
            fetch(twin, topic, version)


@scenario()
def bad_requests(twin: Twin) -> None:
    topic = twin.topic()
    for version in twin.versions("Produce", 3):
        for acks in (2, -2):
            produce(twin, topic, Batch(), version, acks=acks)
        for index in (1, -1):
            produce(twin, topic, Batch(), version, index)
        for other in missing(twin):
            produce(twin, other, Batch(), version)
        produce(twin, topic, Batch(), version, acks=1, timeout_ms=-1)
        twin.send("Produce", version, acks=-1, timeout_ms=30_000, topic_data=[])


@scenario()
def bad_batches(twin: Twin) -> None:
    two = Batch(values(2))
    good = two.encode(KAFKA)
    alike: list[Any] = [
        b"",
        good[:10],
        good[:40],
        good[:-1],
        good + good,
        replace(two, crc=1),
        replace(two, magic=1),
        replace(two, magic=3),
        replace(two, partition_leader_epoch=7),
        replace(two, max_timestamp=5),
        replace(two, record_count=1),
        replace(two, record_count=3),
        replace(two, record_count=-1),
        replace(two, record_count=1, last_offset_delta=0),
        replace(two, record_count=3, last_offset_delta=2),
        replace(two, last_offset_delta=5),
        replace(two, last_offset_delta=-1),
        replace(two, producer_id=5, producer_epoch=0),
        replace(two, base_sequence=5),
        replace(two, attributes=32),
        Batch([]),
        Batch(values(1, 20_000)),
    ]
    unreadable = [
        replace(two, payload=b"\xff" * 30),
        replace(two, attributes=5),
        *(replace(two, codec=codec, payload=b"not compressed") for codec in ("gzip", "snappy", "lz4", "zstd")),
    ]
    misleading = [
        good + good[:5],
        *(replace(two, attributes=bits) for bits in (8, 64, 128)),
        *(Batch([Record(), Record(offset_delta=3)], codec=codec) for codec in ("none", "gzip")),
    ]
    groups: list[tuple[list[Any], list[Known]]] = [
        (alike, []),
        (unreadable, [KAFKA_FAILS]),
        (misleading, [KAFKA_STORES, KAFKA_FAILS]),
        ([replace(two, base_offset=5)], [BASE_OFFSET]),
    ]
    for cases, known in groups:
        # Each case has its own partition, so that a batch that only one server stores shifts no other offset.
        topic = twin.topic(len(cases), {"max.message.bytes": "10000"})
        for index, records in enumerate(cases):
            produce(twin, topic, records, (8, 99), index, known=known)


@scenario()
def bad_records(twin: Twin) -> None:
    topic = twin.topic(configs={"cleanup.policy": "compact"})
    keyed, keyless = Record(key=b"key"), Record()
    early = Record(key=b"key", timestamp=int(time.time() + 86_400) * 1000)
    for version in twin.versions("Produce", 3):
        codec = twin.random.choice(["none", "gzip", "lz4"])
        produce(twin, topic, Batch([keyed, keyless, keyed, keyless], codec=codec), version, words="without key")
        produce(twin, topic, Batch([keyed, early], codec=codec), version, words="is out of range")
        produce(twin, topic, Batch([keyless, keyed, early], codec=codec), version)
        produce(twin, topic, Batch([replace(early, key=None)], codec=codec), version)
    for timestamp in (-1, 0, PAST):
        produce(twin, topic, Batch([replace(keyed, timestamp=timestamp)]))
    produce(twin, topic, Batch([replace(keyed, timestamp=-5)]), known=[BEFORE_1970])


def of(producer: Struct, sequence: int, count: int = 1, epoch: int = 0) -> Batch:
    return Batch(values(count), producer.producer_id, epoch, sequence)


@scenario(known=[RESENT_TIME])
def resent_overlapping_and_late_batches(twin: Twin) -> None:
    topic = twin.topic()
    for version in twin.versions("Produce", 3):
        producer = twin.send("InitProducerId", transactional_id=None)
        for sequence in (0, 2, 4, 6, 8, 10, 10, 2, 0, 14):
            produce(twin, topic, of(producer, sequence, 2), version)
        for sequence, count in ((10, 4), (11, 2), (10, 1), (2**31 - 1, 1), (12, 1)):
            produce(twin, topic, of(producer, sequence, count), version)
        for epoch, sequence in ((1, 13), (2, 0), (1, 0), (0, 12), (2, 1)):
            produce(twin, topic, of(producer, sequence, 1, epoch), version)
        produce(twin, topic, replace(of(producer, 1, 1, 2), records=[Record(b"other")]), version, known=[OTHER_RECORDS])
    fetch(twin, topic)


@scenario(known=[RESENT_TIME])
def random_sequences(twin: Twin) -> None:
    topic, random = twin.topic(), twin.random
    producers = [twin.send("InitProducerId", transactional_id=None) for _ in range(3)]
    # The epoch and the next sequence number of each producer.
    states = [(0, 1)] * len(producers)
    for producer in producers:
        produce(twin, topic, of(producer, 0))
    for _ in range(40 if twin.is_short else 400):
        at = random.randrange(len(producers))
        epoch, expected = states[at]
        sent_epoch = max(0, epoch + random.choice([0] * 10 + [-1, 1]))
        sequence = max(0, random.choice([expected] * 3 + [0, expected + random.randint(-12, 3)]))
        count = random.randint(1, 3)
        produce(twin, topic, of(producers[at], sequence, count, sent_epoch), (3, 99))
        if (sent_epoch, sequence) in ((epoch, expected), (epoch + 1, 0)):
            states[at] = (sent_epoch, sequence + count)
    fetch(twin, topic)


@scenario(known=[UNKNOWN_PRODUCER])
def unknown_producer(twin: Twin) -> None:
    topic = twin.topic(2)
    produce(twin, topic, Batch(), index=1)
    for index in (0, 1):
        produce(twin, topic, of(twin.send("InitProducerId", transactional_id=None), 5), index=index)


@scenario(known=[NEWER_EPOCH], mapped=["epoch"])
def positions(twin: Twin) -> None:
    topic = twin.topic()
    for _ in range(4):
        produce(twin, topic, Batch(values(2)))
    trim = {"name": topic.name, "partitions": [{"partition_index": 0, "offset": 3}]}
    twin.send("DeleteRecords", topics=[trim], timeout_ms=30_000)
    for version in twin.versions("Fetch"):
        for offset in (-2, -1, 0, 2, 3, 7, 8, 9, 2**63 - 1):
            fetch(twin, topic, version, {"fetch_offset": offset})
        for partition in (1, -1):
            fetch(twin, topic, version, {"partition": partition})
        for other in missing(twin):
            fetch(twin, other, version)
        fetch(twin, topic, version, {"fetch_offset": 4, "current_leader_epoch": -2})
        for epoch in (topic.leader_epoch, topic.leader_epoch + 1):
            fetch(twin, topic, version, {"fetch_offset": 4, "current_leader_epoch": epoch})
            for offset in (4, 20):
                fetch(twin, topic, version, {"fetch_offset": offset, "last_fetched_epoch": epoch})
        twin.send("Fetch", version, topics=[])


@scenario()
def limits_and_waiting(twin: Twin) -> None:
    topic = twin.topic()
    for _ in range(3):
        produce(twin, topic, Batch(values(2, 100)))
    for limit in (-1, 0, 1, 400, 600):
        known = [KAFKA_FAILS] if limit < 0 else []
        fetch(twin, topic, max_bytes=limit, known=known)
        fetch(twin, topic, at={"partition_max_bytes": limit}, known=known)
    for min_bytes, max_wait_ms in ((1 << 20, 50), (-1, -1), (0, 60_000)):
        for offset in (0, 6):
            fetch(twin, topic, at={"fetch_offset": offset}, min_bytes=min_bytes, max_wait_ms=max_wait_ms)
    partition = {"partition": 0, "fetch_offset": 6, "partition_max_bytes": 1 << 20}
    wanted = [{"topic": topic.name, "topic_id": topic.id, "partitions": [partition]}]
    finish = twin.connect().start("Fetch", topics=wanted, min_bytes=1, max_wait_ms=30_000)
    produce(twin, topic, Batch())
    finish()

"""A topic whose records can be checked one by one, with a ledger of their acknowledgements."""

import contextlib
import itertools
import random
import time
from collections.abc import Iterable, Iterator
from typing import Any

from harness import expect, expect_equal
from harness.outcome import TIMEOUT
from systems.support.client import Client

PARTITIONS = 6
LARGE_BYTES = 500_000
SMALL_BYTES = 100
# A partition and an offset.
Place = tuple[int, int]

_NOISE = random.Random(0).randbytes(2 * LARGE_BYTES)
_numbers = itertools.count()


class Orders:
    """A record's key has its number and its size, which determine its value. `name` follows the topic's name."""

    def __init__(self, client: Client, name: str) -> None:
        self._client, self.name = client, name
        client.create_topic(name, PARTITIONS, {"retention.ms": "-1"})
        self.acknowledged: dict[Place, bytes] = {}
        # Keys of the records without an acknowledgement. The topic may have them.
        self._uncertain: set[bytes] = set()
        self.errors: list[Any] = []

    def producer(self, settings: dict[str, object] | None = None) -> Any:
        return self._client.library.Producer(self._client.settings | {"enable.idempotence": True} | (settings or {}))

    def send(self, producer: Any, size: int) -> bytes:
        """Begins to write a record, and returns its key."""
        number = next(_numbers)
        key = b"%d %d" % (number, size)

        def answered(error: Any, record: Any) -> None:
            if error:
                self.errors.append(error)
            else:
                self._uncertain.remove(key)
                self.acknowledged[place_of(record)] = key

        self._uncertain.add(key)
        producer.produce(self.name, _value_of(key), key, number % PARTITIONS, on_delivery=answered)
        return key

    def fill(self, megabytes: int) -> None:
        with self.producer() as producer:
            for _ in range(megabytes * 10**6 // LARGE_BYTES):
                self.send(producer, LARGE_BYTES)
                while len(producer) > 64:
                    producer.poll(0.05)
            self.flush(producer)

    def flush(self, producer: Any) -> None:
        expect_equal((producer.flush(TIMEOUT), self.errors), (0, []), f"unanswered writes to {self.name}, and errors")

    def forget(self, aborted: Iterable[bytes]) -> None:
        """Takes the records of an aborted transaction out of the ledger."""
        keys = set(aborted)
        self.acknowledged = {place: key for place, key in self.acknowledged.items() if key not in keys}

    def read_newest(self) -> None:
        """Reads the last acknowledged record of each partition."""
        newest = dict(sorted(self.acknowledged))
        left = set(newest.items())
        with self._reader(newest, {"isolation.level": "read_uncommitted"}) as reader:
            for record in self._poll(reader):
                left.discard(place_of(record))
                if not left:
                    return

    def verify(self) -> set[Place]:
        """Compares the topic's committed records with the ledger, and returns their places."""
        found: dict[Place, bytes] = {}
        unread = set(range(PARTITIONS))
        with self._reader(dict.fromkeys(unread, 0), {"enable.partition.eof": True}) as reader:
            for record in self._poll(reader):
                if record.error():
                    unread.discard(record.partition())
                    if not unread:
                        break
                else:
                    expect(record.value() == _value_of(record.key()), f"the value at {place_of(record)} has changed")
                    found[place_of(record)] = record.key()
        expect_equal(self.acknowledged.items() - found.items(), set(), f"lost records of {self.name}")
        unknown = {key for place, key in found.items() if place not in self.acknowledged} - self._uncertain
        expect_equal(unknown, set(), f"aborted or foreign records of {self.name}")
        expect_equal(len(set(found.values())), len(found), f"different records of {self.name}")
        return set(found)

    @contextlib.contextmanager
    def _reader(self, offsets: dict[int, int], settings: dict[str, object]) -> Iterator[Any]:
        kafka = self._client.library
        own = {"group.id": "auditor", "enable.auto.commit": False, "auto.offset.reset": "error"}
        with contextlib.closing(kafka.Consumer(self._client.settings | own | settings)) as reader:
            reader.assign([kafka.TopicPartition(self.name, *place) for place in offsets.items()])
            yield reader

    def _poll(self, reader: Any) -> Iterator[Any]:
        """Yields records, and the ends of partitions."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            expect(time.monotonic() < deadline, f"{self.name} has given no record for {TIMEOUT} s")
            record = reader.poll(0.1)
            if record is not None and (not record.error() or record.error().name() == "_PARTITION_EOF"):
                yield record
                deadline = time.monotonic() + TIMEOUT


def place_of(record: Any) -> Place:
    return record.partition(), record.offset()


def _value_of(key: bytes) -> bytes:
    number, size = map(int, key.split())
    start = number % LARGE_BYTES
    return _NOISE[start : start + size]

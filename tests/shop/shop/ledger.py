"""What the shop was acknowledged, and so what its clusters must hold. This module calls no cluster."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from harness import expect

DELIVER_AT = "flowstone-deliver-at"


class Place(NamedTuple):
    topic: str
    partition: int
    offset: int

    def __repr__(self) -> str:
        return f"{self.topic}/{self.partition}@{self.offset}"


class Record(NamedTuple):
    key: str
    value: bytes | None
    headers: tuple[tuple[str, bytes], ...] = ()


class Acl(NamedTuple):
    principal: str
    permission: str
    operation: str
    resource: str
    name: str


class Release(NamedTuple):
    """A job that a worker has released: its deliveries so far, and the earliest time of the next one."""

    deliveries: int
    due: float


@dataclass
class Topic:
    partitions: int
    settings: dict[str, str]
    # Keys whose records were lost with a part of the archive.
    lost: set[str] = field(default_factory=set)


@dataclass
class Group:
    # The topic that gets a record with the same key for each input, in the transaction that commits its offset.
    output: str
    offsets: dict[tuple[str, int], int] = field(default_factory=dict)


@dataclass
class Queue:
    topics: set[str]
    settings: dict[str, str]
    # Each finished job, with the topic that has a record with its key: the worker's output, or the dead letters.
    finished: dict[Place, str] = field(default_factory=dict)
    released: dict[Place, Release] = field(default_factory=dict)
    # Keys of the jobs that a worker has ever given up. Only these may be dead letters.
    given_up: set[str] = field(default_factory=set)

    @property
    def dead_letters(self) -> str:
        return self.settings["errors.deadletterqueue.topic.name"]

    def forget(self, topic: str) -> None:
        self.finished = {place: it for place, it in self.finished.items() if place.topic != topic}
        self.released = {place: it for place, it in self.released.items() if place.topic != topic}


@dataclass
class Subject:
    # The id and the schema of each version that is not deleted.
    versions: dict[int, tuple[int, Any]] = field(default_factory=dict)
    level: str = "BACKWARD"
    mode: str = "READWRITE"


@dataclass
class User:
    roles: set[str]
    password: str | None = None


@dataclass
class Ledger:
    topics: dict[str, Topic] = field(default_factory=dict)
    records: dict[Place, Record] = field(default_factory=dict)
    # The records of each transaction of the present step.
    transactions: list[set[Place]] = field(default_factory=list)
    groups: dict[str, Group] = field(default_factory=dict)
    queues: dict[str, Queue] = field(default_factory=dict)
    subjects: dict[str, Subject] = field(default_factory=dict)
    users: dict[str, User] = field(default_factory=dict)
    acls: set[Acl] = field(default_factory=set)
    # Bytes that a user may write in a second.
    quotas: dict[str, int] = field(default_factory=dict)
    settings: dict[str, str] = field(default_factory=dict)

    def book(self, records: Mapping[Place, Record]) -> None:
        for place, record in records.items():
            expect(place not in self.records, f"{record} got {place}, which has {self.records.get(place)}")
            self.records[place] = record

    def of(self, *topics: str) -> dict[Place, Record]:
        """Returns the records of some topics, in the order of their offsets."""
        return {place: self.records[place] for place in sorted(self.records) if place.topic in topics}

    def newest(self, topic: str) -> dict[str, Place]:
        return {record.key: place for place, record in self.of(topic).items()}

    def compactable(self) -> set[Place]:
        """Returns the records that compaction may have removed."""
        topics = [name for name, topic in self.topics.items() if topic.settings.get("cleanup.policy") == "compact"]
        return set(self.of(*topics)) - {place for topic in topics for place in self.newest(topic).values()}

    def due(self, queue: Queue, job: Place) -> float:
        """Returns the time before which a job must not be delivered, in seconds since 1970."""
        if job in queue.released:
            return queue.released[job].due
        return int(dict(self.records[job].headers).get(DELIVER_AT, b"0")) / 1000

    def drop_topic(self, name: str) -> None:
        del self.topics[name]
        self.records = {place: record for place, record in self.records.items() if place.topic != name}
        for group in self.groups.values():
            group.offsets = {partition: it for partition, it in group.offsets.items() if partition[0] != name}
        for queue in self.queues.values():
            queue.forget(name)


def expect_booked(found: Mapping[Any, Any] | set[Any], booked: Mapping[Any, Any] | set[Any], what: str) -> None:
    """Fails with the first differences between what a cluster has and what the ledger has."""
    theirs, ours = (dict.fromkeys(it, "it") if isinstance(it, set) else it for it in (found, booked))
    lines = [
        f"{key}: the cluster has {theirs.get(key, 'nothing')!s:.500}, the ledger has {ours.get(key, 'nothing')!s:.500}"
        for key in sorted({*theirs, *ours})
        if theirs.get(key) != ours.get(key)
    ]
    expect(not lines, "\n".join([f"{what} differ in {len(lines)} places", *lines[:5]]))

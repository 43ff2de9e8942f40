"""The values that flow through a model, and the functions that both sides apply to them."""

import itertools
from dataclasses import dataclass, field
from typing import NamedTuple

from ..differences import Row
from ..inputs import HOUR, MINUTE, Record

NEVER = -(2**62)
NONE = "-"


class Event(NamedTuple):
    # The index of the input record that has caused the event.
    after: int
    key: str | None
    value: str | None
    time: int
    headers: str
    # The time of the record's source partition.
    seen: int = NEVER

    @property
    def text(self) -> str:
        return NONE if self.value is None else self.value


@dataclass
class Run:
    records: list[Record]
    rows: frozenset[Row]
    # Whether Kafka Streams has RocksDB, and not stores in memory.
    on_disk: bool
    dropped: list[int] = field(default_factory=list)
    # Whether the events come from one source, without a shuffle.
    is_direct: bool = True

    def seen(self, events: list[Event]) -> list[int]:
        """Returns the time that decides whether each event is late."""
        if Row.SOURCE_TIME in self.rows:
            return [it.seen for it in events]
        return list(itertools.accumulate((it.time for it in events), max))

    def end(self, events: list[Event]) -> int:
        """Returns the time of a step after the last record."""
        if self.records[-1].pause and Row.CLOCK in self.rows:
            return max(it.time for it in self.records) + self.records[-1].pause // 2
        if Row.SOURCE_TIME in self.rows:
            return self.records[-1].time
        return max(it.time for it in events)

    def has_expired(self, time: int, expired_to: int) -> bool:
        """Returns whether a store of Kafka counts an entry as dropped. RocksDB has segments of a minute."""
        return time // MINUTE < expired_to // MINUTE if self.on_disk else time <= expired_to


def read(run: Run, topic: str) -> list[Event]:
    events, firm, jump = [], NEVER, None
    for index, it in enumerate(run.records):
        if it.topic != topic:
            continue
        if jump is not None and it.time - firm > HOUR and jump - it.time <= HOUR:
            firm = jump
        jump = it.time if it.time - firm > HOUR and Row.JUMP in run.rows else None
        if jump is None:
            firm = max(firm, it.time)
        headers = f"h={it.header}" if it.header else ""
        events.append(Event(index, it.key, it.value, it.time, headers, max(firm, it.time)))
    return events


def number(value: str) -> int:
    return sum(value.encode())


def is_kept(value: str) -> bool:
    return number(value) % 3 != 0


def new_key(value: str) -> str:
    return f"k{number(value) % 4}"


def has_foreign_key(value: str) -> bool:
    return number(value) % 5 != 0

"""Makes the records of a case from a seed."""

import random
from dataclasses import dataclass, replace

SECOND = 1000
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
RECORDS = 60


@dataclass(frozen=True)
class Record:
    topic: str
    time: int
    key: str | None
    value: str | None
    header: str | None = None
    # Milliseconds for which the clock goes on after the record.
    pause: int = 0


@dataclass(frozen=True)
class Kind:
    """A kind of input. Each has tombstones, headers, equal times, and times at the edges of windows."""

    name: str
    start: int = 1_700_000_000_000
    is_ordered: bool = False
    has_pauses: bool = False
    # Whether the clock goes on after the last record, until all windows have passed.
    ends_quietly: bool = False
    # Whether one record of the topic `a` is two hours ahead.
    has_jump: bool = False
    lacks_a_key: bool = False
    # The partitions on our side. Kafka's driver has one.
    partitions: int = 1


IN_ORDER = (Kind("ordered", is_ordered=True), Kind("spread", is_ordered=True, has_pauses=True, partitions=3))
STEADY = (IN_ORDER[0], Kind("mixed"), Kind("1970", start=0))
PAUSED = Kind("paused", has_pauses=True, ends_quietly=True)
JUMP = Kind("jump", has_jump=True, ends_quietly=True)
ALL = (*STEADY, IN_ORDER[1], PAUSED, JUMP)
# For steps that do not go by time.
SPREAD = (IN_ORDER[0], STEADY[1], Kind("spread-mixed", has_pauses=True, partitions=3))
KEYLESS = Kind("keyless", lacks_a_key=True)


def generate(kind: Kind, topics: list[str], seed: int) -> list[Record]:
    """Returns records whose values all differ. The last one of each topic is half an hour later than the others."""
    dice = random.Random(f"{kind.name} {seed}")
    now, records = kind.start, []
    for index in range(RECORDS):
        now += dice.choice([0, 0, 1, 1, 2, 3, 5, 10]) * SECOND
        time = now
        if not kind.is_ordered:
            behind = dice.choice([0, 0, 0, dice.randint(1, 10), dice.randint(1, 45)]) * SECOND
            time = max(0, now - behind + dice.choice([0, 0, 0, 0, -1, 1]))
        value = None if dice.random() < 0.15 else f"{index}{dice.choice('uvwxyz')}"
        header = f"h{index}" if value and dice.random() < 0.5 else None
        pause = dice.choice([5, 15, 60]) * SECOND if kind.has_pauses and dice.random() < 0.15 else 0
        records.append(Record(dice.choice(topics), time, f"k{dice.choice([0, 0, 0, 1, 1, 2, 3])}", value, header, pause))
    middle = dice.randrange(RECORDS // 4, RECORDS * 3 // 4)
    if kind.has_jump:
        records[middle] = Record("a", now + 2 * HOUR, "k0", "future")
    if kind.lacks_a_key:
        records[middle] = Record("a", records[middle].time, None, "keyless")
    records += [Record(topic, now + 30 * MINUTE, "k0", f"last-{topic}") for topic in topics]
    if kind.ends_quietly:
        records[-1] = replace(records[-1], pause=10 * MINUTE)
    return records

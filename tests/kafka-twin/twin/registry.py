"""Collects the scenarios and the known differences that the files in `scenarios` declare."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from .comparison import Difference

ANY = object()


@dataclass(eq=False)
class Known:
    """A difference that is meant to be. It counts only for the scenarios and requests that are given it as `known`.

    `subject` names its entry under "Differences from Kafka" in `docs/start/coming-from-kafka.md`. `field` is the path that a report
    prints, with or without the parts in brackets; `*` stands for any text. `kafka` and `flowstone` narrow it to values.
    """

    subject: str
    field: str
    kafka: Any = ANY
    flowstone: Any = ANY

    def __post_init__(self) -> None:
        KNOWN.append(self)

    def matches(self, difference: Difference) -> bool:
        pattern = ".*".join(map(re.escape, self.field.split("*")))
        return (
            any(re.fullmatch(pattern, text, re.DOTALL) for text in (difference.field, difference.path))
            and self.kafka in (ANY, difference.kafka)
            and self.flowstone in (ANY, difference.flowstone)
        )


@dataclass(frozen=True)
class Scenario:
    # `AREA/FUNCTION`.
    name: str
    function: Callable[[Any], None]
    known: Sequence[Known]
    mapped: Sequence[str]
    loose: Sequence[str]
    slow: bool
    kafka_3: bool


KNOWN: list[Known] = []
SCENARIOS: list[Scenario] = []


def scenario(
    known: Sequence[Known] = (),
    mapped: Sequence[str] = (),
    loose: Sequence[str] = (),
    slow: bool = False,
    kafka_3: bool = False,
) -> Callable[[Callable[[Any], None]], Callable[[Any], None]]:
    """Registers a function that takes a `Twin`. The short run leaves out `slow` scenarios.

    `known`, `mapped` and `loose` apply to all its requests; see `Client.send`. With `kafka_3`, the twin is Kafka 3, for
    the versions of requests that Kafka 4 has removed. The short run leaves those scenarios out, too.
    """

    def register(function: Callable[[Any], None]) -> Callable[[Any], None]:
        name = f"{function.__module__.rpartition('.')[2]}/{function.__name__}"
        SCENARIOS.append(Scenario(name, function, known, mapped, loose, slow or kafka_3, kafka_3))
        return function

    return register

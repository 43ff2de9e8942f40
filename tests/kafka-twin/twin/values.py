"""The values in messages: structures, and pairs that have one value for each server."""

import operator
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

KAFKA, FLOWSTONE = SIDES = ("kafka", "flowstone")


class Struct(dict[str, Any]):
    """A decoded structure. Its fields are also attributes."""

    def __getattr__(self, name: str) -> Any:
        try:
            return self[name]
        except KeyError:
            raise AttributeError(f"no field `{name}` in {self!r:.300}") from None


@dataclass(frozen=True)
class Pair:
    """A value that differs between the servers, such as a producer id. In a request, each server gets its own."""

    kafka: Any
    flowstone: Any

    def __add__(self, other: Any) -> Any:
        return each(operator.add, self, other)

    def __sub__(self, other: Any) -> Any:
        return each(operator.sub, self, other)


def pair(kafka: Any, flowstone: Any) -> Any:
    """Returns the common value, or a `Pair` if the two differ."""
    return kafka if kafka == flowstone else Pair(kafka, flowstone)


def for_side(value: Any, side: str) -> Any:
    """Returns `value` with every `Pair` in it replaced by the half of one server."""
    if isinstance(value, Pair):
        return for_side(getattr(value, side), side)
    if isinstance(value, dict):
        return Struct({name: for_side(item, side) for name, item in value.items()})
    if isinstance(value, (list, tuple)):
        return [for_side(item, side) for item in value]
    return value


def each(function: Callable[..., Any], *arguments: Any) -> Any:
    """Calls `function` once for each server, with that server's half of the arguments. Returns both results."""
    return pair(*(function(*for_side(arguments, side)) for side in SIDES))


def fields_named(value: Any, suffix: str) -> list[Any]:
    """Returns the values of all fields whose names end with `suffix`, at any depth."""
    if isinstance(value, list):
        return [found for item in value for found in fields_named(item, suffix)]
    if not isinstance(value, dict):
        return []
    return [item for name, item in value.items() if name.endswith(suffix)] + fields_named(list(value.values()), suffix)

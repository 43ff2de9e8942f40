"""Finds all places in which the records of the two sides differ."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from .sides import Record, Topics

# Stands for a member, a header or a record that one side lacks.
ABSENT = "(absent)"
# Each side reads its own clock.
CLOCKS = ("ts_ms", "ts_us", "ts_ns")

type Path = tuple[str, ...]


@dataclass(frozen=True)
class Difference:
    table: str
    # The `op` of the record, or `-` for a tombstone.
    operation: str
    # Such as `("value", "after", "id")`. It is empty for a whole record.
    path: Path
    theirs: Any
    ours: Any

    @property
    def column(self) -> str | None:
        """The column in whose value or schema the difference is."""
        match self.path:
            case ("value", "before" | "after", name) | ("schema", "fields", "before" | "after", "fields", name, *_):
                return name
            case _:
                return None

    def __str__(self) -> str:
        where = f"{self.table}, {self.operation}, {'/'.join(self.path)}"
        return f"{where}: Debezium has {json.dumps(self.theirs):.300}, and the pipe {json.dumps(self.ours):.300}"


def compare(theirs: Topics, ours: Topics) -> Iterator[Difference]:
    for (format, table), left in theirs.items():
        right = ours[format, table]
        if any(_operation(it) == "t" for it in right) and all(_operation(it) != "t" for it in left):
            yield Difference(table, "t", (), ABSENT, "t")
            right = [it for it in right if _operation(it) != "t"]
        if any(map(_is_empty, left)) and not any(map(_is_empty, right)):
            yield Difference(table, "-", (), "-", ABSENT)
            left = [it for it in left if not _is_empty(it)]
        if format == "connect" and len({it.partition for it in left}) > 1:
            # The keys' schemas differ, and so do their partitions.
            left, right = (sorted(side, key=lambda it: json.dumps(_key(it))) for side in (left, right))
        operations = ["".join(map(_operation, side)) for side in (left, right)]
        if operations[0] != operations[1] or not left:
            yield Difference(table, "", (), *operations)
            continue
        for their, our in zip(left, right):
            for path, *values in _places((), _parts(their, format), _parts(our, format)):
                yield Difference(table, _operation(our), path, *values)


def _is_empty(record: Record) -> bool:
    return record.key is None and record.value is None


def _key(record: Record) -> Any:
    key = json.loads(record.key or "{}")
    return key.get("payload", key)


def _operation(record: Record) -> str:
    value = json.loads(record.value or '{"op":"-"}')
    return str(value.get("payload", value)["op"])


def _parts(record: Record, format: str) -> dict[str, Any]:
    """Returns all that is compared. Keys stay text, because their bytes choose the partition."""
    parts: dict[str, Any] = {"headers": dict(sorted(record.headers.items()))}
    parts |= {"key": record.key, "value": json.loads(record.value or "null")}
    if format == "json":
        parts["partition"] = record.partition
    else:
        if record.key:
            parts["key"] = record.key.partition(',"payload":')[2].removesuffix("}")
            parts["key schema"] = _by_field(json.loads(record.key)["schema"])
        if value := parts["value"]:
            parts["value"], parts["schema"] = value["payload"], _by_field(value["schema"])
    if value := parts["value"]:
        value |= {clock: type(value[clock]).__name__ for clock in CLOCKS}
    return parts


def _by_field(schema: dict[str, Any]) -> dict[str, Any]:
    """Returns a schema whose fields are members of an object. The order of its attributes means nothing."""
    schema = dict(sorted(schema.items()))
    if "fields" in schema:
        schema["fields"] = {field.pop("field"): _by_field(field) for field in schema["fields"]}
    if "items" in schema:
        schema["items"] = _by_field(schema["items"])
    if "parameters" in schema:
        schema["parameters"] = dict(sorted(schema["parameters"].items()))
    return schema


def _places(path: Path, theirs: Any, ours: Any) -> Iterator[tuple[Path, Any, Any]]:
    if isinstance(theirs, dict) and isinstance(ours, dict):
        orders = [name for name in theirs if name in ours], [name for name in ours if name in theirs]
        if orders[0] != orders[1]:
            yield (*path, "(order)"), *orders
        for name in theirs | ours:
            yield from _places((*path, name), theirs.get(name, ABSENT), ours.get(name, ABSENT))
    # Python takes 1, 1.0 and True for equal.
    elif json.dumps(theirs) != json.dumps(ours):
        yield path, theirs, ours

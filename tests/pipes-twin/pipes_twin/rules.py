"""A rule for each row of the manual's table. Each is narrow, so that it hides no other difference."""

import json
from collections.abc import Callable, Sequence

from .comparison import ABSENT, Difference
from .values import VALUES

LEFT_OUT = [
    *("pair", "jsonpath", "tsquery", "pg_lsn", "pg_snapshot", "tid", "xid", "xid8", "cid", "regclass", "regtype"),
    *(kind for kind in VALUES if kind.endswith("multirange")),
    *("interval[]", "money[]", "point[]", "varbit[]", "xml[]"),
]
SHAPES = ["line", "lseg", "box", "path", "polygon", "circle", "hstore"]
PLACEHOLDERS = [["__debezium_unavailable_value"], list(b"__debezium_unavailable_value")]
# Pairs of Debezium's number and the pipe's.
EXTREME_DATES = [(2146033979, 2**31 - 1), (-2147472691, -(2**31))]
EXTREME_TIMESTAMPS = [
    (2**63 - 1, 9223372036825200000),
    (-(2**63), -9223372036832400000),
    (2**63 - 1, 9224318015999000000),
    ([2**63 - 1], [9223372036825200000]),
]


def _is_value(it: Difference, columns: list[str], pairs: Sequence[tuple[object, object]]) -> bool:
    return it.column in columns and (it.theirs, it.ours) in pairs


def _is_text(it: Difference, columns: list[str]) -> bool:
    """Returns whether the pipe has text in one of the columns, or the schema of a text."""
    if it.column not in columns:
        return False
    if it.path[0] == "schema":
        return it.ours in ("string", ABSENT) or it.theirs == ABSENT
    return isinstance(it.ours, str | list | None) and it.ours != ABSENT


def _is_key_header(it: Difference) -> bool:
    if it.path not in (("headers", "__debezium.oldkey"), ("headers", "__debezium.newkey")):
        return False
    theirs, ours = json.loads(it.theirs, strict=False), json.loads(it.ours)
    decimals = ("numeric(10,2)", "money", "cents")
    return list(theirs) == list(ours) and all(theirs[name] == ours[name] for name in ours if name not in decimals)


def _is_schema_detail(it: Difference) -> bool:
    match it.path:
        case ("schema", *_, "optional"):
            return it.ours is True and it.column is not None
        case (
            ("schema" | "key schema", *_, "default" | "version" | "doc")
            | ("schema", "fields", "source", "fields", "snapshot", "name" | "parameters")
            | ("key schema", "fields", "mood", "parameters")
        ):
            return bool(it.ours == ABSENT)
        case _:
            return False


def _is_source(it: Difference) -> bool:
    match it.path:
        case ("value", "source", "version"):
            return True
        case ("value", "source", "sequence" | "lsn" | "txId" | "ts_ms" | "ts_us" | "ts_ns") if it.operation == "r":
            return type(it.theirs) is type(it.ours)
        case ("value", "source", "sequence"):
            return bool(json.loads(it.theirs)[1] == json.loads(it.ours)[1])
        case _:
            return False


def _is_other_header(it: Difference) -> bool:
    match it.path:
        case ("headers", "__value_schema_id"):
            return bool(it.theirs == ABSENT)
        case ("headers", name):
            return name.startswith("__debezium.context.") and it.ours == ABSENT
        case _:
            return False


RULES: dict[str, Callable[[Difference], bool]] = {
    "`TRUNCATE`": lambda it: (it.path, it.theirs, it.ours) == ((), ABSENT, "t"),
    "a deletion without a key": lambda it: (it.table, it.path, it.theirs, it.ours) == ("keyless", (), "-", ABSENT),
    "the key with `REPLICA IDENTITY USING INDEX`": lambda it: (
        it.table == "indexed"
        and (it.path[:2] == ("key schema", "fields") or (it.path, it.ours) == (("key",), '{"code":10}'))
    ),
    "a missing value in a column with a default": lambda it: (
        it.table == "defaults" and _is_value(it, ["optional", "required"], [(7, None), (8, 0)])
    ),
    "a generated column": lambda it: (it.column, it.operation, it.ours) == ("twice", "r", ABSENT),
    "other types": lambda it: it.theirs == ABSENT and _is_text(it, LEFT_OUT),
    "shapes other than `point`, and `hstore`": lambda it: _is_text(it, SHAPES),
    "the type `name`": lambda it: it.operation != "r" and _is_value(it, ["name"], [(None, "a"), ("", "a")]),
    "an array of several dimensions": lambda it: _is_value(it, ["int4[]"], [([None, None], [[1, 2], [3, 4]])]),
    "an array that does not begin at 1": lambda it: _is_value(it, ["int4[]"], [([7, 8], "[0:1]={7,8}")]),
    "an unchanged large array": lambda it: (
        it.column in ("int2[]", "float8[]") and it.theirs is None and it.ours in PLACEHOLDERS
    ),
    "the dates `infinity` and `-infinity`": lambda it: _is_value(it, ["date"], EXTREME_DATES),
    "the last timestamps in microseconds": lambda it: _is_value(it, ["timestamp", "timestamp[]"], EXTREME_TIMESTAMPS),
    "the headers of a changed key": _is_key_header,
    "other headers": _is_other_header,
    "`source`": _is_source,
    "schemas": _is_schema_detail,
}

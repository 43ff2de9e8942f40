"""Seeded records for four topics, with nulls, extremes and ties. `a` and `b` are streams, `c` and `e` are tables."""

import random
from datetime import datetime, timedelta

type Json = None | bool | int | float | str | list[Json] | dict[str, Json]
type Row = dict[str, Json]

COLUMNS = (
    "k BIGINT, i INTEGER, n BIGINT, d DECIMAL(10,2), w DECIMAL(30,6), f DOUBLE, s TEXT, p BOOLEAN, t TIMESTAMP, "
    "u TIMESTAMP, l BIGINT[], r STRUCT(x BIGINT, y TEXT)"
)
STREAMS, TABLES = ("a", "b"), ("c", "e")
DECLARATIONS = "".join(f"CREATE TABLE {name} ({COLUMNS});" for name in STREAMS) + "".join(
    f"CREATE TABLE {name} ({COLUMNS}, PRIMARY KEY (k));" for name in TABLES
)
# The column `t` lies within half a minute after this. Some records of `b` lack it.
START = datetime(2024, 2, 29, 23, 59, 45)

TEXTS = [
    "", " ", "a", "A", "ab", "a b", "b,a,,c", "aaa", " x ", "a%_", "é", "Straße", "İi", "日本 語", "#a #B1", "a\nb", '"\\',
    "1", "-2", "2.5", " 7 ", "1e2", "0x1F", "1_0", "٣", "true", "N", "2024-03-01", "2024-03-01 10:00:00.5",
    "2024-03-01T10:00:00+02:00",
]  # fmt: skip
MILD: dict[str, list[Json]] = {
    "i": [-3, -1, 0, 1, 1, 2, 3, 7, 100],
    "n": [-1000, -7, -2, 0, 1, 2, 2, 3, 5, 12345],
    "d": ["0.00", "1.00", "-1.50", "2.50", "0.05", "-0.05", "3.00", "99.99"],
    "w": ["0", "1", "2.5", "-0.000001", "0.333333", "-12345.678905"],
    "f": [0.0, -0.0, 0.5, 1.0, 1.5, 2.5, -2.5, 0.1, 1e-5, 3.0, 1234.5678],
    "s": list(TEXTS),
    "p": [True, False],
    "u": ["1970-01-01T00:00:00Z", "2024-03-01T00:00:00Z", "2021-01-03T23:59:59.9995Z", "1969-12-31T23:59:59.25Z"],
    "l": [[], [1], [1, 2, 2], [None, 3], [0, -1]],
    "r": [{"x": 1, "y": "a"}, {"x": None, "y": ""}, {"x": 2, "y": None}],
}
EXTREMES: dict[str, list[Json]] = {
    "i": [2**31 - 1, -(2**31)],
    "n": [2**63 - 1, -(2**63), 2**53 + 1],
    "d": ["99999999.99", "-99999999.99"],
    "w": ["9" * 24 + ".999999", "-" + "9" * 24 + ".5"],
    "f": [1e300, 5e-324, 1e16, 2.0**63, "NaN", "Infinity", "-Infinity"],
    "u": ["0002-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z"],
}


def row(rng: random.Random, key: int | None, has_extremes: bool) -> Row:
    micros = rng.randrange(30) * 1_000_000 + rng.choice([0, 0, 0, 0, 1, 500, 1000, 500_000, 999_999])
    values: Row = {"k": key, "t": (START + timedelta(microseconds=micros)).isoformat() + "Z"}
    for name, choices in MILD.items():
        if has_extremes and name in EXTREMES and rng.random() < 0.12:
            values[name] = rng.choice(EXTREMES[name])
        elif rng.random() > 0.15:
            values[name] = rng.choice(choices)
        elif rng.random() < 0.5:
            values[name] = None
    return values


def topics(rng: random.Random) -> dict[str, list[tuple[int | None, Row | None]]]:
    """Returns the keys and values of each topic. A table has updates and tombstones."""
    has_extremes = rng.random() < 0.4
    result: dict[str, list[tuple[int | None, Row | None]]] = {}
    for name in STREAMS:
        count = rng.choice([0, 1, *[rng.randrange(8, 20)] * 40])
        result[name] = [(None, row(rng, rng.choice([None, 0, 1, 1, 2, 2, 3]), has_extremes)) for _ in range(count)]
    for _, untimed in result["b"][::5]:
        assert untimed
        del untimed["t"]
    for name in TABLES:
        keys = [rng.randrange(6) for _ in range(rng.randrange(4, 12))]
        result[name] = [(key, row(rng, key, has_extremes) if rng.random() < 0.85 else None) for key in keys]
    return result

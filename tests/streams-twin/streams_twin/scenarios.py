"""The programs that both sides run. `streams/tests/it/twin.rs` and `Twin.java` define their words."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

from .inputs import ALL, IN_ORDER, KEYLESS, SPREAD, STEADY, Kind
from .views import View, corrected, each_record, each_state, each_value, last_state


@dataclass(frozen=True)
class Scenario:
    program: str
    view: View
    kinds: tuple[Kind, ...]
    # Without a model, both sides must be equal.
    has_model: bool = False

    @property
    def topics(self) -> list[str]:
        return sorted(set(re.findall(r":([ab])\b", self.program)))


def stateless() -> Iterator[Scenario]:
    for steps in ("map", "filter", "flat_map", "with_key", "key_by", "set_header", "with_info", "shuffle"):
        yield Scenario(f"stream:a {steps} write", each_record, SPREAD)
    yield Scenario("stream:a set_header key_by shuffle filter flat_map write", each_record, SPREAD)
    yield Scenario("stream:a stream:b map merge write", each_record, SPREAD)
    yield Scenario("stream:a twice map merge write", corrected, SPREAD)
    for way in ("", "shuffle "):
        yield Scenario(f"stream_with_tombstones:a {way}write_with_tombstones", each_record, SPREAD)
    yield Scenario("plain_stream:a write", each_record, SPREAD, has_model=True)


def sums() -> Iterator[Scenario]:
    for name in ("count", "sum", "min", "max", "reduce", "fold"):
        for way in ("", "key_by "):
            yield Scenario(f"stream:a {way}{name} write_table", each_record, SPREAD, has_model=True)
            yield Scenario(f"stream:a {way}{name} changes write", each_record, SPREAD, has_model=True)
    yield Scenario("plain_stream:a count write_table", each_record, SPREAD, has_model=True)
    yield Scenario("stream:a count write_table", each_record, (KEYLESS,), has_model=True)


def windows() -> Iterator[Scenario]:
    for grace in (0, 7000):
        for shape in (f"hopping:10000:10000:{grace}", f"hopping:15000:5000:{grace}", f"session:5000:{grace}"):
            for way in ("", "key_by "):
                for name in ("count", "reduce"):
                    yield Scenario(f"stream:a {way}{shape}:final:{name} write", corrected, ALL, has_model=True)
                yield Scenario(f"stream:a {way}{shape}:early:sum write", each_value, STEADY, has_model=True)
            for way in ("filter", "stream:b merge"):
                yield Scenario(f"stream:a {way} {shape}:final:sum write", corrected, ALL, has_model=True)
    yield Scenario("plain_stream:a hopping:10000:10000:0:final:count write", corrected, STEADY, has_model=True)


def joins() -> Iterator[Scenario]:
    for word in ("join", "left_join"):
        for span in ("around:5000:0", "around:5000:7000", "after:10000:0", "after:10000:7000", "around:5000:60000"):
            for sides in ("stream:a stream:b", "stream:a key_by stream:b move"):
                yield Scenario(f"{sides} {word}:{span} write", corrected, ALL, has_model=True)


def lookups() -> Iterator[Scenario]:
    for way in ("", "key_by "):
        for table in ("table:b", "versioned_table:b", "stream_with_tombstones:b shuffle to_table_with_tombstones"):
            yield Scenario(f"stream:a {way}{table} lookup write", corrected, ALL, has_model=True)
        for table in ("stream:b count", "stream:b key_by reduce"):
            yield Scenario(f"stream:a {way}{table} lookup write", corrected, IN_ORDER, has_model=True)
        for table in ("table:b", "table:b filter_rows map_rows", "stream:b key_by count"):
            yield Scenario(f"stream:a {way}{table} lookup_newest write", each_record, SPREAD)
        yield Scenario(f"stream:a {way}lookup_by:b write", each_record, SPREAD)


def tables() -> Iterator[Scenario]:
    yield Scenario("table:a write_table", each_record, SPREAD, has_model=True)
    yield Scenario("table:a changes write_with_tombstones", each_record, SPREAD)
    for steps in ("table:a filter_rows", "table:a map_rows", "stream:a to_table", "stream:a key_by to_table"):
        yield Scenario(f"{steps} write_table", each_state, SPREAD)
    moved = "stream_with_tombstones:a move to_table_with_tombstones"
    for left in ("table:a", moved, "table:a filter_rows", "stream:a key_by sum"):
        for kind in ("inner", "left", "outer", "foreign", "left_foreign"):
            program = f"{left} table:b join_rows:{kind} write_table"
            yield Scenario(program, each_state, SPREAD, has_model=kind == "foreign")
    for left in ("table:a", moved):
        for name in ("count", "sum", "list"):
            yield Scenario(f"{left} regroup:{name} write_table", each_state, SPREAD, has_model=True)


def chains() -> Iterator[Scenario]:
    """Later steps get results, and after pauses their corrections."""
    for steps in (
        "stream:a hopping:10000:10000:0:final:reduce count",
        "stream:a key_by hopping:10000:10000:7000:final:reduce key_by sum",
        "stream:a stream:b left_join:around:5000:7000 key_by count",
        "stream:a stream:b join:around:5000:7000 sum",
        "table:a table:b join_rows:left_foreign filter_rows map_rows",
    ):
        yield Scenario(f"{steps} write_table", last_state, IN_ORDER)


AREAS = {area.__name__: list(area()) for area in (stateless, sums, windows, joins, lookups, tables, chains)}

"""Alters random tables of the source, and their copies as a user would.

A copy gains a column at any time, because its topic waits for it. It loses a column after the last record that has it,
and gets a wider type before the source does.
"""

import itertools
import random
from collections import Counter
from collections.abc import Callable, Iterator

from .postgres import Database
from .tables import Table

# An alteration yields while it waits for the pipes, and where kills may come between its statements.
type Steps = Iterator[None]

ADDED_MAX = 3
# The types of new columns, each with a constant default and one that makes PostgreSQL rewrite the table.
DEFAULTS = {
    "integer": ("7", "random() * 1000"),
    "bigint": ("-9000000000", "random() * 1e12"),
    "numeric(20, 2)": ("12.50", "random() * 1000"),
    "varchar(30)": ("E'a\\t\"ü\\\\'", "left(md5(random()::text), 9)"),
    "timestamp(3)": ("'2001-02-03 04:05:06.789'", "clock_timestamp()"),
    "boolean": ("true", "random() < 0.5"),
}
WIDER = {"integer": "bigint", "bigint": "numeric(20, 2)", "numeric(20, 2)": "varchar(30)"}
# Rows that the alterations add have higher numbers, and pgbench's have lower ones.
MARKS_FROM = 1_000_000


class Alterations:
    def __init__(
        self,
        source: Database,
        target: Database,
        tables: list[Table],
        choose: random.Random,
        is_waiting_for: Callable[[str], bool],
    ) -> None:
        """`is_waiting_for` tells whether the pipe to `target` reports that it lacks a column."""
        self._source, self._target, self._tables, self._choose = source, target, tables, choose
        self._is_waiting_for = is_waiting_for
        # For each table, the columns that it has gained, with their types.
        self._added: dict[str, dict[str, str]] = {table.name: {} for table in tables}
        self._numbers = itertools.count(1)
        self._steps: Steps | None = None
        self.present = ""
        self.done: Counter[str] = Counter()

    def begin(self) -> None:
        """Chooses the next alteration, unless one is under way."""
        if self._steps:
            return
        table = self._choose.choice(self._tables)
        added = self._added[table.name]
        ways: dict[str, Callable[[Table], Steps]] = {}
        if len(added) < ADDED_MAX:
            ways |= {"added": self._add}
        if added:
            ways |= {"dropped": self._drop, "renamed": self._rename}
        if any(type in WIDER for type in added.values()):
            ways |= {"given another type": self._widen}
        # The rarest way comes first, so that a short run has all.
        way = min(ways, key=lambda way: self.done[way] + 3 * self._choose.random())
        self.present, self._steps = f"a column of {table.name} is {way}", ways[way](table)
        self.done[way] += 1

    def advance(self) -> bool:
        """Takes a step, for which both servers must run. Returns whether no alteration is under way any more."""
        if self._steps and next(self._steps, "ended"):
            self.present, self._steps = "", None
        return not self._steps

    def _add(self, table: Table) -> Steps:
        name, type = f"c{next(self._numbers)}", self._choose.choice(list(DEFAULTS))
        default = self._choose.choice(["null", *DEFAULTS[type]])
        self._added[table.name][name] = type
        order = [(self._source, f"add {name} {type} default {default}"), (self._target, f"add {name} {type}")]
        for database, action in self._choose.sample(order, 2):
            database.query(f"alter table {table.name} {action}")
            yield

    def _drop(self, table: Table) -> Steps:
        name = self._choose.choice(list(self._added[table.name]))
        del self._added[table.name][name]
        self._source.query(f"alter table {table.name} drop {name}")
        mark = self._mark(table)
        while not self._target.query(f"select 1 from {table.name} where {table.first} = {mark}"):
            yield
        self._target.query(f"alter table {table.name} drop {name}")

    def _rename(self, table: Table) -> Steps:
        added = self._added[table.name]
        old, new = self._choose.choice(list(added)), f"c{next(self._numbers)}"
        added[new] = added.pop(old)
        self._source.query(f"alter table {table.name} rename {old} to {new}")
        self._mark(table)
        while not self._is_waiting_for(new):
            yield
        self._target.query(f"alter table {table.name} rename {old} to {new}")

    def _widen(self, table: Table) -> Steps:
        added = self._added[table.name]
        name = self._choose.choice([name for name, type in added.items() if type in WIDER])
        added[name] = WIDER[added[name]]
        self._target.query(f"alter table {table.name} alter {name} type {added[name]}")
        yield
        # Every value changes, and PostgreSQL sends none of them.
        self._source.query(f"alter table {table.name} alter {name} type {added[name]} using coalesce({name}, 0) + 1")

    def _mark(self, table: Table) -> int:
        """Adds a row with the table's new columns, and returns its number."""
        mark = MARKS_FROM + next(self._numbers)
        self._source.query(f"insert into {table.name} ({table.first}) values ({mark})")
        return mark

"""Turns the figures of all turns into rows of two Markdown tables: the goals, and the shares of the cores."""

import statistics
from dataclasses import dataclass
from typing import Optional

from .cores import DISK, SHARES


@dataclass
class Wanted:
    """A bound for a row's ratio, or for its figure if the row compares nothing.

    The median must keep the bound. With `always`, every turn must.
    """

    bound: float
    is_minimum: bool
    always: bool = False

    def is_met(self, values):
        judged = values if self.always else [statistics.median(values)]
        return all(value >= self.bound if self.is_minimum else value <= self.bound for value in judged)

    def __str__(self):
        return f"{'≥' if self.is_minimum else '≤'} {self.bound:g}{' always' if self.always else ''}"


def at_least(bound):
    return Wanted(bound, is_minimum=True)


def at_most(bound, always=False):
    return Wanted(bound, is_minimum=False, always=always)


@dataclass
class Row:
    """One line of the table. `ours` and `theirs` have one figure per turn; `other` names what `theirs` measured."""

    COLUMNS = ("goal", "what", "Flowstone", "compared with", "ratio", "wanted", "")

    goal: str
    what: str
    ours: list
    other: str = ""
    theirs: Optional[list] = None
    wanted: Optional[Wanted] = None

    def __str__(self):
        # A ratio is taken within each turn, because the machine's speed drifts between turns.
        ratios = [ours / theirs for ours, theirs in zip(self.ours, self.theirs or [])]
        judged = ratios if self.other else self.ours
        verdict = "" if not (self.wanted and judged) else "met" if self.wanted.is_met(judged) else "**missed**"
        compared = f"{self.other} {spread(self.theirs)}" if self.other else ""
        cells = [self.goal, self.what, spread(self.ours), compared, spread(ratios) if ratios else ""]
        return _line([*cells, str(self.wanted or ""), verdict])


@dataclass
class CoresRow:
    """What the cores did during one measurement. `figures` has each share once per turn, named with `prefix`."""

    COLUMNS = ("goal", "% of the cores", *SHARES, *DISK)

    goal: str
    what: str
    figures: dict
    prefix: str = ""

    def __str__(self):
        columns = (self.figures[self.prefix + name] for name in (*SHARES, *DISK))
        return _line([self.goal, self.what, *(f"{statistics.median(turns):.0f}" if turns else "" for turns in columns)])


def render(rows):
    """Returns one table for each kind of row that occurs."""
    tables = []
    for kind in (Row, CoresRow):
        if lines := [str(row) for row in rows if isinstance(row, kind)]:
            tables.append(_table(kind.COLUMNS, lines))
    return "\n\n".join(tables)


def markdown(columns, rows):
    """Returns a table. Each row is a list of cells."""
    return _table(columns, map(_line, rows))


def _table(columns, lines):
    return "\n".join([_line(columns), "|---" * len(columns) + "|", *lines])


def _line(cells):
    return "| " + " | ".join(cells) + " |"


def spread(values):
    """Returns the median, and the least and the greatest value."""
    if not values:
        return "not measured"
    median = statistics.median(values)
    digits = 0 if median >= 100 else 1 if median >= 10 else 2
    if len(values) == 1:
        return f"{median:.{digits}f}"
    return f"{median:.{digits}f} ({min(values):.{digits}f}–{max(values):.{digits}f})"

"""Turns the figures of all turns into rows of a Markdown table."""

import statistics
from dataclasses import dataclass
from typing import Optional

HEADING = "| goal | what | Flowstone | compared with | ratio | wanted | |\n|---|---|---|---|---|---|---|"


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
        return "| " + " | ".join([*cells, str(self.wanted or ""), verdict]) + " |"


def spread(values):
    """Returns the median, and the least and the greatest value."""
    if not values:
        return "not measured"
    median = statistics.median(values)
    digits = 0 if median >= 100 else 1 if median >= 10 else 2
    if len(values) == 1:
        return f"{median:.{digits}f}"
    return f"{median:.{digits}f} ({min(values):.{digits}f}–{max(values):.{digits}f})"

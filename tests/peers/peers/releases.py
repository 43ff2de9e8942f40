"""The command `run releases`: the manual's rows for several sides of Flowstone in turns, without other systems."""

import argparse
import itertools
from collections.abc import Iterator

from . import command, sides
from .manual_rows import ROWS, ManualRow, Plan
from .memory import ready_memory
from .sides import EARLIER, OURS, Side
from .small_writers import NOISE
from .table import Row, at_least, at_most
from .turns import Turns

# The page cache of one side in the largest row, and the memory of brokers and clients.
SIDE_MEGABYTES, SPARE_MEGABYTES = 1200, 1000


def main(arguments: list[str]) -> int:
    parts = {name: row.text for name, row in ROWS.items()}
    parser = command.parser("releases", "Measures the manual's rows for $FLOWSTONE and other sides in turns.", parts)
    sides.add_options(parser)
    add = parser.add_argument
    add("--turns", type=command.positive(int), default=3, help="of each side (default: 3)")
    add("--seconds", type=command.positive(float), default=3, help="counted time of a timed turn (default: 3)")
    add("--scale", type=command.positive(float), default=1, help="factor for the manual's amounts (default: 1)")
    options = command.parse(parser, arguments, parts)
    chosen = sides.chosen(parser, options)
    memory = ready_memory(round(min(options.scale, 1) * SIDE_MEGABYTES * len(chosen)) + SPARE_MEGABYTES)
    with memory, command.turns_in(options.dir, options.turns) as turns:
        return command.print_table(options.parts, lambda name: _compare(turns, name, ROWS[name], chosen, options))


def _compare(turns: Turns, name: str, row: ManualRow, chosen: list[Side], options: argparse.Namespace) -> Iterator[Row]:
    with turns.context() as context:
        plans = [Plan(side, options.seconds, options.scale) for side in chosen]
        measures = {plan.side.name: row.prepare(plan.side.within(context), plan) for plan in plans}
        taken = turns.take(has_warm_up=row.has_warm_up, **measures)
    not_worse = dict.fromkeys(row.more, at_least(1 - NOISE)) | dict.fromkeys(row.less, at_most(1 + NOISE))
    for figure in (*row.more, *row.less, *row.shown):
        if len(chosen) == 1:
            yield Row(name, figure, taken[OURS][figure])
        for one, other in _pairs(chosen):
            what = figure if one == OURS else f"the same, {one} in Flowstone's place"
            wanted = not_worse.get(figure) if (one, other) == (OURS, EARLIER) else None
            yield Row(name, what, taken[one][figure], other, taken[other][figure], wanted)


def _pairs(chosen: list[Side]) -> Iterator[tuple[str, str]]:
    """Compares $FLOWSTONE with each other side, and those with each other where their programs differ from it."""
    ours = chosen[0]
    for one, other in itertools.combinations(chosen, 2):
        if one is ours or ours.program not in (one.program, other.program):
            yield one.name, other.name

"""The command `run floor`: what a small write costs Flowstone, beside a server that does only the unavoidable work."""

import dataclasses
from collections.abc import Callable, Iterator

from harness import Context, Skipped

from . import bare, command, flowstone, sides, zones
from .fleet import Figures, Metered
from .servers import Server
from .sides import BARE, EARLIER, OURS, Side
from .table import Row, Wanted, at_least, at_most
from .turns import Turns, say
from .usage import usage_of_next

Measure = Callable[[Context], Figures]

PROCESSOR, RATE = Metered.PROCESSOR, Metered.RATE
REST_SHARE, REST_SWITCHES = "at rest, % of a core", "at rest, switches per second"
# Seconds of load before the first turn. Flowstone's journal creates its files, and the producers connect.
WARM_UP_SECONDS, BARE_WARM_UP_SECONDS = 2, 0.4
# The counted time at rest, which begins when the load has ended.
REST_SECONDS = 3


@dataclasses.dataclass(frozen=True)
class SetUp:
    """`rate` is in records per second; without it, 16 writers wait for each answer. `goals` are ratios to bare."""

    text: str
    size: int
    on_volume: bool
    goals: dict[str, Wanted]
    rate: int = 0
    in_zones: bool = False


SET_UPS = {
    "one": SetUp("16 waiting writers, one replica", 1, False, {PROCESSOR: at_most(1.6)}),
    "three": SetUp("16 waiting writers, three replicas", 3, False, {PROCESSOR: at_most(1.9)}),
    "one-volume": SetUp("16 waiting writers, one replica, volume", 1, True, {RATE: at_least(0.85)}),
    "three-volume": SetUp("16 waiting writers, three replicas, volume", 3, True, {RATE: at_least(0.7)}),
    "production": SetUp("production, 200 per second", 3, True, {PROCESSOR: at_most(1.35)}, rate=200, in_zones=True),
}
# The bare server does nothing at rest, so this goal is a ratio to release 0.4.0.
REST_GOAL = at_most(0.5)


def main(arguments: list[str]) -> int:
    parts = {name: set_up.text for name, set_up in SET_UPS.items()}
    parts["production"] += "; then the idle brokers with their waiting group"
    parser = command.parser("floor", "Measures small writes beside a server with only the unavoidable work.", parts)
    sides.add_options(parser)
    parser.add_argument("--turns", type=command.positive(int), default=3, help="of each side (default: 3)")
    parser.add_argument("--seconds", type=command.positive(float), default=2.5, help="of each turn (default: 2.5)")
    parser.add_argument("--no-bare", action="store_true", help="compare only the sides of Flowstone")
    options = command.parse(parser, arguments, parts)
    chosen = sides.chosen(parser, options)
    has_bare = not options.no_bare and _can_build_bare()
    with command.turns_in(options.dir, options.turns) as turns:
        return command.print_table(options.parts, lambda name: _compare(turns, name, chosen, has_bare, options.seconds))


def _can_build_bare() -> bool:
    try:
        bare.program()
    except Skipped as reason:
        say(f"SKIPPED {BARE}: {reason}")
        return False
    return True


def _compare(turns: Turns, name: str, chosen: list[Side], has_bare: bool, seconds: float) -> Iterator[Row]:
    set_up = SET_UPS[name]
    with turns.context() as context:
        measures = {side.name: _flowstone(side.within(context), side, set_up, seconds) for side in chosen}
        if has_bare:
            measures[BARE] = lambda context: _bare(context, set_up, seconds)
        taken = turns.take(has_warm_up=False, **measures)
    floor, ours = taken.pop(BARE, None), taken[OURS]
    for figure in ours:
        what = f"{set_up.text}: {figure}"
        if floor and figure in floor:
            wanted = set_up.goals.get(figure)
            yield Row(name if wanted else "", what, ours[figure], BARE, floor[figure], wanted)
        elif len(taken) == 1:
            yield Row("", what, ours[figure])
        for other, theirs in list(taken.items())[1:]:
            wanted = REST_GOAL if (figure, other) == (REST_SHARE, EARLIER) else None
            yield Row(name if wanted else "", what, ours[figure], other, theirs[figure], wanted)
            if floor and figure in set_up.goals:
                yield Row("", f"the same, {other} in Flowstone's place", theirs[figure], BARE, floor[figure])


def _flowstone(context: Context, side: Side, set_up: SetUp, seconds: float) -> Measure:
    """Starts brokers and clients for all turns, and returns the measurement of one."""
    if set_up.in_zones:
        server = zones.start_flowstone(context, side)
    else:
        with flowstone.disk(set_up.on_volume):
            server = Server.of(context.cluster(set_up.size))
    load = Metered(context, server, set_up.rate)
    load.warm_up(WARM_UP_SECONDS)

    def measure(_context: Context) -> Figures:
        figures = load.measure(seconds)
        if set_up.rate:
            at_rest = usage_of_next(REST_SECONDS, server.pids)
            figures |= {REST_SHARE: 100 * at_rest.cores, REST_SWITCHES: at_rest.switches_per_second}
        return figures

    return measure


def _bare(context: Context, set_up: SetUp, seconds: float) -> Figures:
    """Each turn has a new server, because it never flushes its segments."""
    load = Metered(context, bare.start(context, set_up.size, set_up.on_volume, set_up.in_zones), set_up.rate)
    if set_up.rate:
        load.warm_up(BARE_WARM_UP_SECONDS)
    return load.measure(seconds)

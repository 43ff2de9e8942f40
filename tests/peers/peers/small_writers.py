"""The comparisons and goals for many small writers. tests/peers/README.md explains them.

Each function takes `Turns` and a `Plan`, and yields rows of the table.
"""

import functools
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from harness import Context, Skipped
from security.cost import Bench

from . import flowstone
from .fleet import LEAD_IN_SECONDS, Figures, Fleet, Load
from .servers import NAMES, Server, Servers
from .table import Row, at_least, at_most
from .turns import CLOSE_CALL_FACTOR, Turns, say

# The figures of one server: for each name, one value per turn.
Series = dict[str, list[float]]

LATENCIES = ("acknowledged p50", "acknowledged p99", "read p50", "read p99")
# Two runs of one program differ by this share.
NOISE = 0.1
ROUND_TRIPS = 2000
BATCHES_MEGABYTES = 400
# Kafka's first warm-up is this many times as long as the others, because its JVM compiles.
JVM_WARM_UP_FACTOR = 2


@dataclass
class Plan:
    """`warm_up` is the seconds of load before a server's first turn. `seconds` is the counted time of each turn."""

    servers: Servers
    warm_up: float
    seconds: float


def volume(turns: Turns, plan: Plan) -> Iterator[Row]:
    """100x10@5000 and 1000x50@5000 on the volume, beside Kafka."""
    with turns.context() as for_kafka:
        kafka = _start(for_kafka, plan, ["kafka"], on_volume=True)
        for load, factor in ((Load(100, 10, 5000), JVM_WARM_UP_FACTOR), (Load(1000, 50, 5000), 1)):
            with turns.context() as context:
                fleets = _warm_fleets(context, kafka, load, factor * plan.warm_up)
                broker = _start(context, plan, ["flowstone"], on_volume=True)
                fleets |= _warm_fleets(context, broker, load, plan.warm_up)
                ours, theirs = _take(turns, plan, fleets, "flowstone", "kafka")
            for name in LATENCIES:
                yield Row("10", f"{load}, volume: {name}, ms", ours[name], "Kafka", theirs[name], at_most(1))
            yield Row("11", "the same, disk requests/s", ours["disk requests/s"], wanted=at_most(3000))
            yield Row("11", "the same, disk bytes per byte", ours["disk bytes per byte"], wanted=at_most(4))
            yield _journal_row(ours)


def volume_peak(turns: Turns, plan: Plan) -> Iterator[Row]:
    """1000x50@20000 on the volume, beside the earlier program without it."""
    load = Load(1000, 50, 20_000)
    with turns.context() as context:
        servers = _start(context, plan, ["flowstone"], on_volume=True) | _start(context, plan, ["earlier"])
        ours, theirs = _take(turns, plan, _warm_fleets(context, servers, load, plan.warm_up), "flowstone", "earlier")
    yield Row("12", f"{load}, volume: records read per record due", ours["kept up"], wanted=at_least(0.98))
    yield Row("12", "the same, read p99, ms", ours["read p99"], "earlier, no volume", theirs["read p99"], at_most(0.1))
    yield _journal_row(ours)


def processor_time(turns: Turns, plan: Plan) -> Iterator[Row]:
    """Processor time per record at 100x10@2000 on one broker and on three, beside the earlier program."""
    load, name = Load(100, 10, 2000), "us per record"
    for size, brokers, bound in ((1, "one broker", 0.5), (3, "three brokers", 0.6)):
        ours, theirs = take_load(turns, plan, load, "flowstone", "earlier", size=size)
        yield Row("13", f"{load}, {brokers}: processor, {name}", ours[name], "earlier", theirs[name], at_most(bound))


def volume_three(turns: Turns, plan: Plan) -> Iterator[Row]:
    """1000x50@2000 on three brokers with a volume each, beside `relaxed`."""
    load = Load(1000, 50, 2000)
    ours, theirs = take_load(turns, plan, load, "flowstone", "relaxed", size=3, on_volume=True)
    for name in ("acknowledged p50", "read p50"):
        what = f"{load}, three brokers, volume: {name}, ms"
        yield Row("14", what, ours[name], NAMES["relaxed"], theirs[name], at_most(1.5))
    yield _journal_row(ours)


def wide_commit(turns: Turns, plan: Plan) -> Iterator[Row]:
    """A transaction over 100 partitions on the volume, beside the earlier program."""
    with turns.context() as context:
        servers = _start(context, plan, ["flowstone", "earlier"], on_volume=True)
        fleets = _warm_fleets(context, servers, Load(100, 10, 5000), plan.warm_up, consumers=0)
        ours, theirs = _take(turns, plan, fleets, "flowstone", "earlier", measure=Fleet.transactions)
    what = "a transaction over 100 partitions, volume: p50, ms"
    yield Row("15", what, ours["p50"], "earlier", theirs["p50"], at_most(0.333))


def tls(turns: Turns, plan: Plan) -> Iterator[Row]:
    """Reading and writing over TLS beside plain, as the check `security/cost` measures it."""
    with turns.context() as context:
        bench = Bench(context)
        ours, plain = turns.take(
            has_warm_up=False,
            tls=lambda _context: bench.measure("enforced with TLS"),
            plain=lambda _context: bench.measure("enforced"),
        ).values()
    for name, share in (("out, 1000 bytes, MB/s", 0.6), ("in, 1000 bytes, MB/s", 0.75)):
        yield Row("tls", f"TLS: {name}", ours[name], "plain", plain[name], at_least(share))


def no_slower(turns: Turns, plan: Plan) -> Iterator[Row]:
    """Large batches and one by one with `flowstone bench`, beside the earlier program."""
    # First and in turns of its own, because flushes can be slow for a while after large files are removed.
    yield from one_by_one(turns, plan, ROUND_TRIPS)
    yield from large_batches(turns, plan, min(turns.megabytes, BATCHES_MEGABYTES))


def one_by_one(turns: Turns, plan: Plan, records: int) -> Iterator[Row]:
    def measure(name: str, context: Context) -> Figures:
        options = ["--size", 1000, "--records", records, "--in-flight", 1]
        return {"p50": 1000 * flowstone.bench(plan.servers.cluster(context, name, 1), "produce", *options)["p50"]}

    ours, theirs = turns.take(is_close_call=True, **_each(measure, "flowstone", "earlier")).values()
    yield Row("17", "one by one, p50, us", ours["p50"], "earlier", theirs["p50"], at_most(1 + NOISE))


def large_batches(turns: Turns, plan: Plan, megabytes: int) -> Iterator[Row]:
    def measure(name: str, context: Context) -> Figures:
        cluster = plan.servers.cluster(context, name, 1)
        written, read = (flowstone.bench(cluster, what, *flowstone.load(megabytes)) for what in ("produce", "consume"))
        return {"in": written["MB/s"], "out": read["MB/s"]}

    ours, theirs = turns.take(is_close_call=True, **_each(measure, "flowstone", "earlier")).values()
    for way in ("in", "out"):
        yield Row("17", f"large batches: {way}, MB/s", ours[way], "earlier", theirs[way], at_least(1 - NOISE))


def restart(turns: Turns, plan: Plan) -> Iterator[Row]:
    """The start after `kill -9` under 1000x50@5000, beside the earlier program."""
    load = Load(1000, 50, 5000)

    def measure(name: str, context: Context) -> Figures:
        # A start empties the journal, so each turn fills a new one.
        return Fleet(context, plan.servers.start(context, name), load).kill_and_start(LEAD_IN_SECONDS + plan.warm_up)

    ours, theirs = turns.take(has_warm_up=False, **_each(measure, "flowstone", "earlier")).values()
    what = f"{load}: start after `kill -9`, until all partitions serve, ms"
    yield Row("18", what, ours["ms"], "earlier", theirs["ms"], at_most(3))
    yield _journal_row(ours)


def one_load(turns: Turns, plan: Plan, load: Load, size: int, on_volume: bool) -> Iterator[Row]:
    """All figures of one load, without goals, beside each of the other chosen servers."""
    others = [name for name in plan.servers.chosen if name != "flowstone"]
    ours, *rest = take_load(turns, plan, load, "flowstone", *others, size=size, on_volume=on_volume)
    for name in dict.fromkeys(name for series in (ours, *rest) for name in series):
        what = f"{load}: {name}{', ms' if name in LATENCIES else ''}"
        if not others:
            yield Row("", what, ours[name])
        for other, theirs in zip(others, rest):
            yield Row("", what, ours[name], NAMES[other], theirs[name] if all(theirs[name]) else [])


def take_load(turns: Turns, plan: Plan, load: Load, *names: str, size: int, on_volume: bool = False) -> list[Series]:
    """Runs a load on new servers, and returns the figures of each of `names`."""
    with turns.context() as context:
        servers = _start(context, plan, list(names), size, on_volume)
        return _take(turns, plan, _warm_fleets(context, servers, load, plan.warm_up), *names)


def _start(context: Context, plan: Plan, names: list[str], size: int = 1, on_volume: bool = False) -> dict[str, Server]:
    """Starts servers for all turns, and leaves out those that are skipped."""
    servers = {}
    for name in names:
        try:
            servers[name] = plan.servers.start(context, name, size, on_volume)
            say(f"{name} runs as process {', '.join(servers[name].pids)}")
        except Skipped as reason:
            say(f"SKIPPED {name}: {reason}")
    return servers


def _warm_fleets(
    context: Context, servers: dict[str, Server], load: Load, seconds: float, consumers: int = 2
) -> dict[str, Fleet]:
    fleets = {}
    for name, server in servers.items():
        fleets[name] = Fleet(context, server, load, consumers)
        fleets[name].warm_up(seconds)
    return fleets


def _take(
    turns: Turns,
    plan: Plan,
    fleets: dict[str, Fleet],
    *names: str,
    measure: Callable[[Fleet, float], Figures] = Fleet.measure,
) -> list[Series]:
    """Returns the figures of each of `names`. A server without a fleet has none."""

    def turn(name: str, _context: Context) -> Figures:
        return measure(fleets[name], plan.seconds) if name in fleets else {}

    return list(turns.take(has_warm_up=False, **_each(turn, *names)).values())


def _each(measure: Callable[[str, Context], Figures], *names: str) -> dict[str, Callable[[Context], Figures]]:
    return {name: functools.partial(measure, name) for name in names}


def _journal_row(ours: Series) -> Row:
    """Shows whether the journal's space was reused: it then no longer grows from turn to turn."""
    return Row("", "the same, size of the journal, MB", ours["journal MB"])


@dataclass
class Comparison:
    """A comparison with its default times, and what else it takes. All times are in seconds.

    `warm_ups` and `runs` count the warm-ups before the turns and the timed runs in each turn, of all servers together.
    `besides` is the further time, once and in each turn.
    """

    compare: Callable[[Turns, Plan], Iterator[Row]]
    warm_up: float = 0
    seconds: float = 0
    warm_ups: int = 0
    runs: int = 0
    besides: tuple[float, float] = (0, 0)
    warm_ups_per_turn: int = 0

    def plan(self, servers: Servers, warm_up: float | None, seconds: float | None) -> Plan:
        return Plan(servers, self.warm_up if warm_up is None else warm_up, seconds or self.seconds)

    def estimate(self, plan: Plan, turns: int) -> float:
        """Returns the seconds that it takes on two cores, with all servers."""
        once, per_turn = self.besides
        per_turn += self.runs * (LEAD_IN_SECONDS + plan.seconds) + self.warm_ups_per_turn * plan.warm_up
        return once + self.warm_ups * plan.warm_up + turns * per_turn


_IN_ORDER = (
    Comparison(no_slower, besides=(10, 10 * CLOSE_CALL_FACTOR)),
    Comparison(tls, besides=(6, 13)),
    Comparison(volume, warm_up=30, seconds=15, warm_ups=3 + JVM_WARM_UP_FACTOR, runs=4, besides=(40, 4)),
    Comparison(volume_peak, warm_up=8, seconds=8, warm_ups=2, runs=2, besides=(15, 8)),
    Comparison(processor_time, warm_up=15, seconds=5, warm_ups=4, runs=4, besides=(12, 1)),
    Comparison(volume_three, warm_up=15, seconds=8, warm_ups=2, runs=2, besides=(20, 2)),
    Comparison(wide_commit, warm_up=8, seconds=3, warm_ups=2, runs=2, besides=(3, 1)),
    Comparison(restart, warm_up=30, warm_ups_per_turn=2, besides=(0, 14)),
)
ALL = {comparison.compare.__name__.replace("_", "-"): comparison for comparison in _IN_ORDER}

"""Compares the brokers' processor time for each record in the set-up of `zones`.

Three JVMs starve on a small machine, so their highest rate would say little. The rates are fixed, and each server must
keep up.
"""

import contextlib
import dataclasses
import os
from collections.abc import Callable, Iterator
from pathlib import Path

from harness import Context, Skipped
from harness.paths import FLOWSTONE

from . import zones
from .cores import ticks
from .fleet import Figures, Fleet, Load
from .flowstone import resident_kib
from .servers import NAMES, Server, Servers, suspend, while_resumed
from .sides import EARLIER, OURS, Side
from .table import Row, Wanted, at_most
from .turns import Turns, say

PROCESSOR = "us per record"
SHOWN = (PROCESSOR, "acknowledged p50", "acknowledged p99", "read p50", "MiB")
# Share of the rate that the group must read in each turn. A batch may arrive just after the counted time.
KEPT_UP = Wanted(0.95, is_minimum=True, always=True)
# Median latency beyond the linger from which a server counts as overloaded. It may still keep up, but its queues then
# gather single records into batches, which cost less.
OVERLOADED_FROM_MS = 50
# Three JVMs compile on the same cores, so they get this many times the warm-up.
KAFKA_WARM_UP_FACTOR = 6


@dataclasses.dataclass(frozen=True)
class Shape:
    name: str
    load: Load
    linger_ms: int
    # Share of the warm-up. The second shape finds most code compiled, and would fill the disk.
    warm_up_share: float


SINGLE = Shape("single records", Load(24, 16, 200), 0, 1)
BATCHES = Shape("large batches", Load(6, 1, 20_000), 100, 0.2)


def compare(turns: Turns, servers: Servers, warm_up: float, seconds: float, scale: float) -> Iterator[Row]:
    with turns.context() as context:
        started = dict(_start(context, servers))
        for usual in (SINGLE, BATCHES):
            load = dataclasses.replace(usual.load, rate=round(scale * usual.load.rate))
            shape = dataclasses.replace(usual, load=load)
            with turns.context() as clients:
                sides = {name: side(clients, name, it, shape, warm_up, seconds) for name, it in started.items()}
                taken = turns.take(has_warm_up=False, **sides)
            what = f"production, {shape.name}, {load}"
            for name, figures in taken.items():
                yield Row("", f"{what}: share of the rate, {NAMES[name]}", figures["kept up"], wanted=KEPT_UP)
                in_time = at_most(shape.linger_ms + OVERLOADED_FROM_MS)
                yield Row("", "the same, not overloaded: p50, ms", figures["acknowledged p50"], wanted=in_time)
            ours = taken.pop("flowstone")
            for figure in SHOWN:
                if not taken:
                    yield Row("", f"{what}: {figure}", ours[figure])
                for name, theirs in taken.items():
                    is_goal = (name, figure) == ("kafka", PROCESSOR)
                    goal, wanted = ("production", at_most(0.333)) if is_goal else ("", None)
                    yield Row(goal, f"{what}: {figure}", ours[figure], NAMES[name], theirs[figure], wanted)


def _start(context: Context, servers: Servers) -> Iterator[tuple[str, Server]]:
    if "kafka" in servers.chosen:
        try:
            yield "kafka", zones.start_kafka(context)
        except Skipped as reason:
            say(f"SKIPPED kafka: {reason}")
    yield "flowstone", zones.start_flowstone(context, Side(OURS, FLOWSTONE, servers.settings))
    if "earlier" in servers.chosen and servers.earlier:
        yield "earlier", zones.start_flowstone(context, Side(EARLIER, servers.earlier))


def side(
    context: Context, name: str, server: Server, shape: Shape, warm_up: float, seconds: float
) -> Callable[[Context], Figures]:
    """Starts and warms up a load, and returns the measurement of one turn. Kafka is suspended between its turns."""
    is_kafka = name == "kafka"
    server = dataclasses.replace(server, client_options=[*server.client_options, "-linger", f"{shape.linger_ms}ms"])
    with while_resumed(server.pids if is_kafka else []):
        fleet = _FleetWithoutCompilers(context, server, shape.load)
        fleet.warm_up(warm_up * shape.warm_up_share * (KAFKA_WARM_UP_FACTOR if is_kafka else 1))
        suspended = [*server.pids, fleet.pid] if is_kafka else []
        suspend(suspended)

    def measure(_context: Context) -> Figures:
        with while_resumed(suspended):
            figures = fleet.measure(seconds) | {"MiB": sum(map(resident_kib, server.pids)) / 1024}
        return {figure: figures[figure] for figure in (*SHOWN, "kept up")}

    return measure


class _FleetWithoutCompilers(Fleet):
    """Leaves out the time of a JVM's compilers, which are idle in a broker that has run for hours."""

    def _processor_seconds(self) -> float:
        compilers = []
        for pid in self._server.pids:
            for thread in Path(f"/proc/{pid}/task").iterdir():
                # Other threads may end meanwhile.
                with contextlib.suppress(OSError):
                    if "CompilerThre" in (thread / "comm").read_text():
                        compilers.append(f"{pid}/task/{thread.name}")
        return super()._processor_seconds() - sum(ticks(compilers)) / os.sysconf("SC_CLK_TCK")

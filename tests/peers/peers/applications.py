"""Measures the everyday loads of `tests/peers/fleet` on Flowstone, the earlier program and Kafka."""

import collections
import contextlib
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from harness import Context, Skipped

from . import flowstone
from .fleet import Application, Figures
from .servers import NAMES, Server, Servers, suspend, while_resumed
from .small_writers import JVM_WARM_UP_FACTOR, NOISE, Series
from .table import Row, Wanted, at_least, at_most
from .turns import Turns, say

PER_SECOND, PROCESSOR = "per second", "processor, us each"
# Seconds of load before the first turn of a broker that has no code to compile.
WARM_UP_SECONDS = 2
# The default of both systems. The brokers of other checks have fewer.
INTERNAL_PARTITIONS = 50
FLOWSTONE_SETTINGS = {"cluster.internal_partitions": INTERNAL_PARTITIONS}
KAFKA_SETTINGS = {
    "offsets.topic.num.partitions": INTERNAL_PARTITIONS,
    "transaction.state.log.num.partitions": INTERNAL_PARTITIONS,
    # Otherwise its controller would take the broker for dead after each suspension.
    "broker.session.timeout.ms": 3_600_000,
}
# The server and the topic's setting with which each system gives the other's promise.
OTHER_PROMISES = {"relaxed": ("flowstone", flowstone.RELAXED[1]), "kafka-flushed": ("kafka", "flush.messages=1")}
# Flushes by which a record of the crowd may be later than with Kafka.
CROWD_FLUSHES = 1.3


@dataclass
class Applications:
    """Each public method measures one load, and yields its rows.

    Each load has new brokers of Flowstone. All loads share one Kafka, which lives in the context `shared`, and is
    suspended while it is not measured. `warm_up` is the seconds of each load before Kafka's first turn.
    """

    turns: Turns
    servers: Servers
    shared: Context
    on_volume: bool
    warm_up: float
    seconds: float
    _kafka: Server | None = None

    def beside_kafka(self, load: str, factor: float) -> Iterator[Row]:
        """For a load whose goal is `factor` times Kafka's rate."""
        ours, kafka = self._compare(load, "flowstone", "kafka")
        yield from self._rows(load, ours, "kafka", kafka, {PER_SECOND: at_least(factor)})

    def beside_earlier(self, load: str, figure: str) -> Iterator[Row]:
        """For a load whose `figure` must be no worse than that of the earlier program."""
        ours, earlier, kafka = self._compare(load, "flowstone", "earlier", "kafka")
        wanted = at_least(1 - NOISE) if figure == PER_SECOND else at_most(1 + NOISE)
        yield from self._rows(load, ours, "earlier", earlier, {figure: wanted})
        if kafka:
            yield from self._rows(load, ours, "kafka", kafka, {})

    def equal_promises(self) -> Iterator[Row]:
        relaxed, kafka, ours, flushed = self._compare("requests", "relaxed", "kafka", "flowstone", "kafka-flushed")
        for promise, one, other in (("neither flushes", relaxed, kafka), ("both flush", ours, flushed)):
            what = f"{self._label('requests')}, {promise}: {PER_SECOND}"
            yield Row("equal-promises", what, one[PER_SECOND], "Kafka", other[PER_SECOND], at_least(1))
        yield Row("", "the same, only Flowstone flushes", ours[PER_SECOND], "Kafka", kafka[PER_SECOND])

    def crowd(self) -> Iterator[Row]:
        ours, kafka, flush = self._compare("crowd", "flowstone", "kafka", flush=self._flush)
        allowed = [theirs + CROWD_FLUSHES * ms for theirs, ms in zip(kafka["p50"], flush["ms"])]
        other = f"Kafka plus {CROWD_FLUSHES} flushes"
        yield Row("crowd", f"{self._label('crowd')}: p50, ms", ours["p50"], other, allowed, at_most(1))
        yield Row("", "one flush without a broker, ms", flush["ms"])
        yield from self._rows("crowd", ours, "kafka", kafka, {})
        yield Row("", "the same, resident MiB", ours["MiB"], "Kafka", kafka["MiB"])

    def three_brokers(self) -> Iterator[Row]:
        with self.turns.context() as context:
            on_three, on_one = (self._side(context, "requests", "flowstone", size) for size in (3, 1))
            three, one = self.turns.take(has_warm_up=False, three=on_three, one=on_one).values()
        what = f"`requests`, three brokers: {PROCESSOR}"
        yield Row("three-brokers", what, three[PROCESSOR], "one broker", one[PROCESSOR], at_most(3))
        yield Row("", f"the same, {PER_SECOND}", three[PER_SECOND], "one broker", one[PER_SECOND])

    def _compare(self, load: str, *names: str, **further: Callable[[Context], Figures]) -> list[Series]:
        """Returns the figures of each of `names`, and then those of `further`. A skipped server has none."""
        with self.turns.context() as context:
            sides = {}
            for name in names:
                try:
                    sides[name] = self._side(context, load, name, on_volume=self.on_volume)
                except Skipped as reason:
                    say(f"SKIPPED {name}: {reason}")
            taken = self.turns.take(has_warm_up=False, **sides, **further)
        return [taken.get(name, collections.defaultdict(list)) for name in (*names, *further)]

    def _side(
        self, context: Context, load: str, name: str, size: int = 1, on_volume: bool = False
    ) -> Callable[[Context], Figures]:
        """Starts a load on a server, and warms both up. Returns the measurement of one turn."""
        name, topic_setting = OTHER_PROMISES.get(name, (name, ""))
        if name == "kafka":
            return self._kafka_side(context, load, topic_setting)
        server = self.servers.start(context, name, size, on_volume, FLOWSTONE_SETTINGS)
        application = Application(context, replace(server, topic_setting=topic_setting), load)
        application.warm_up(WARM_UP_SECONDS)
        return lambda _context: application.measure(self.seconds)

    def _kafka_side(self, context: Context, load: str, topic_setting: str) -> Callable[[Context], Figures]:
        """Suspends Kafka between its turns, because an idle JVM goes on compiling. Its clients wait with it."""
        warm_up = self.warm_up
        if not self._kafka:
            self._kafka = self.servers.start(self.shared, "kafka", 1, self.on_volume, KAFKA_SETTINGS)
            warm_up *= JVM_WARM_UP_FACTOR
        with while_resumed(self._kafka.pids):
            application = Application(context, replace(self._kafka, topic_setting=topic_setting), load)
            application.warm_up(warm_up)
            suspend([application.pid])
        pids = [*self._kafka.pids, application.pid]

        def measure(_context: Context) -> Figures:
            with while_resumed(pids):
                return application.measure(self.seconds)

        return measure

    def _flush(self, context: Context) -> Figures:
        command = [sys.executable, "-I", Path(__file__).with_name("flush_time.py"), context.path("flushed")]
        with flowstone.volume() if self.on_volume else contextlib.nullcontext():
            return {"ms": float(context.run(command))}

    def _rows(self, load: str, ours: Series, other: str, theirs: Series, goals: dict[str, Wanted]) -> Iterator[Row]:
        for name, unit in ((PER_SECOND, ""), ("p50", ", ms"), ("p99", ", ms"), (PROCESSOR, "")):
            goal, what = load if name in goals else "", f"{self._label(load)}: {name}{unit}"
            yield Row(goal, what, ours[name], NAMES[other], theirs[name], goals.get(name))

    def _label(self, load: str) -> str:
        return f"`{load}`{', volume' if self.on_volume else ''}"

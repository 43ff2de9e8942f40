"""The parts of the measurement, and the lines that they print."""

import os
import time
from collections.abc import Callable
from functools import cached_property

from harness import Context, Failed, Skipped, expect
from harness.cluster import Cluster

from . import latency, reading, shapes
from .debezium import Debezium
from .meter import ratio
from .postgres import Server
from .reading import Source
from .shapes import Shape
from .writing import Writing

# No vacuum and no checkpoint runs during a measurement. Commits are flushed as by default.
SERVER_SETTINGS = {"autovacuum": "off", "checkpoint_timeout": "1d", "max_wal_size": "32GB", "shared_buffers": "1GB"}
LATENCY_SECONDS = 15


class Speed:
    def __init__(self, context: Context, scale: float, with_debezium: bool) -> None:
        self._context, self._scale, self._with_debezium = context, scale, with_debezium
        self.server = Server(context, "postgres", SERVER_SETTINGS | reading.SERVER_SETTINGS)
        self._cluster: Cluster = context.cluster(size=1)

    def read(self, part: str, shape_of: Callable[[float], Shape]) -> None:
        debezium = self._debezium
        floor_slot, pipe_slot, connector_slot = slots = [f"{part}_{it}" for it in ("floor", "pipe", "debezium")]
        source = self._source(part, shape_of(self._scale), slots)
        end = source.shape.make_backlog(source.database)
        _show(part, "backlog", f"{source.shape.changes} changes: {source.shape.about}")
        floor = source.into_file(floor_slot, end)
        _show(part, "pg_recvlogical", floor)
        pipe = source.into_topics(pipe_slot, source.pipe(pipe_slot))
        _show(part, "pipe", pipe)
        _show(part, "goal", ratio("pg_recvlogical's rate", pipe.rate / floor.rate, least=0.8))
        if debezium:
            peer = source.into_topics(connector_slot, source.connector(debezium, connector_slot))
            _show(part, "Debezium", peer)
            _show(part, "goal", ratio("Debezium's rate", pipe.rate / peer.rate, least=4))
            _show(part, "goal", ratio("its processor time", pipe.processor_seconds / peer.processor_seconds, most=0.2))
            _show(part, "goal", ratio("its memory", pipe.peak_mib / peer.peak_mib, most=0.1))
        source.database.drop()

    def write(self, part: str, shape_of: Callable[[float], Shape]) -> None:
        writing = Writing(self._context, self._cluster, self.server, part.replace("-", "_"), shape_of(self._scale))
        seconds = writing.by_copy()
        _show(part, "COPY, upsert", f"{writing.rows} rows in {seconds:.2f} s, {writing.rows / seconds:.0f} a second")
        pipe = writing.by_pipe()
        _show(part, "pipe", pipe)
        _show(part, "goal", ratio("that rate", seconds / pipe.seconds, least=0.8))

    def latency(self, part: str) -> None:
        debezium, seconds = self._debezium, max(1, LATENCY_SECONDS * self._scale)
        source = self._source(part, latency.SHAPE, [])
        source.database.query(latency.SEQUENCE)
        pipe = latency.measure(source, "latency_pipe", source.pipe("latency_pipe"), seconds)
        _show(part, "pipe", pipe)
        # By default, Debezium waits half a second for more changes.
        for slot, name, more in [("default", "Debezium", {}), ("tuned", "Debezium, 5 ms", {"poll.interval.ms": "5"})]:
            if debezium:
                connector = source.connector(debezium, f"latency_{slot}", more)
                peer = latency.measure(source, f"latency_{slot}", connector, seconds)
                _show(part, name, peer)
                _show(part, "goal", ratio("that p99", pipe.percentile(99) / peer.percentile(99), most=1))
        source.database.drop()

    def large(self, part: str) -> None:
        source = self._source(part, shapes.large(self._scale), [part])
        source.shape.make_backlog(source.database)
        _show(part, "backlog", f"{source.shape.changes} changes: {source.shape.about}")
        _show(part, "pipe", source.into_topics(part, source.pipe(part)))
        source.database.drop()

    @cached_property
    def _debezium(self) -> Debezium | None:
        """Starts the worker, and warms it up with a backlog of its own."""
        if not self._with_debezium:
            return None
        try:
            debezium = Debezium(self._context, self._cluster)
        except Skipped as reason:
            print(f"SKIPPED: Debezium: {reason}", flush=True)
            return None
        source = self._source("warm", shapes.pgbench(self._scale), ["warm"])
        source.shape.make_backlog(source.database)
        _show("warm-up", "Debezium", source.into_topics("warm", source.connector(debezium, "warm")))
        source.database.drop()
        return debezium

    def _source(self, name: str, shape: Shape, slots: list[str]) -> Source:
        database = self.server.create(name)
        shape.create(database, slots)
        return Source(self._context, self._cluster, database, shape)


# The longest come last.
PARTS: dict[str, Callable[[Speed, str], None]] = {
    "pgbench": lambda speed, part: speed.read(part, shapes.pgbench),
    "write": lambda speed, part: speed.write(part, shapes.pgbench),
    "latency": Speed.latency,
    "wide": lambda speed, part: speed.read(part, shapes.wide),
    "write-wide": lambda speed, part: speed.write(part, shapes.wide),
    "tables": lambda speed, part: speed.read(part, shapes.many_tables),
    "write-tables": lambda speed, part: speed.write(part, shapes.many_tables),
    "large": Speed.large,
    "tenfold": lambda speed, part: speed.read(part, shapes.tenfold),
    "write-tenfold": lambda speed, part: speed.write(part, shapes.tenfold),
}


def run(context: Context, parts: list[str], scale: float, with_debezium: bool) -> None:
    """Fails if a count is wrong, and not if a goal is missed. The parts after a failed one still run."""
    speed, failed = Speed(context, scale, with_debezium), []
    version = context.run([speed.server.programs / "postgres", "--version"]).strip()
    print(f"{version}; {os.process_cpu_count()} cores; load {os.getloadavg()[0]:.1f}; scale {scale:g}", flush=True)
    for part in dict.fromkeys(parts):
        began = time.monotonic()
        try:
            PARTS[part](speed, part)
            _show(part, "done", f"after {time.monotonic() - began:.0f} s")
        except Failed as failure:
            _show(part, "FAILED", failure)
            failed.append(part)
    expect(not failed, ", ".join(failed))


def _show(part: str, subject: str, text: object) -> None:
    print(f"{part:14}{subject:16}{text}", flush=True)

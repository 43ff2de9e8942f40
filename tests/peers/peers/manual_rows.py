"""Flowstone's column of each row in docs/reference/performance.md, measured on any side.

A row's `prepare` gets a context whose clusters are those of the side. It starts what all turns share, and returns the
measurement of one turn.
"""

import dataclasses
import functools
import json
import shutil
import statistics
import time
from collections.abc import Callable
from pathlib import Path

from harness import Context, expect, wait_for
from harness.cluster import Broker
from harness.outcome import TIMEOUT
from security.support.secured import SecuredCluster

from . import flowstone, kafka, keys_sides, many_segments, moves, neighbours, production, queues_sides, zones
from .applications import FLOWSTONE_SETTINGS, PER_SECOND, PROCESSOR, WARM_UP_SECONDS
from .fleet import Application, Figures, Fleet, Load
from .flowstone import RELAXED
from .servers import Server
from .sides import Side
from .turns import finish_writing

Measure = Callable[[Context], Figures]

# The amounts of the commands in tests/peers/README.md.
MEGABYTES, ROUND_TRIPS, NEIGHBOUR_SCALE = 600, 5000, 0.5
KEYS, GETS, APPENDS, WRITERS = 300_000, 3000, 12_000, 64
BACKLOG, SINGLE_JOBS = 500_000, 8000
PARTITIONS, IDLE_TOPICS, SEGMENTS = 1000, 10, 40_000
# The records of the producer that meets a failover. It sends one at a time, for two seconds or more.
FAILOVER_RECORDS, FAILOVER_RATE = 1000, 500


@dataclasses.dataclass(frozen=True)
class Plan:
    side: Side
    seconds: float
    scale: float

    def scaled(self, amount: int) -> int:
        return max(1, round(self.scale * amount))


@dataclasses.dataclass(frozen=True)
class ManualRow:
    """The figures in `more` are better if higher, and those in `less` if lower. Those in `shown` are not judged."""

    text: str
    prepare: Callable[[Context, Plan], Measure]
    more: tuple[str, ...] = ()
    less: tuple[str, ...] = ()
    shown: tuple[str, ...] = ()
    has_warm_up: bool = False


def _each_turn(measure: Callable[[Context, Plan], Figures]) -> Callable[[Context, Plan], Measure]:
    """For a row that shares nothing between its turns."""
    return lambda _shared, plan: lambda context: measure(plan.side.within(context), plan)


def _bulk_work(plan: Plan, **shape: int) -> list[object]:
    return [*flowstone.load(plan.scaled(MEGABYTES), **shape), *plan.side.produce_options]


def _full_load(context: Context, plan: Plan) -> Figures:
    return dict(flowstone.write_and_read(context, *_bulk_work(plan, partitions=2, producers=2), *RELAXED))


def _flushed(context: Context, plan: Plan, size: int = 1, on_volume: bool = False) -> Figures:
    with flowstone.disk(on_volume):
        cluster = context.cluster(size)
    return dict(flowstone.bench(cluster, "produce", *_bulk_work(plan)))


def _flushed_three(context: Context, plan: Plan) -> Figures:
    return _flushed(context, dataclasses.replace(plan, scale=plan.scale / 3), size=3, on_volume=True)


def _one_by_one(context: Context, plan: Plan) -> Figures:
    return dict(flowstone.one_by_one(context, plan.scaled(ROUND_TRIPS)))


def _tls(context: Context, plan: Plan) -> Figures:
    def create(program: Path, settings: dict[str, object]) -> SecuredCluster:
        return SecuredCluster(context, 1, settings, program=program)

    cluster, figures = plan.side.start(create, {"tls.clients": "optional"}), {}
    with_tls = cluster.options
    for name, options in (("plain", cluster.login("ops")), ("TLS", with_tls)):
        cluster.options = options
        work = [*flowstone.load(plan.scaled(MEGABYTES), partitions=1, topic=name), *RELAXED]
        for way, bench in (("in", "produce"), ("out", "consume")):
            finish_writing()
            figures[f"{name} {way}, MB/s"] = flowstone.bench(cluster, bench, *work)["MB/s"]
    for way in ("in", "out"):
        figures[f"{way}, TLS to plain"] = figures[f"TLS {way}, MB/s"] / figures[f"plain {way}, MB/s"]
    return figures


def _keys(call: str, calls: int, clients: int, context: Context, plan: Plan) -> Measure:
    server = keys_sides.Flowstone(context, max(1000, plan.scaled(KEYS)))
    return lambda _context: server.call(call, max(200, plan.scaled(calls)), clients)


def _queue(workers: int, jobs: int, records: int, context: Context, plan: Plan) -> Measure:
    cluster, options = context.cluster(1), ["--workers", workers, "--jobs", jobs, "--records", plan.scaled(records)]
    return lambda turn: queues_sides.bench(turn, cluster, "queue", *options)


def _share_tool(context: Context, plan: Plan) -> Measure:
    consumers = queues_sides.ShareConsumers(context, context.cluster(1).bootstrap, plan.scaled(BACKLOG))
    return lambda _context: consumers.work()


def _kafka_tools(context: Context, plan: Plan) -> Figures:
    brokers = kafka.Brokers(context.cluster(1).bootstrap)
    return dict(brokers.write_and_read(context, plan.scaled(MEGABYTES)))


def _application(load: str, context: Context, plan: Plan, topic_setting: str = "") -> Measure:
    with flowstone.volume():
        server = Server.of(context.cluster(1, FLOWSTONE_SETTINGS), topic_setting)
    application = Application(context, server, load)
    application.warm_up(WARM_UP_SECONDS)
    return lambda _context: application.measure(plan.seconds)


def _small_writers(context: Context, plan: Plan) -> Measure:
    with flowstone.volume():
        server = Server.of(context.cluster(1))
    fleet = Fleet(context, server, Load(PARTITIONS, 50, 5000))
    fleet.warm_up(2 * plan.seconds)
    return lambda _context: fleet.measure(plan.seconds)


def _production_batches(context: Context, plan: Plan) -> Measure:
    server = zones.start_flowstone(context, plan.side)
    return production.side(context, plan.side.name, server, production.BATCHES, 2 * plan.seconds, plan.seconds)


def _cold_reader(context: Context, plan: Plan) -> Measure:
    turn = neighbours.beside_reader(context.cluster(1), plan.scale * NEIGHBOUR_SCALE)
    return lambda _context: _with_ratios(turn())


def _bulk_writer(context: Context, plan: Plan) -> Figures:
    return _with_ratios(neighbours.beside_writer(context, context.cluster(1), plan.scale * NEIGHBOUR_SCALE))


def _with_ratios(figures: Figures) -> Figures:
    ratios = {f"{name} to alone": figures[f"together {name}"] / figures[f"alone {name}"] for name in ("p50", "MB/s")}
    return figures | ratios


def _failover(context: Context, _plan: Plan) -> Figures:
    cluster = context.cluster(3)
    cluster.create_topic("load")
    work = ["--topic", "load", "--records", FAILOVER_RECORDS, "--rate", FAILOVER_RATE, "--in-flight", 1, "-o", "json"]

    def stored() -> int:
        return int(cluster.json("topic", "describe", "load")["partitions"][0]["high_watermark"] or 0)

    def longest_wait(disturb: Callable[[Broker], object]) -> float:
        leader, before = cluster.leader("load"), stored()
        producer = context.start(cluster.command("bench", "produce", *work))
        wait_for("the first records", lambda: stored() > before)
        disturb(leader)
        producer.expect_running()
        return float(json.loads(producer.finish())["latency_ms"]["max"])

    def hand_over(leader: Broker) -> None:
        cluster.cli("partition", "transfer-leader", "load", 0, "--to", leader.id % 3 + 1)

    return {"handed over, ms": longest_wait(hand_over), "killed, ms": longest_wait(Broker.kill)}


def _start(context: Context, plan: Plan) -> Measure:
    cluster = context.cluster(1)
    cluster.create_topic("load", PARTITIONS)
    [full], [empty] = cluster.brokers, context.cluster(1).brokers
    empty.kill()

    def measure(_context: Context) -> Figures:
        shutil.rmtree(empty.data)
        figures = _timed_start("empty", empty)
        empty.kill()
        # Batches of one record reach every partition.
        work = ["--topic", "load", "--records", plan.scaled(100 * PARTITIONS), "--size", 100, "--batch-bytes", 1]
        flowstone.bench(cluster, "produce", *work)
        full.kill()
        return figures | _timed_start("after `kill -9`", full)

    return measure


def _timed_start(name: str, broker: Broker) -> Figures:
    began = time.monotonic()
    broker.start()
    # The pauses of `wait_until_ready` are half as long as an empty start.
    while not broker.is_ready():
        broker.process.expect_running()
        expect(time.monotonic() < began + TIMEOUT, f"the broker is not ready after {TIMEOUT} s")
        time.sleep(0.002)
    ms = 1000 * (time.monotonic() - began)
    return {f"{name}, ms": ms, f"{name}, MiB": flowstone.resident_kib(broker.process.pid) / 1024}


def _segments(context: Context, plan: Plan) -> Measure:
    server = many_segments.killed(context, plan.scaled(SEGMENTS), many_segments.SMALL_SEGMENT_BYTES)
    return lambda turn: many_segments.start(turn, server)


def _idle_partitions(context: Context, plan: Plan) -> Figures:
    seconds, kib = flowstone.many_partitions(context, plan.scaled(IDLE_TOPICS), PARTITIONS, plan.seconds)
    return {"creating 1000, s": statistics.median(seconds), "KiB for each replica": statistics.median(kib)}


def _everyday(load: str, text: str, more: tuple[str, ...] = (), less: tuple[str, ...] = ()) -> ManualRow:
    return ManualRow(f"{text}, on the volume", functools.partial(_application, load), more, less, ("p99", PROCESSOR))


_RATE, _BULK = (PER_SECOND,), (("MB/s",), ("p50",), ("p99",))
_NEIGHBOUR = ((), ("together p50", "alone p50"), ("p50 to alone", "MB/s to alone", "together p99", "together MB/s"))

# In the order in which they run. Those that remove large or many files come last, because flushes are slow afterwards.
ROWS = {
    "one-by-one": ManualRow("one record at a time; us", _each_turn(_one_by_one), less=("p50",), shown=("p99",)),
    "get": ManualRow(
        "the newest event of a key; us", functools.partial(_keys, "get", GETS, 1), less=("p50",), has_warm_up=True
    ),
    "appends": ManualRow(
        "conditional appends", functools.partial(_keys, "append", APPENDS, WRITERS), ("k/s",), has_warm_up=True
    ),
    "single-jobs": ManualRow("16 workers with one job each", functools.partial(_queue, 16, 1, SINGLE_JOBS), ("k/s",)),
    "backlog": ManualRow("4 workers with 500 jobs each", functools.partial(_queue, 4, 500, BACKLOG), ("k/s",)),
    "requests": _everyday("requests", "16 writers that wait for each record", _RATE),
    "relaxed": ManualRow(
        "the same with a relaxed topic", functools.partial(_application, "requests", topic_setting=RELAXED[1]), _RATE
    ),
    "commits": _everyday("commits", "16 consumers that commit each offset", _RATE),
    "transactions": _everyday("transactions", "8 programs with transactions of three records", _RATE),
    "crowd": _everyday("crowd", "3000 clients; ms", less=("p50", "MiB")),
    "fan-out": _everyday("fan-out", "40 groups read the same records; ms", less=("p50",)),
    "monitor": _everyday("monitor", "metadata and end offsets of 1000 partitions", _RATE),
    "small-writers": ManualRow(
        "1000x50@5000, on the volume; ms",
        _small_writers,
        less=("acknowledged p50", "disk requests/s", "disk bytes per byte"),
        shown=("acknowledged p99",),
    ),
    "failover": ManualRow(
        "the longest wait of `bench produce` when its leader changes",
        _each_turn(_failover),
        less=("handed over, ms", "killed, ms"),
    ),
    "start": ManualRow(
        "a start until ready: empty, and with 1000 partitions",
        _start,
        less=("empty, ms", "empty, MiB", "after `kill -9`, ms", "after `kill -9`, MiB"),
    ),
    "production-batches": ManualRow(
        "large batches in the production set-up; ms",
        _production_batches,
        less=(production.PROCESSOR, "acknowledged p50", "MiB"),
        shown=("acknowledged p99", "kept up"),
    ),
    "share-tool": ManualRow("a backlog, with Kafka's share consumer tool", _share_tool, ("k/s",)),
    "moves": ManualRow(
        "a Kafka producer's p99 while replicas move; ms",
        _each_turn(lambda context, plan: moves.turn(context, plan.seconds)),
        less=("moving", "at rest"),
    ),
    "full-load": ManualRow(
        "two producers at full load, relaxed, then two consumers; ms",
        _each_turn(_full_load),
        ("MB/s", "read MB/s"),
        ("p50",),
        ("p99",),
    ),
    "flushed": ManualRow("one producer at full load, flushed; ms", _each_turn(_flushed), *_BULK),
    "flushed-three": ManualRow("the same with three replicas on volumes; ms", _each_turn(_flushed_three), *_BULK),
    "tls": ManualRow(
        "writing and reading in bulk with TLS",
        _each_turn(_tls),
        ("TLS in, MB/s", "TLS out, MB/s"),
        shown=("in, TLS to plain", "out, TLS to plain"),
    ),
    "kafka-tools": ManualRow("Kafka's tools in bulk", _each_turn(_kafka_tools), ("MB/s", "read MB/s")),
    "cold-reader": ManualRow("a quiet topic beside a reader of old records; ms", _cold_reader, *_NEIGHBOUR),
    "bulk-writer": ManualRow("a quiet topic beside a bulk writer; ms", _each_turn(_bulk_writer), *_NEIGHBOUR),
    "segments": ManualRow("a start after `kill -9` with 40 000 segments", _segments, less=("ms",), has_warm_up=True),
    "idle-partitions": ManualRow(
        "10 000 idle partitions with three replicas",
        _each_turn(_idle_partitions),
        less=("creating 1000, s", "KiB for each replica"),
    ),
}

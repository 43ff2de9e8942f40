"""The command line and the table of `run queues`: queues beside Kafka, NATS JetStream, RabbitMQ and PostgreSQL."""

import argparse
import contextlib
import functools
import shutil
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

from harness import Context, Failed, Skipped
from harness.paths import FLOWSTONE, REPOSITORY
from streams.postgres import Postgres

from . import flowstone
from . import queues_sides as sides
from .queues_sides import JOBS, SINGLE_WORKERS, WORKERS, Figures
from .table import Row, at_least, at_most, render
from .turns import Turns, finish_writing, say

Measure = Callable[[], Figures]

ROWS = ("tool", "backlog", "single", "ordered", "idle")
# Numbers of jobs at scale 1. Each measurement takes a few seconds.
TOOL_JOBS, BACKLOG, NATS_BACKLOG, RABBITMQ_BACKLOG = 1_000_000, 1_000_000, 200_000, 50_000
SINGLE_JOBS, IDLE_JOBS = 16_000, 1000
KEYS = 10_000

DESCRIPTION = f"""\
Measures queues beside Kafka's share groups, NATS JetStream, RabbitMQ and PostgreSQL, and prints a Markdown table.
It needs Java, Maven, Go, PostgreSQL with `pgbench`, and conda-forge's `rabbitmq-server` on the PATH.

rows:
  tool      a backlog, read by Kafka's share consumer tool. Kafka does not flush.
  backlog   a backlog, with {WORKERS} workers of {JOBS} jobs each. NATS has a pull consumer, and does not flush.
            RabbitMQ has a quorum queue. Neither of them confirms an acknowledgement.
  single    {SINGLE_WORKERS} workers with one job each. PostgreSQL has `DELETE` with `SKIP LOCKED`.
  ordered   the backlog with {KEYS} keys in an ordered queue, beside that without order.
  idle      from sending a record until an idle worker has it, beside a plain consumer.

Each side has one server and one partition. Jobs have {sides.JOB_BYTES} bytes, and each is accepted by itself. Flowstone
flushes each lock and each accept. The sides take turns, after a turn that does not count."""


class Table:
    """Measures rows against one broker. Each row is a method."""

    def __init__(self, turns: Turns, context: Context, options: argparse.Namespace) -> None:
        self._turns, self._context, self._options = turns, context, options
        with self._disk():
            self._cluster = context.cluster(1)

    def tool(self, context: Context) -> Iterator[Row]:
        records = self._scaled(TOOL_JOBS)
        kafka = self._start(lambda: sides.start_kafka(context))
        if kafka:
            ours, theirs = (sides.ShareConsumers(context, it, records) for it in (self._cluster.bootstrap, kafka))
            us, them = self._take(flowstone=ours.work, kafka=theirs.work)
            yield Row("tool", "Kafka's share consumer tool, 1000/s", us["k/s"], "Kafka", them["k/s"], at_least(1.2))

    def backlog(self, context: Context) -> Iterator[Row]:
        def peer(protocol: str, start: Callable[[Context], str], records: int) -> Measure | None:
            address = self._start(lambda: start(context))
            work = functools.partial(sides.workers, context, protocol, address or "", self._scaled(records))
            return work if address else None

        us, of_nats, of_rabbitmq = self._take(
            flowstone=self._backlog(),
            nats=peer("nats", sides.start_nats, NATS_BACKLOG),
            rabbitmq=peer("rabbitmq", sides.start_rabbitmq, RABBITMQ_BACKLOG),
        )
        what = f"{WORKERS} workers with {JOBS} jobs each, 1000/s"
        yield Row("backlog", what, us["k/s"], "NATS", of_nats["k/s"], at_least(3))
        yield Row("backlog", "the same", us["k/s"], "RabbitMQ", of_rabbitmq["k/s"], at_least(5))

    def single(self, context: Context) -> Iterator[Row]:
        records, server = self._scaled(SINGLE_JOBS), self._start(lambda: Postgres(context))
        us, them = self._take(
            flowstone=self._bench("queue", "--workers", SINGLE_WORKERS, "--jobs", 1, "--records", records),
            postgres=functools.partial(sides.skip_locked, context, server, records) if server else None,
        )
        what = f"{SINGLE_WORKERS} workers with one job each, 1000/s"
        yield Row("single", what, us["k/s"], "PostgreSQL", them["k/s"], at_least(1.5))

    def ordered(self, _context: Context) -> Iterator[Row]:
        ordered, plain = self._take(ordered=self._backlog("--keys", KEYS), unordered=self._backlog())
        yield Row("ordered", "ordered by key, 1000/s", ordered["k/s"], "no order", plain["k/s"], at_least(0.5))

    def idle(self, _context: Context) -> Iterator[Row]:
        records = ("--records", self._scaled(IDLE_JOBS))
        us, plain = self._take(queue=self._bench("queue", "--latency", *records), consumer=self._bench("e2e", *records))
        yield Row("idle", "until an idle worker has it, p50, us", us["p50"], "a consumer", plain["p50"], at_most(2.2))

    def _backlog(self, *options: object) -> Measure:
        return self._bench("queue", "--workers", WORKERS, "--jobs", JOBS, "--records", self._scaled(BACKLOG), *options)

    def _bench(self, *options: object) -> Measure:
        return functools.partial(sides.bench, self._context, self._cluster, *options)

    def _take(self, **measures: Measure | None) -> list[dict[str, list[float]]]:
        """Runs each measurement once per turn. A side without one has no figures."""

        def run(measure: Measure, _context: Context) -> Figures:
            return measure()

        finish_writing()
        taken = self._turns.take(**{name: functools.partial(run, it) for name, it in measures.items() if it})
        return [taken.get(name, defaultdict(list)) for name in measures]

    def _start[Server](self, start: Callable[[], Server]) -> Server | None:
        """Returns a peer's server, or `None` if it is not installed."""
        try:
            with self._disk():
                return start()
        except Skipped as reason:
            say(f"SKIPPED: {reason}")
            return None

    def _disk(self) -> contextlib.AbstractContextManager[object]:
        return flowstone.volume() if self._options.volume else contextlib.nullcontext()

    def _scaled(self, jobs: int) -> int:
        return max(100, round(jobs * self._options.scale))


def main(arguments: list[str]) -> int:
    options = _options(arguments)
    rows, status = [], 0
    with tempfile.TemporaryDirectory(prefix="peers-", dir=options.dir.absolute()) as directory:
        turns = Turns(directory, options.turns, 0)
        with turns.context() as shared:
            table = Table(turns, shared, options)
            for name in options.rows:
                say(f"==> {name}")
                try:
                    with turns.context() as context:
                        for row in getattr(table, name)(context):
                            say(str(row))
                            rows.append(row)
                except Failed as failure:
                    say(f"FAILED {name}: {failure}")
                    status = 1
    print(render(rows))
    return status


def _options(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="run queues",
        description=DESCRIPTION,
        epilog="$FLOWSTONE is the program (default: target/dist/flowstone). PostgreSQL's data is in $TMPDIR.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("rows", nargs="*", metavar="ROW", help="rows to measure (default: all)")
    add("--turns", type=int, default=3, help="measurements of each side in each row (default: 3)")
    add("--scale", type=float, default=1, help="factor for the numbers of jobs (default: 1)")
    add("--volume", action="store_true", help="ration each server's flushes, as a cloud's basic volume does")
    add("--dir", type=Path, default=REPOSITORY / "target", help="folder for data (default: target)")
    options = parser.parse_args(arguments)
    for name in options.rows:
        if name not in ROWS:
            parser.error(f"no row is named `{name}`; choose among {', '.join(ROWS)}")
    options.rows = options.rows or ROWS
    if options.turns < 1 or not 0.001 <= options.scale <= 10:
        parser.error("--turns must be at least 1, and --scale from 0.001 to 10")
    if not shutil.which(FLOWSTONE):
        parser.error(f"{FLOWSTONE} is not a program; run `cargo build --profile dist`, or set $FLOWSTONE")
    if not options.dir.is_dir():
        parser.error(f"{options.dir} is not a directory; choose one with --dir")
    return options

"""Runs each query on Flowstone and on its rival, over the same topics, and prints the costs and their ratios."""

import itertools
import time
from collections.abc import Callable
from functools import cached_property

from harness import Context, Failed, expect, packages
from systems.support.client import Client

from . import flink
from .measure import Cost, Meter
from .pipe import Pipe
from .workloads import AUCTION, BID, PARTITIONS, QUERIES, Query, Topics, duckdb, from_stdin

# The large topics are this many times the small ones.
SIZE_FACTOR = 5
RATE_RATIO_MIN = 2
MEMORY_RATIO_MAX = 0.2
# Memory counts as not growing up to this ratio between the two sizes.
GROWTH_MAX = 1.2
# By default, kcat rests for up to a second whenever it has 100 000 records, and waits for half a second at the end.
KCAT_SETTINGS = ["queued.min.messages=2000000", "queued.max.messages.kbytes=1000000", "fetch.wait.max.ms=10"]


class Comparison:
    """Owns the broker and Flink's JVM."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._cluster = context.cluster(1)
        self._client = Client(context, self._cluster.bootstrap)
        self._numbers = itertools.count(1)
        self._warm: set[str] = set()
        self._small_peaks: dict[str, int] = {}
        self._passed = True
        self._has_flink_failed = False

    def run(self, names: list[str], records: int) -> bool:
        """Returns whether all results were right. A missed goal is only printed."""
        print(f"{'':6} {'bids':>9} {'':13} {'seconds':>7} {'records/s':>10} {'cpu s':>6} {'broker':>6} {'peak MB':>7}")
        for count in (records // SIZE_FACTOR, records):
            began = time.monotonic()
            topics = Topics(self._context, self._cluster, count)
            print(f"{'input':6} {count:9} {'':13} {time.monotonic() - began:7.2f}", flush=True)
            for name in names:
                self._compare(name, topics)
        return self._passed

    def _compare(self, name: str, topics: Topics) -> None:
        query = QUERIES[name]
        meter = Meter(self._context, self._cluster, self._client, topics, query)
        records = topics.count + (topics.count // 10 if "{auctions}" in query.ours else 0)
        label = f"{name:6} {topics.count:9}"

        def line(side: str, run: Callable[[Meter, Topics, Query], Cost]) -> Cost | None:
            try:
                cost = run(meter, topics, query)
            except Failed as failure:
                print(f"{label} {side:13} FAILED: {failure}", flush=True)
                self._passed = False
                return None
            figures = f"{cost.seconds:7.2f} {records / cost.seconds:10.0f} {cost.processor_seconds:6.1f}"
            figures += f" {cost.broker_seconds:6.1f} {cost.peak_bytes / 1e6:7.0f}"
            print(f"{label} {side:13} {figures}  {meter.expected.rows} right rows", flush=True)
            return cost

        if query.flink:
            ours = line("pipe", self._as_pipe)
            if name not in self._warm:
                self._warm.add(name)
                line("Flink, cold", self._in_flink)
            theirs = line("Flink", self._in_flink)
        else:
            ours, theirs = line("flowstone sql", self._once), line("kcat | DuckDB", self._in_duckdb)
        if not (ours and theirs):
            return
        rate, memory = theirs.seconds / ours.seconds, ours.peak_bytes / theirs.peak_bytes
        ratios = [_judged("rate", rate, f"at least {RATE_RATIO_MIN}", rate >= RATE_RATIO_MIN)]
        if query.flink:
            ratios.append(_judged("memory", memory, f"at most {MEMORY_RATIO_MAX}", memory <= MEMORY_RATIO_MAX))
        elif small := self._small_peaks.get(name):
            growth = ours.peak_bytes / small
            ratios.append(_judged("growth of memory", growth, f"at most {GROWTH_MAX}", growth <= GROWTH_MAX))
        self._small_peaks.setdefault(name, ours.peak_bytes)
        print(f"{label} {'ratio':13} {'; '.join(ratios)}", flush=True)

    def _as_pipe(self, meter: Meter, topics: Topics, query: Query) -> Cost:
        output, sent = self._new_output(), meter.sent_bytes()
        pipe = Pipe(self._context, self._cluster, output, topics.declarations + topics.text(query.ours))
        try:
            cost = meter.continuous(pipe.process, output, sent)
            pipe.stop()
            return cost
        finally:
            pipe.process.kill()

    def _in_flink(self, meter: Meter, topics: Topics, query: Query) -> Cost:
        expect(not self._has_flink_failed, "Flink is not started again after a failure")
        output, sent, process = self._new_output(), meter.sent_bytes(), self._flink.process
        statements = [
            flink.source(self._cluster, topics.bids, BID, "placed"),
            flink.source(self._cluster, topics.auctions, AUCTION, "opened"),
            flink.sink(self._cluster, output, query.columns, query.key),
            f"INSERT INTO {output} {topics.text(query.flink)}",
        ]
        try:
            script = self._flink.submit(statements)
            cost = meter.continuous(process, output, sent)
            self._flink.finish(script)
        except Failed:
            self._has_flink_failed = True
            process.kill()
            raise
        return cost

    def _once(self, meter: Meter, topics: Topics, query: Query) -> Cost:
        return meter.one_off(self._cluster.command("sql", topics.declarations + topics.text(query.ours), "-o", "json"))

    def _in_duckdb(self, meter: Meter, topics: Topics, query: Query) -> Cost:
        kcat = [packages.tool("kcat"), "-C", "-e", "-q", "-b", self._cluster.bootstrap, "-t", topics.bids]
        kcat += [word for setting in KCAT_SETTINGS for word in ("-X", setting)]
        rows = query.ours.format(bids=from_stdin(BID))
        return meter.one_off(kcat, duckdb(f"COPY ({rows}) TO '/dev/stdout' (FORMAT json)"))

    @cached_property
    def _flink(self) -> flink.Flink:
        return flink.Flink(self._context, [])

    def _new_output(self) -> str:
        name = f"results_{next(self._numbers)}"
        self._cluster.create_topic(name, PARTITIONS)
        return name


def _judged(what: str, ratio: float, goal: str, is_met: bool) -> str:
    return f"{what} {ratio:.2f} (goal {goal}: {'met' if is_met else 'MISSED'})"

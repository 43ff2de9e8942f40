"""Measures how much a quiet topic suffers from a reader of old records or a bulk writer on the same broker."""

import contextlib
import functools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Context, expect, wait_for
from harness.cluster import Broker, Cluster

from . import flowstone
from .fleet import Figures
from .servers import Servers
from .table import Row, Wanted, at_least, at_most
from .turns import Turns, finish_writing

# Keeps a neighbour busy until its context is left.
Neighbour = Callable[[], contextlib.AbstractContextManager[None]]

QUIET_RATE = 1000
# At scale 1: the counted time of each measurement, and the old records.
SECONDS, OLD_MEGABYTES = 2, 2000
# A neighbour has reached its speed when it has moved this much.
UNDER_WAY_BYTES = 30_000_000
# More than any writer stores in the counted time.
ENDLESS_MEGABYTES = 1_000_000


def cold_reader(turns: Turns, servers: Servers, scale: float) -> Iterator[Row]:
    with turns.context() as shared:
        turn = beside_reader(servers.cluster(shared, "flowstone", 1), scale)
        [figures] = turns.take(has_warm_up=False, flowstone=lambda _context: turn()).values()
    yield from _rows("cold-reader", "a reader of old records", figures, factor=3, kept=0.7)


def bulk_writer(turns: Turns, servers: Servers, scale: float) -> Iterator[Row]:
    # Each turn has a new broker, so that the disk does not fill.
    def turn(context: Context) -> Figures:
        return beside_writer(context, servers.cluster(context, "flowstone", 1), scale)

    [figures] = turns.take(has_warm_up=False, flowstone=turn).values()
    yield from _rows("bulk-writer", "`bench produce`", figures, factor=4, kept=0.65)


def beside_reader(cluster: Cluster, scale: float) -> Callable[[], Figures]:
    """Writes the old records, and returns the measurement of one turn."""
    work = flowstone.load(round(scale * OLD_MEGABYTES))
    flowstone.bench(cluster, "produce", *work)
    return _Measure(cluster, functools.partial(_reading, cluster, work), "sent", scale * SECONDS).turn


def beside_writer(context: Context, cluster: Cluster, scale: float) -> Figures:
    """Measures one turn."""
    return _Measure(cluster, functools.partial(_writing, context, cluster), "received", scale * SECONDS).turn()


def _rows(goal: str, neighbour: str, figures: dict[str, list[float]], factor: float, kept: float) -> Iterator[Row]:
    """The quiet topic may be `factor` times slower, and the neighbour must keep the share `kept` of its throughput."""

    def row(goal: str, what: str, name: str, wanted: Wanted | None = None) -> Row:
        return Row(goal, what, figures[f"together {name}"], "alone", figures[f"alone {name}"], wanted)

    yield row(goal, f"`bench e2e --rate {QUIET_RATE}` beside {neighbour}: p50, ms", "p50", wanted=at_most(factor))
    yield row("", "the same, p99, ms", "p99")
    yield row(goal, "the neighbour meanwhile, MB/s", "MB/s", wanted=at_least(kept))


class _Measure:
    """The neighbour's throughput is what the broker has `sent` or `received` in the counted time."""

    def __init__(self, cluster: Cluster, neighbour: Neighbour, direction: str, seconds: float) -> None:
        self._cluster, self._neighbour, self._direction, self._seconds = cluster, neighbour, direction, seconds
        # Creates the topic, and warms the broker up.
        self._quiet()

    def turn(self) -> Figures:
        """Measures the quiet topic alone, the neighbour alone, and both together."""
        finish_writing()
        alone = self._quiet() | self._beside_neighbour(self._idle)
        together = self._beside_neighbour(self._quiet)
        sides = (("alone", alone), ("together", together))
        return {f"{side} {name}": figure for side, figures in sides for name, figure in figures.items()}

    def _beside_neighbour(self, measure: Callable[[], Figures]) -> Figures:
        at_start = self._moved_bytes()
        with self._neighbour():
            wait_for("the neighbour", lambda: self._moved_bytes() > at_start + UNDER_WAY_BYTES)
            before, began = self._moved_bytes(), time.monotonic()
            figures = measure()
            figures["MB/s"] = (self._moved_bytes() - before) / 1e6 / (time.monotonic() - began)
        finish_writing()
        return figures

    def _quiet(self) -> Figures:
        records = round(QUIET_RATE * self._seconds)
        measured = flowstone.bench(self._cluster, "e2e", "--topic", "quiet", "--rate", QUIET_RATE, "--records", records)
        return {name: measured[name] for name in ("p50", "p99")}

    def _idle(self) -> Figures:
        time.sleep(self._seconds)
        return {}

    def _moved_bytes(self) -> float:
        metrics = self._cluster.brokers[0].metrics()
        return flowstone.metric_of_all_labels(metrics, f"flowstone_{self._direction}_bytes_total")


@contextlib.contextmanager
def _writing(context: Context, cluster: Cluster) -> Iterator[None]:
    writer = context.start(cluster.command("bench", "produce", *flowstone.load(ENDLESS_MEGABYTES)))
    yield
    writer.expect_running()
    writer.kill()
    # On a fast disk, two such runs would need more page cache than `ready_memory` has prepared.
    flowstone.evict(cluster.brokers[0])


@contextlib.contextmanager
def _reading(cluster: Cluster, work: list[object]) -> Iterator[None]:
    """Reads the old records from the disk again and again. At the end, it reads them to their end."""
    is_over, [broker] = threading.Event(), cluster.brokers

    def read() -> None:
        while not is_over.is_set():
            flowstone.evict(broker)
            before = _bytes_from_disk(broker)
            report = cluster.json("bench", "consume", *work)
            share = (_bytes_from_disk(broker) - before) / report["bytes"]
            expect(share > 0.5, f"only {share:.0%} of the old records came from the disk; choose another --dir")

    with ThreadPoolExecutor(1) as thread:
        reading = thread.submit(read)
        try:
            yield
        finally:
            is_over.set()
        reading.result()


def _bytes_from_disk(broker: Broker) -> int:
    counters = dict(line.split(": ") for line in Path(f"/proc/{broker.process.pid}/io").read_text().splitlines())
    return int(counters["read_bytes"])

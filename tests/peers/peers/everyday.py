"""The command line and the table of `run everyday`: what applications do all day, beside Kafka."""

import argparse
import dataclasses
import functools
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

from harness import Context
from harness.clients import KAFKA
from harness.paths import FLOWSTONE, REPOSITORY

from . import command, flowstone, moves, much_data, neighbours, production, small_writers
from .applications import PER_SECOND, WARM_UP_SECONDS, Applications
from .fleet import Load
from .memory import ready_memory
from .servers import Servers
from .small_writers import BATCHES_MEGABYTES, NOISE, Plan
from .table import Row, at_most
from .turns import Turns

SERVERS = ("flowstone", "earlier", "kafka")
SMALL_WRITERS = (Load(10, 10, 5000), Load(100, 10, 5000), Load(1000, 50, 5000))
# At scale 1.
ROUND_TRIPS = 1000
# The page cache of the largest load, and the memory of brokers and clients.
MEMORY_MEGABYTES = 5000

# In the order in which they run. Those that leave many partitions in Kafka come last among its loads. Those that remove
# large files come at the end, because flushes can be slow for a while afterwards.
LOADS = {
    "requests": "16 request handlers: each writes one record, and waits for the answer",
    "equal-promises": "`requests` when neither server flushes, and when both do",
    "commits": "16 consumers of one group: each commits one offset after the other",
    "transactions": "8 programs: each commits transactions of three records",
    "crowd": "3000 clients stay connected, and write 1500 records per second together",
    "fan-out": "40 groups read the same 200 records per second",
    "compressed": "50 000 events per second, in batches that zstd compresses",
    "monitor": "the metadata and the end offsets of 1000 partitions, again and again",
    "test-suite": "a new topic is written, and read by a new group, again and again",
    "small-writers": ", ".join(map(str, SMALL_WRITERS)) + ", as PARTITIONSxPRODUCERS@RATE",
    "one-by-one": "`bench produce` with one record at a time; three times the turns",
    "three-brokers": "* the processor time of `requests` on three brokers, beside one",
    "start": "* the start after `kill -9` under 1000x50@5000",
    "production": "three zones with TLS, SCRAM and ACLs, always on volumes: processor time at fixed rates",
    "moves": "* a Kafka producer while the autopilot moves replicas to two new brokers",
    "large-batches": "`bench produce` and `bench consume`; three times the turns",
    "cold-reader": "* `bench e2e` beside a reader of records that are not in the page cache",
    "bulk-writer": "* `bench e2e` beside `bench produce`",
    "ten-times": "* writing, reading at the end and starting with ten times the usual data; 12 GB",
}


class Table:
    """Chooses the measurement and the goal of each load."""

    def __init__(self, turns: Turns, shared: Context, options: argparse.Namespace) -> None:
        self._turns, self._options = turns, options
        servers = Servers(options.servers, options.earlier, dict(setting.split("=", 1) for setting in options.set))
        self._plan = Plan(servers, WARM_UP_SECONDS, options.seconds)
        applications = Applications(turns, servers, shared, options.volume, options.warm, options.seconds)
        self.measures: dict[str, Callable[[], Iterator[Row]]] = {
            "requests": lambda: applications.beside_kafka("requests", 0.8),
            "equal-promises": applications.equal_promises,
            "commits": lambda: applications.beside_kafka("commits", 1),
            "transactions": lambda: applications.beside_kafka("transactions", 2),
            "crowd": applications.crowd,
            "fan-out": lambda: applications.beside_earlier("fan-out", "p50"),
            "compressed": lambda: applications.beside_earlier("compressed", "p50"),
            "monitor": lambda: applications.beside_kafka("monitor", 2),
            "test-suite": lambda: applications.beside_earlier("test-suite", PER_SECOND),
            "small-writers": self._small_writers,
            "one-by-one": lambda: self._bench("one-by-one", small_writers.one_by_one, ROUND_TRIPS),
            "three-brokers": applications.three_brokers,
            "start": self._start,
            "production": lambda: production.compare(turns, servers, options.warm, options.seconds, options.scale),
            "moves": lambda: moves.compare(turns, options.seconds),
            "large-batches": lambda: self._bench("large-batches", small_writers.large_batches, BATCHES_MEGABYTES),
            "cold-reader": lambda: neighbours.cold_reader(turns, servers, options.scale),
            "bulk-writer": lambda: neighbours.bulk_writer(turns, servers, options.scale),
            "ten-times": lambda: much_data.ten_times(turns, servers, options.scale),
        }

    def _small_writers(self) -> Iterator[Row]:
        take = functools.partial(small_writers.take_load, self._turns, self._plan, on_volume=self._options.volume)
        for load in SMALL_WRITERS:
            ours, theirs = take(load, "flowstone", "earlier", size=1)
            for name in small_writers.LATENCIES:
                goal, wanted = ("small-writers", at_most(1 + NOISE)) if name.endswith("p50") else ("", None)
                yield Row(goal, f"{load}{self._disk()}: {name}, ms", ours[name], "earlier", theirs[name], wanted)

    def _bench(self, goal: str, compare: Callable[[Turns, Plan, int], Iterator[Row]], amount: int) -> Iterator[Row]:
        with flowstone.disk(self._options.volume):
            rows = list(compare(self._turns, self._plan, round(self._options.scale * amount)))
        return (dataclasses.replace(row, goal=goal, what=row.what + self._disk()) for row in rows)

    def _start(self) -> Iterator[Row]:
        start, journal = small_writers.restart(self._turns, dataclasses.replace(self._plan, warm_up=self._plan.seconds))
        yield dataclasses.replace(start, goal="start", wanted=at_most(1 + NOISE))
        yield journal

    def _disk(self) -> str:
        return ", volume" if self._options.volume else ""


def main(arguments: list[str]) -> int:
    options = _options(arguments)
    memory = ready_memory(round(min(options.scale, 1) * MEMORY_MEGABYTES))
    with memory, command.turns_in(options.dir, options.turns) as turns, turns.context() as shared:
        table = Table(turns, shared, options)
        return command.print_table(options.loads, lambda name: table.measures[name]())


def _options(arguments: list[str]) -> argparse.Namespace:
    parser = _parser()
    options = parser.parse_args(arguments)
    for given, known, what in ((options.loads, LOADS, "load"), (options.servers, SERVERS, "server")):
        if unknown := [name for name in given if name not in known]:
            parser.error(f"no {what} is named `{unknown[0]}`; choose among {', '.join(known)}")
    options.loads = [name for name in LOADS if name in options.loads or not options.loads]
    if options.turns < 1 or options.seconds < 1 or options.warm < 0 or not 0.05 <= options.scale <= 10:
        parser.error("--turns and --seconds must be at least 1, --warm at least 0, and --scale from 0.05 to 10")
    if not all("=" in setting for setting in options.set):
        parser.error("--set takes KEY=VALUE")
    if not shutil.which(FLOWSTONE):
        parser.error(f"{FLOWSTONE} is not a program; run `cargo build --profile dist`, or set $FLOWSTONE")
    if options.earlier and not shutil.which(options.earlier):
        parser.error(f"{options.earlier} is not a program; name an earlier `flowstone` with --earlier")
    if not options.dir.is_dir():
        parser.error(f"{options.dir} is not a directory; choose one with --dir")
    return options


def _parser() -> argparse.ArgumentParser:
    loads = "\n".join(f"  {name:15}{text}" for name, text in LOADS.items())
    parser = argparse.ArgumentParser(
        prog="run everyday",
        description=f"Measures what applications do all day, beside Kafka {KAFKA} and an earlier Flowstone.\n"
        "Flowstone flushes, and Kafka does not. tests/peers/README.md has the method and the goals.",
        epilog=f"loads; those with * never have the volume:\n{loads}\n\n"
        "$FLOWSTONE is the program (default: target/dist/flowstone).",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("loads", nargs="*", metavar="LOAD", help="loads to measure (default: all)")
    add("--volume", action="store_true", help="ration each server's flushes, as a cloud's basic volume does")
    add("--earlier", type=lambda path: Path(path).absolute(), metavar="PROGRAM", help="an earlier `flowstone`")
    add("--servers", type=lambda names: names.split(","), default=SERVERS, help=f"some of {','.join(SERVERS)}")
    add("--turns", type=int, default=3, help="measurements of each server (default: 3)")
    add("--warm", type=float, default=20, metavar="SECONDS", help="Kafka's warm-up with each load (default: 20)")
    add("--seconds", type=float, default=5, help="counted time of each turn with Kafka's protocol (default: 5)")
    add("--scale", type=float, default=1, help="factor for amounts, and the rates of `production` (default: 1)")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting for the brokers of $FLOWSTONE")
    add("--dir", type=Path, default=REPOSITORY / "target", help="folder for data (default: target)")
    return parser

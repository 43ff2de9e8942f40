"""The command line and the table of `run streams`: `flowstone-streams` beside Kafka Streams."""

import argparse
import functools
import os
import shutil
import tempfile
import textwrap
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

from harness import Context, Failed
from harness.clients import KAFKA
from harness.paths import FLOWSTONE, REPOSITORY

from . import streams_sides as sides
from .memory import ready_memory
from .streams_sides import Figures, Plan
from .table import Wanted, at_least, at_most, markdown, spread
from .turns import Turns, say

# The figures of one side: for each name, one value per turn.
Series = dict[str, list[float]]

# Each side's name in options, its column, and its measurement.
SIDES = {
    "flowstone": ("flowstone-streams", sides.flowstone),
    "kafka": ("Kafka Streams on Kafka", sides.java_on_kafka),
    "listener": ("Kafka Streams on Flowstone", sides.java_on_flowstone),
}
# Each workload's name in options, its row, and the least ratio that is wanted.
RATES = {
    "word-count": ("word count, 1000 lines/s", 8),
    "sliding": ("sliding count, 1000 records/s", 10),
    "join": ("join, 1000 records/s", 3),
    "restore": ("restore, 1000 keys/s", 3),
}
MEMORY_RATIO_MAX = 0.2
BOUND = "bound"
# The large state of that row at scale 1, as in `tests/peers/streams/workloads.go`.
STATE_MIB = 640
ROWS = (*RATES, BOUND)
COLUMNS = ("what", *(column for column, _ in SIDES.values()), "ratio", "wanted", "")
# What the page cache and the processes need at scale 1, and at least.
MEGABYTES, SPARE_MEGABYTES = 4000, 500

DESCRIPTION = f"""\
Measures flowstone-streams beside Kafka Streams {KAFKA}, both exactly once, and prints a Markdown table.
It takes about 20 minutes on two cores. It needs Go, and for Kafka Streams `mvn` and JDK 25.

rows, with their sizes at scale 1:
  word-count  400 000 lines of ten words, with a shuffle. All of 1 M distinct words occur; 3 in 4 follow Zipf's law.
  sliding     10 M records, 10 000 per second of event time, with 10 000 keys by Zipf's law. They are counted in
              windows of 60 s by 5 s. Only final results are written.
  join        10 M orders with distinct keys and 5 M payments, each for any earlier order, all within one hour.
  restore     10 M counts, from their changelog into an empty state folder. 1000 keys are then counted once more.
  bound       Flowstone alone, with `App::memory` at {sides.MEMORY_MIB} MiB. A table gets {STATE_MIB} MiB of random
              values, under distinct keys or under 100 keys. 1000 keys, or all 100, are then looked up.

sides:
  flowstone   flowstone-streams on Flowstone
  kafka       Kafka Streams on Apache Kafka, which does not flush. The ratio compares with this side.
  listener    Kafka Streams on Flowstone's Kafka listener

Each measurement has a new broker, {sides.PARTITIONS} partitions, {sides.THREADS} threads and a commit every \
{sides.COMMIT_MS} ms. The input is written first.
The clock runs from the first processed record to the marker that commits the last result. For a restore it starts
before `App::start`, and in Kafka Streams only when the first store begins to restore. Each result is compared with a
plain computation. Memory is the peak resident size of the worker's process.

Kafka Streams is stopped at --limit, and flowstone-streams at {sides.FLOWSTONE_LIMIT_FACTOR} times that.
The table then says so, and the rate is that of the input that the results account for. The state is smaller than at
the end, which favours that side. But words that wait in the shuffle do not count.
`restore` and `bound` have no results before their end: they fail after {sides.WHOLE_LIMIT_FACTOR} times the limit."""


def main(arguments: list[str]) -> int:
    options = _options(arguments)
    settings = dict(setting.split("=", 1) for setting in options.set)
    plan = Plan(options.program, options.scale, options.limit, options.warm_up, settings)
    lines, failures = [], []

    def measure(side: str, workload: str, context: Context) -> Figures:
        try:
            return SIDES[side][1](plan, workload, context)
        except Failed as failure:
            say(f"FAILED {workload}, {side}: {failure}")
            failures.append(f"FAILED: {workload}, {side}")
            return {}

    memory = ready_memory(int(MEGABYTES * options.scale) + SPARE_MEGABYTES)
    with memory, tempfile.TemporaryDirectory(prefix="peers-", dir=options.dir.absolute()) as directory:
        turns = Turns(directory, options.turns, 0)
        for row in options.rows:
            say(f"==> {row}")
            began = time.monotonic()
            lines += _bound(turns, measure, plan) if row == BOUND else _compare(turns, measure, row, options.sides)
            say(f"{row} took {time.monotonic() - began:.0f} s")
    print(markdown(COLUMNS, lines), *failures, sep="\n\n")
    return 1 if failures else 0


def _compare(turns: Turns, measure: Callable[..., Figures], workload: str, chosen: list[str]) -> list[list[str]]:
    taken = turns.take(has_warm_up=False, **{side: functools.partial(measure, side, workload) for side in chosen})
    series = [taken.get(side, defaultdict(list)) for side in SIDES]
    what, ratio_min = RATES[workload]
    return [
        _cells(what, series, "k/s", at_least(ratio_min)),
        _cells("the same, peak memory, MiB", series, "MiB", at_most(MEMORY_RATIO_MAX)),
    ]


def _bound(turns: Turns, measure: Callable[..., Figures], plan: Plan) -> list[list[str]]:
    states = {"large-state": f"{STATE_MIB * plan.scale:.0f} MiB of state", "small-state": "100 keys"}
    taken = turns.take(has_warm_up=False, **{name: functools.partial(measure, "flowstone", name) for name in states})
    blank = [""] * (len(COLUMNS) - 2)
    return [
        [f"peak memory, MiB: {sides.MEMORY_MIB} allowed, {state}", spread(taken[name]["MiB"]), *blank]
        for name, state in states.items()
    ]


def _cells(what: str, series: list[Series], figure: str, wanted: Wanted) -> list[str]:
    def cell(side: Series) -> str:
        done = min(side["done"], default=1)
        return spread(side[figure]) + (f", stopped at {done:.0%}" if done < 1 else "")

    ratios = [ours / theirs for ours, theirs in zip(series[0][figure], series[1][figure])]
    verdict = "" if not ratios else "met" if wanted.is_met(ratios) else "**missed**"
    return [what, *map(cell, series), spread(ratios) if ratios else "", str(wanted), verdict]


def _options(arguments: list[str]) -> argparse.Namespace:
    parser = _parser()
    options = parser.parse_args(arguments)
    for kind, given, known in (("row", options.rows, ROWS), ("side", options.sides, tuple(SIDES))):
        for name in given:
            if name not in known:
                parser.error(f"no {kind} is named `{name}`; choose among {', '.join(known)}")
    options.rows = options.rows or [row for row in ROWS if row != BOUND or "flowstone" in options.sides]
    if options.turns < 1 or not 0.001 <= options.scale <= 10 or options.limit < 1 or options.warm_up < 0:
        parser.error("--turns and --limit must be at least 1, --scale from 0.001 to 10, and --warm-up at least 0")
    if not all("=" in setting for setting in options.set):
        parser.error("--set takes KEY=VALUE")
    needs_worker = "flowstone" in options.sides or BOUND in options.rows
    if (needs_worker or "listener" in options.sides) and not shutil.which(FLOWSTONE):
        parser.error(f"{FLOWSTONE} is not a program; run `cargo build --profile dist`, or set $FLOWSTONE")
    if needs_worker and not shutil.which(options.program):
        build = "cargo build --profile dist -p flowstone-streams --example workloads"
        parser.error(f"{options.program} is not a program; run `{build}`, or name it with --program")
    if not options.dir.is_dir():
        parser.error(f"{options.dir} is not a directory; choose one with --dir")
    return options


def _parser() -> argparse.ArgumentParser:
    settings = " ".join([*sides.JVM_OPTIONS, *(f"{key}={it}" for key, it in sides.KAFKA_STREAMS_SETTINGS.items())])
    parser = argparse.ArgumentParser(
        prog="run streams",
        description=DESCRIPTION,
        epilog="Kafka Streams has its default stores, in RocksDB, and gets final results from `suppress`.\n"
        f"Its JVM first runs the workload on other topics, with {sides.WARM_UP_SCALE:.0%} of the input. Its settings:\n"
        f"{textwrap.fill(settings, 116, initial_indent='  ', subsequent_indent='  ')}\n\n"
        "$FLOWSTONE is the broker (default: target/dist/flowstone).",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("rows", nargs="*", metavar="ROW", help="rows to measure (default: all)")
    add("--sides", type=lambda names: names.split(","), default=list(SIDES), metavar="A,B", help="(default: all)")
    add("--turns", type=int, default=1, help="measurements of each side in each row (default: 1)")
    add("--scale", type=float, default=1, help="factor for the size of each input (default: 1)")
    add("--limit", type=float, default=45, metavar="SECONDS", help="when Kafka Streams is stopped (default: 45)")
    add("--warm-up", type=float, default=15, metavar="SECONDS", help="longest warm-up of the JVM (default: 15)")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting for Kafka Streams")
    add(
        "--program",
        type=lambda path: Path(path).absolute(),
        default=os.environ.get("WORKLOADS") or REPOSITORY / "target/dist/examples/workloads",
        help="the example `workloads` (default: $WORKLOADS, or target/dist/examples/workloads)",
    )
    add("--dir", type=Path, default=REPOSITORY / "target", help="folder for data (default: target)")
    return parser

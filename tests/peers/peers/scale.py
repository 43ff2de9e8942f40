"""The command `run scale`: measures what grows with the number of brokers, partitions and segments."""

import argparse
import functools
import shutil
import tempfile
from pathlib import Path

from harness import Failed, Skipped
from harness.paths import FLOWSTONE, REPOSITORY

from . import many_brokers, many_segments
from .table import Row, render
from .turns import Turns, say

LOADS = {
    "brokers": "many brokers at rest, under a light load, in a rolling restart, and with a dead one; a single turn",
    "segments": "the start after `kill -9` with many segments, beside that with the same records in 40",
}


def main(arguments: list[str]) -> int:
    options = _options(arguments)
    rows: list[Row] = []
    status = 0
    with tempfile.TemporaryDirectory(prefix="peers-", dir=options.dir.absolute()) as directory:
        turns = Turns(directory, options.turns, 0)
        cluster = (options.brokers, options.each, options.seconds, options.restarts or options.brokers)
        measures = {
            "brokers": functools.partial(many_brokers.measure, turns, *cluster),
            "segments": functools.partial(many_segments.measure, turns, options.segments),
        }
        for name in options.loads or LOADS:
            try:
                for row in measures[name]():
                    say(str(row))
                    rows.append(row)
            except Skipped as reason:
                say(f"SKIPPED {name}: {reason}")
            except Failed as error:
                say(f"FAILED {name}: {error}")
                status = 1
    print(render(rows))
    return status


def _options(arguments: list[str]) -> argparse.Namespace:
    loads = "\n".join(f"  {name:10}{text}" for name, text in LOADS.items())
    parser = argparse.ArgumentParser(
        prog="run scale",
        description="Measures the figures of docs/reference/performance.md.",
        epilog=f"loads:\n{loads}\n\n$FLOWSTONE is the program (default: target/dist/flowstone).",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("loads", nargs="*", metavar="LOAD", help="loads to measure (default: all)")
    add("--brokers", type=int, default=30, help="number of brokers (default: 30)")
    add("--each", type=int, default=200, metavar="PARTITIONS", help="partitions for each broker (default: 200)")
    add("--seconds", type=float, default=10, help="time over which processor time is counted (default: 10)")
    add("--restarts", type=int, metavar="BROKERS", help="end the rolling restart after so many (default: all)")
    add("--segments", type=int, default=40_000, help="number of segments; each needs 90 kB of disk (default: 40000)")
    add("--turns", type=int, default=3, help="starts with each number of segments (default: 3)")
    add("--dir", type=Path, default=REPOSITORY / "target", help="folder for data (default: target)")
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.loads if name not in LOADS]:
        parser.error(f"no load is named `{unknown[0]}`; choose among {', '.join(LOADS)}")
    if options.brokers < 6 or options.segments < 80 or min(options.each, options.seconds, options.turns) < 1:
        parser.error("--brokers must be at least 6, --segments at least 80, and the other numbers at least 1")
    if not shutil.which(FLOWSTONE):
        parser.error(f"{FLOWSTONE} is not a program; run `cargo build --profile dist`, or set $FLOWSTONE")
    if not options.dir.is_dir():
        parser.error(f"{options.dir} is not a directory; choose one with --dir")
    return options

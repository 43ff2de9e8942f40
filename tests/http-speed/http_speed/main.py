"""Measures the chosen rows in pairs, and prints a table in Markdown."""

import argparse
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
from statistics import median

from .programs import Failed, expect
from .rows import ROWS, VALUE_BYTES, Lab, Row, Size

FULL = Size(pairs=5, seconds=2, overview_seconds=6, orders=200_000, names=10_000)
QUICK = Size(pairs=1, seconds=1, overview_seconds=1, orders=2_000, names=40)


def spread(values: list[float]) -> str:
    """Returns the median, with the lowest and the highest value."""
    middle, low, high = (f"{x:.0f}" if x >= 100 else f"{x:.3g}" for x in (median(values), min(values), max(values)))
    return f"{middle} ({low} to {high})"


def measure(row: Row, lab: Lab) -> list[str]:
    """Returns the cells of a row."""
    missing = [tool for tool in row.tools if not shutil.which(tool)]
    expect(not missing, f"no {', '.join(missing)} on the PATH")
    measured, against = row.prepare(lab)
    ours: list[float] = []
    theirs: list[float] = []
    sides = [(measured, ours), (against, theirs)]
    for _ in range(lab.size.pairs):
        for side, results in sides:
            # What the last run has left to write must not slow this one.
            os.sync()
            results.append(side())
        sides.reverse()
    ratios = [one / other for one, other in zip(ours, theirs)]
    goal = ""
    if row.goal:
        is_time = row.unit == "ms"
        is_met = median(ratios) <= row.goal if is_time else median(ratios) >= row.goal
        goal = f"at {'most' if is_time else 'least'} {row.goal}: {'met' if is_met else 'MISSED'}"
    return [f"{row.what}, {row.unit}", spread(ours), row.against, spread(theirs), spread(ratios), goal]


def main() -> int:
    about = "Measures one broker of the program $FLOWSTONE, in $TMPDIR, which needs room for 6 s of writes."
    parser = argparse.ArgumentParser(description=about)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"{', '.join(ROWS)}; all by default")
    parser.add_argument("--quick", action="store_true", help="only try the rows, at a size that measures nothing")
    arguments = parser.parse_args()
    if unknown := set(arguments.rows) - set(ROWS):
        parser.error(f"there is no row {', '.join(unknown)}")
    program = shutil.which(os.environ.get("FLOWSTONE", "")) or parser.error("FLOWSTONE does not name the program")
    size = QUICK if arguments.quick else FULL
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))

    print(f"Values of {VALUE_BYTES} B, searches through {size.orders} records, lists of {size.names} topics or groups.")
    print(f"Median (lowest to highest) of {size.pairs} pairs in turns, on {os.cpu_count()} cores.\n")
    print("| what | measured | against | that | ratio | goal |\n|---|---|---|---|---|---|", flush=True)
    began, status = time.monotonic(), 0
    with contextlib.ExitStack() as stack:
        lab = Lab(os.path.abspath(program), size, stack)
        for name in [name for name in ROWS if name in arguments.rows or not arguments.rows]:
            try:
                print(f"| {' | '.join(measure(ROWS[name], lab))} |", flush=True)
            except (Failed, OSError, subprocess.TimeoutExpired) as failure:
                print(f"FAILED: {name}: {failure}", file=sys.stderr)
                status = 1
    print(f"\nThat took {time.monotonic() - began:.0f} s.")
    return status

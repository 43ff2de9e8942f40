"""The command line."""

import argparse
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from harness import Context, Failed, Skipped, expect
from harness.paths import FLOWSTONE

from . import nexmark, speed, workloads

# The small topics must be larger than what tells that a job has begun.
RECORDS_MIN = 10_000


def main() -> int:
    options = _options()
    # Exiting leaves the open context, which ends its processes.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))
    directory = Path(tempfile.mkdtemp(prefix="flowstone-sql-twin-"))
    passed = True
    try:
        expect(FLOWSTONE.is_file(), f"there is no {FLOWSTONE}; run `cargo build --release`, or set FLOWSTONE")
        with Context(directory) as context:
            if options.command == "nexmark":
                passed = nexmark.run(context, options.names or [*nexmark.QUERIES], options.events, options.seed)
            else:
                passed = speed.Comparison(context).run(options.names or [*workloads.QUERIES], options.records)
            for cluster in context.clusters:
                cluster.expect_no_crash()
    except Skipped as reason:
        print(f"SKIPPED: {reason}")
    except Failed as failure:
        print(f"FAILED: {failure}")
        passed = False
    finally:
        if passed:
            shutil.rmtree(directory, ignore_errors=True)
        else:
            print(f"logs and data: {directory}")
    return 0 if passed else 1


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Compares the SQL of the program in $FLOWSTONE with other engines.")
    commands = parser.add_subparsers(dest="command", required=True)
    results = commands.add_parser("nexmark", help="the queries of Nexmark give Flink's rows, or are refused")
    results.add_argument("names", nargs="*", choices=nexmark.QUERIES, metavar="QUERY", help="q0 to q22 (default: all)")
    results.add_argument("--events", type=int, default=3000, help="persons, auctions and bids (default: %(default)s)")
    results.add_argument("--seed", type=int, default=1)
    costs = commands.add_parser("speed", help="rates and memory, beside Flink and beside kcat with DuckDB")
    costs.add_argument("names", nargs="*", choices=workloads.QUERIES, help="default: all")
    costs.add_argument(
        "--records",
        type=int,
        default=5_000_000,
        help="bids of the large size; the small has a fifth (default: %(default)s)",
    )
    options = parser.parse_args()
    if options.command == "speed" and options.records < RECORDS_MIN:
        parser.error(f"--records must be at least {RECORDS_MIN}")
    return options

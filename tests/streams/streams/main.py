"""The command line: runs the selected checks and reports their results."""

import argparse
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from harness import Context, Failed, Skipped

from . import bank, change_capture, hashtags, programs, rolling_restart

HELP = """\
checks:
  bank             50 writers decide on the histories of 10 accounts while leaders are killed, and no rule is broken
  postgres         hashtag counts in PostgreSQL equal a recount in SQL, after kills of workers and brokers
  cassandra        the same with Apache Cassandra, which is installed with Maven; needs Java 17 in /usr/lib/jvm too
  change-capture   a join and a count of two tables that Debezium captures equal SQL, after kills of the app
  rolling-restart  three processes with large state restart in turn, and no result waits for more than a second

programs, which cargo builds with --release unless the variable is set:
  FLOWSTONE           the program `flowstone`
  STREAMS_EXAMPLES    the folder with the examples of `flowstone-streams`
  HASHTAGS_CASSANDRA  the program of streams/examples/cassandra

A check whose database is not available prints SKIPPED. A failed check keeps its logs, and prints where.
"""


def main() -> int:
    parser = argparse.ArgumentParser(
        description="Runs the long checks of flowstone-streams.",
        epilog=HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", metavar="CHECK", help="default: all")
    parser.add_argument("--kills", type=_positive, default=4, help="kills of a worker and a broker (default: 4)")
    parser.add_argument("--megabytes", type=_positive, default=1000, help="state of rolling-restart (default: 1000)")
    parser.add_argument("--keep", action="store_true", help="also keep the logs and data of checks that pass")
    options = parser.parse_args()
    checks: dict[str, Callable[[Context], str]] = {
        "bank": lambda context: bank.check(context, options.kills),
        "postgres": lambda context: hashtags.into_postgres(context, options.kills),
        "cassandra": lambda context: hashtags.into_cassandra(context, options.kills),
        "change-capture": lambda context: change_capture.check(context, options.kills),
        "rolling-restart": lambda context: rolling_restart.check(context, options.megabytes),
    }
    for name in options.names:
        if name not in checks:
            parser.error(f"no check is named `{name}`; the checks are {', '.join(checks)}")
    # Exiting leaves the open context, which ends its processes.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))
    results = [_run(name, checks[name], options.keep) for name in options.names or checks]
    return 1 if "FAILED" in results else 0


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"`{text}` is not a whole number above 0")
    return int(text)


def _run(name: str, check: Callable[[Context], str], keep: bool) -> str:
    directory = Path(tempfile.mkdtemp(prefix=f"flowstone-streams-{name}-"))
    began = time.monotonic()
    try:
        programs.build_flowstone()
        with Context(directory) as context:
            result, detail = "ok", check(context)
            for cluster in context.clusters:
                cluster.expect_no_crash()
    except Skipped as reason:
        result, detail = "SKIPPED", str(reason)
    except Failed as failure:
        result, detail, keep = "FAILED", str(failure), True
    finally:
        if not keep:
            shutil.rmtree(directory, ignore_errors=True)
    lines = [f"{result:7} {name} ({time.monotonic() - began:.1f} s)", *detail.splitlines()]
    if keep:
        lines.append(f"logs and data: {directory}")
    print("\n        ".join(lines), flush=True)
    return result

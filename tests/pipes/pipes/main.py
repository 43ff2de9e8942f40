"""The command line."""

import argparse
import random
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from harness import Context, Failed, Skipped
from streams.programs import build_flowstone

from . import chaos, speed


def main() -> int:
    parser = argparse.ArgumentParser(
        description="Runs pipes under kills, or measures them.",
        epilog="FLOWSTONE names the program; without it, cargo builds one. A failure keeps its logs, and prints where.",
    )
    commands = parser.add_subparsers(dest="command", required=True)
    of_chaos = commands.add_parser("chaos", help="copy a database through topics while all is killed in turn")
    of_chaos.add_argument("--seconds", type=_positive, default=600, help="least duration of the kills (default: 600)")
    of_chaos.add_argument("--seed", type=int, default=random.randrange(10**6), help="chooses kills and alterations")
    of_speed = commands.add_parser("speed", help="measure pipes beside pg_recvlogical, COPY and Debezium")
    of_speed.add_argument("parts", nargs="*", choices=speed.PARTS, metavar="PART", help=", ".join(speed.PARTS))
    of_speed.add_argument("--scale", type=_positive, default=1, help="factor for all sizes (default: 1)")
    of_speed.add_argument("--without-debezium", action="store_true", help="leave out Debezium, which takes longest")
    for command in (of_chaos, of_speed):
        command.add_argument("--keep", action="store_true", help="also keep the logs and data of a run that passes")
    options = parser.parse_args()

    # Exiting leaves the open context, which ends its processes.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))
    if options.command == "chaos":
        return _run(lambda context: chaos.run(context, options.seconds, options.seed), options.keep)
    parts = options.parts or list(speed.PARTS)
    return _run(lambda context: speed.run(context, parts, options.scale, not options.without_debezium), options.keep)


def _positive(text: str) -> float:
    if not 0 < float(text) < float("inf"):
        raise argparse.ArgumentTypeError(f"`{text}` is not a number above 0")
    return float(text)


def _run(check: Callable[[Context], None], keep: bool) -> int:
    directory = Path(tempfile.mkdtemp(prefix="flowstone-pipes-"))
    try:
        build_flowstone()
        with Context(directory) as context:
            check(context)
            for cluster in context.clusters:
                cluster.expect_no_crash()
    except Skipped as reason:
        print(f"SKIPPED: {reason}")
    except Failed as failure:
        print(f"FAILED: {failure}")
        keep = True
        return 1
    finally:
        if keep:
            print(f"logs and data: {directory}")
        else:
            shutil.rmtree(directory, ignore_errors=True)
    return 0

"""The command line: runs the selected comparisons and prints the table."""

import argparse
import functools
import os
import signal
import sys
import tempfile
import time
from pathlib import Path

from harness import Failed, Skipped
from harness.paths import FLOWSTONE, REPOSITORY

from . import (
    bulk,
    comparisons,
    everyday,
    floor,
    growth,
    instructions,
    keys,
    queues,
    releases,
    scale,
    small_writers,
    streams,
    table,
)
from .fleet import Load
from .memory import ready_memory
from .servers import NAMES, Servers
from .turns import Turns, say

# The largest measurement stores its data three times.
COPIES_MAX = 3
# Memory that brokers and clients need besides the page cache.
SPARE_MEGABYTES = 1600
# The name that stands for all comparisons of `small_writers`.
SMALL_WRITERS = "small-writers"
# As the first argument, each of these selects a command with options of its own.
COMMANDS = {
    "everyday": (everyday, "measures what applications do all day beside Kafka"),
    "floor": (floor, "measures small writes beside a server that does only the unavoidable work"),
    "releases": (releases, "measures the manual's rows beside other releases or settings"),
    "instructions": (instructions, "compares a record's instructions with their budget"),
    "cores": (growth, "measures how a broker's rate grows with its cores"),
    "scale": (scale, "measures many brokers and segments"),
    "streams": (streams, "measures stream processing beside Kafka Streams"),
    "keys": (keys, "measures records by key beside NATS and PostgreSQL"),
    "queues": (queues, "measures queues beside four other systems"),
}
# Counted seconds of `--load`.
ONE_LOAD_SECONDS = 4


def main():
    # Exiting leaves the open contexts, which end their processes and remove their files.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))
    if sys.argv[1:] and sys.argv[1] in COMMANDS:
        return COMMANDS[sys.argv[1]][0].main(sys.argv[2:])
    options = _options()
    selected = _select(options)
    rows, status = [], 0
    memory = ready_memory((0 if options.load else COPIES_MAX * options.megabytes) + SPARE_MEGABYTES)
    with memory, tempfile.TemporaryDirectory(prefix="peers-", dir=options.dir.absolute()) as directory:
        turns = Turns(directory, options.turns, options.megabytes)
        for name, compare in selected.items():
            say(f"==> {name}")
            began = time.monotonic()
            try:
                for row in compare(turns):
                    say(str(row))
                    rows.append(row)
            except Skipped as reason:
                say(f"SKIPPED {name}: {reason}")
            except Failed as failure:
                say(f"FAILED {name}: {failure}")
                status = 1
            say(f"{name} took {time.monotonic() - began:.0f} s")
    print(table.render(rows))
    return status


def _select(options):
    """Returns the comparisons to run by their names, as functions of `Turns`. Prints the times that it can estimate."""
    servers = Servers(options.servers, options.earlier, dict(setting.split("=", 1) for setting in options.set))
    if options.load:
        plan = small_writers.Plan(servers, options.warm_up or 0, options.seconds or ONE_LOAD_SECONDS)
        shape = {"load": options.load, "size": options.brokers, "on_volume": options.volume}
        return {str(options.load): functools.partial(small_writers.one_load, plan=plan, **shape)}
    selected, estimates = {}, {}
    for given in options.names or comparisons.ALL:
        for name in small_writers.ALL if given == SMALL_WRITERS else [given]:
            if comparison := small_writers.ALL.get(name):
                plan = comparison.plan(servers, options.warm_up, options.seconds)
                selected[name] = functools.partial(comparison.compare, plan=plan)
                estimates[name] = comparison.estimate(plan, options.turns)
            else:
                selected[name] = (comparisons.ALL | bulk.ALL)[name]
    if estimates:
        each = ", ".join(f"{name} {seconds:.0f} s" for name, seconds in estimates.items())
        say(f"About {sum(estimates.values()) / 60:.1f} minutes with all servers: {each}")
    return selected


def _options():
    parser = _parser()
    options = parser.parse_args()
    options.servers = options.servers or (["flowstone"] if options.load else list(NAMES))
    if options.turns is None:
        options.turns = 1 if options.load else 5
    for name in options.names:
        if name not in (*comparisons.ALL, *bulk.ALL, SMALL_WRITERS, *small_writers.ALL):
            parser.error(f"no comparison is named `{name}`; `--help` lists them")
    for name in options.servers:
        if name not in NAMES:
            parser.error(f"no server is named `{name}`; choose among {', '.join(NAMES)}")
    if options.turns < 1 or options.megabytes < 10:
        parser.error("--turns must be at least 1, and --megabytes at least 10")
    if (options.warm_up or 0) < 0 or (options.seconds is not None and options.seconds < 1) or options.brokers < 1:
        parser.error("--warm-up must be at least 0, and --seconds and --brokers at least 1")
    if options.names if options.load else options.volume or options.brokers > 1:
        parser.error("--load takes the place of NAME, and --volume and --brokers need --load")
    if not all("=" in setting for setting in options.set):
        parser.error("--set takes KEY=VALUE")
    if not _is_program(FLOWSTONE):
        build = "cargo build --profile dist -p flowstone -p flowstone-measure"
        parser.error(f"{FLOWSTONE} is not a program; run `{build}`, or set $FLOWSTONE")
    if options.earlier and not _is_program(options.earlier):
        parser.error(f"{options.earlier} is not a program; name an earlier `flowstone` with --earlier")
    if not options.dir.is_dir():
        parser.error(f"{options.dir} is not a directory; choose one with --dir")
    return options


def _is_program(path):
    return path.is_file() and os.access(path, os.X_OK)


def _parser():
    usual = "\n".join(f"  {name:16}{compare.__doc__}" for name, compare in comparisons.ALL.items())
    published = "\n".join(f"  {name:16}{compare.__doc__}" for name, compare in bulk.ALL.items())
    small = "\n".join(f"  {name:16}{it.compare.__doc__}" for name, it in small_writers.ALL.items())
    commands = "\n".join(f"  {name:16}{text}" for name, (_, text) in COMMANDS.items())
    parser = argparse.ArgumentParser(
        description="Measures Flowstone beside Iggy, NATS JetStream and Kafka, and prints a Markdown table.\n"
        "tests/peers/README.md has the method.",
        epilog=f"comparisons:\n{usual}\n\nonly if named; the manual has their figures:\n{published}\n\n"
        f"only if named; `{SMALL_WRITERS}` names them all:\n{small}\n\n"
        f"commands with a `--help` of their own:\n{commands}\n\n"
        "$FLOWSTONE is the program (default: target/dist/flowstone).\n"
        "$IGGY is the directory of iggy-server and iggy-bench (default: $PATH).",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help="comparisons to run (default: those of the first list)")
    add("--turns", type=int, help="turns; close calls get three times as many (default: 5; with --load: 1)")
    add("--megabytes", type=int, default=1000, help="MB per run; `relaxed` doubles it (default: 1000)")
    add("--dir", type=Path, default=REPOSITORY / "target", help="folder for data (default: target)")
    add = parser.add_argument_group("small writers").add_argument
    add("--earlier", type=lambda path: Path(path).absolute(), metavar="PROGRAM", help="an earlier `flowstone`")
    add(
        "--servers",
        type=lambda names: list(dict.fromkeys(names.split(","))),
        metavar="A,B",
        help=f"some of {','.join(NAMES)} (default: all; with --load: flowstone)",
    )
    add("--warm-up", type=float, metavar="SECONDS", help="load before a server's first turn (default: by comparison)")
    add("--seconds", type=float, help="counted time of each turn (default: by comparison)")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting for the brokers of $FLOWSTONE")
    add("--load", type=Load.parse, help="only this load, briefly: PARTITIONSxPRODUCERS@RATE, as in 1000x50@5000")
    add("--volume", action="store_true", help="with --load: ration each broker's flushes")
    add("--brokers", type=int, default=1, help="with --load: brokers, and replicas of each partition (default: 1)")
    return parser

"""The command line and the table of `run keys`: records by key beside NATS JetStream and PostgreSQL."""

import argparse
import functools
import shutil
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from harness import Failed, Skipped
from harness.paths import FLOWSTONE, REPOSITORY

from . import keys_sides as sides
from .keys_sides import HISTORY_EVENTS, Figures
from .memory import ready_memory
from .table import Row, at_least, at_most, render
from .turns import Turns, finish_writing, say

# The figures of one side: for each name, one value per turn.
Series = dict[str, list[float]]

SIDES = ("flowstone", "nats", "postgres")
# These rows share their servers.
CALL_ROWS = ("append", "writers", "get", "history")
ROWS = (*CALL_ROWS, "writes", "large")
# Sizes at scale 1.
KEYS, MANY_KEYS, HISTORY_KEYS, WRITE_MEGABYTES = 1_000_000, 10_000_000, 1000, 500
APPENDS, PARALLEL_APPENDS, GETS, PARALLEL_GETS, HISTORIES = 2000, 40_000, 10_000, 100_000, 1000
WRITERS = 64
# The default of `limits.key_index_bytes`.
INDEX_MIB = 128
# Seconds for which a loaded server rests before its memory is read. NATS keeps written blocks in memory for ten.
REST_SECONDS = 12
# What the page cache and the processes need at scale 1, and at least.
MEGABYTES, SPARE_MEGABYTES = 5000, 500

DESCRIPTION = f"""\
Measures reads by key and conditional appends beside NATS JetStream and PostgreSQL, and prints a Markdown table.
It takes about 6 minutes on two cores, after the first run has built NATS. It needs Go, and PostgreSQL with `pgbench`.

rows, with their sizes at scale 1:
  append    conditional appends, one by one. Each goes to another one of a million keys, and is flushed.
  writers   the same from {WRITERS} writers. They share one connection, except with PostgreSQL.
  get       the newest event of one of a million keys, one by one and from {WRITERS} callers.
  history   all {HISTORY_EVENTS} events of one of {HISTORY_KEYS} keys, whose events are interleaved. \
They were appended one by one,
            or written in batches of 16 KiB.
  writes    plain writes with distinct keys to a topic with the index, and to one without.
  large     ten million keys: `get` beside one million, and memory beside NATS. Memory is the resident size without
            mapped files, {REST_SECONDS} s after loading. Loading NATS ends at --limit, which favours NATS.

sides:
  flowstone   `flowstone bench keys`, with one partition
  nats        a subject for each key in one stream; an expected last sequence of the subject; direct gets
  postgres    a table with the primary key (key, version); prepared statements; `shared_buffers` of 1 GB

Events have {sides.EVENT_BYTES} bytes, and all data is in the page cache. The sides take turns, after a turn that does \
not count."""


class Table:
    def __init__(self, turns: Turns, options: argparse.Namespace) -> None:
        self._turns, self._options = turns, options

    def calls(self, rows: list[str]) -> Iterator[Row]:
        keys, history_keys = self._scaled(KEYS), self._scaled(HISTORY_KEYS, least=10)
        with self._turns.context() as context:
            ours = sides.Flowstone(context, keys)
            has_nats = rows != ["history"]
            nats = self._start("nats", lambda: sides.Nats(context, keys, sides.TIMEOUT)) if has_nats else None
            if nats:
                nats.flush_each_write()
            postgres = self._start("postgres", lambda: sides.PostgreSql(context, keys, history_keys))

            def compare(call: str, calls: int, clients: int = 1) -> list[Series]:
                count = self._scaled(calls, least=200)
                servers = {"flowstone": ours, "nats": nats, "postgres": postgres}
                return self._take(**{name: it and (it.call, call, count, clients) for name, it in servers.items()})

            # Reads come first, so that all sides have the same data for them.
            if "get" in rows:
                us, of_nats, of_postgres = compare("get", GETS)
                yield Row("get", "`get`, p50, us", us["p50"], "NATS", of_nats["p50"], at_most(1.5))
                yield Row("", "the same", us["p50"], "PostgreSQL", of_postgres["p50"])
                yield Row("", "the same, p99, us", us["p99"], "NATS", of_nats["p99"])
                yield Row("", "the same, 1000/s", us["k/s"], "PostgreSQL", of_postgres["k/s"], at_least(2))
                us, of_nats, of_postgres = compare("get", PARALLEL_GETS, WRITERS)
                what = f"`get` of {WRITERS} callers, 1000/s"
                yield Row("get", what, us["k/s"], "PostgreSQL", of_postgres["k/s"], at_least(2))
                yield Row("", "the same", us["k/s"], "NATS", of_nats["k/s"])
            if "history" in rows:
                yield from self._history(ours, postgres, history_keys)
            if "append" in rows:
                us, of_nats, of_postgres = compare("append", APPENDS)
                yield Row("append", "appends one by one, p50, us", us["p50"], "NATS", of_nats["p50"], at_most(1.2))
                yield Row("", "the same", us["p50"], "PostgreSQL", of_postgres["p50"])
            if "writers" in rows:
                us, of_nats, of_postgres = compare("append", PARALLEL_APPENDS, WRITERS)
                what = f"appends of {WRITERS} writers, 1000/s"
                yield Row("writers", what, us["k/s"], "NATS", of_nats["k/s"], at_least(3))
                yield Row("writers", "the same", us["k/s"], "PostgreSQL", of_postgres["k/s"], at_least(1))

    def writes(self) -> Iterator[Row]:
        write = functools.partial(sides.plain_writes, megabytes=self._scaled(WRITE_MEGABYTES, least=2))
        ours, plain = self._turns.take(
            indexed=functools.partial(write, has_index=True), plain=functools.partial(write, has_index=False)
        ).values()
        yield Row("writes", "plain writes of 1000 B, MB/s", ours["MB/s"], "no index", plain["MB/s"], at_least(0.7))

    def large(self) -> Iterator[Row]:
        few, many, gets = self._scaled(KEYS), self._scaled(MANY_KEYS), self._scaled(GETS, least=200)
        with self._turns.context() as context:
            large, small = sides.Flowstone(context, many), sides.Flowstone(context, few)
            self._rest()
            our_mib = large.memory_mib()
            of_large, of_small = self._take(many=(large.get_from_cache, gets), few=(small.get_from_cache, gets))
        what = f"`get` among {many:,} keys, p50, us".replace(",000", " 000")
        yield Row("large", what, of_large["p50"], "a tenth of them", of_small["p50"], at_most(2))
        what = "the index's memory while they are written, MiB"
        yield Row("large", what, [large.index_mib_max], wanted=at_most(INDEX_MIB))
        with self._turns.context() as context:
            nats = self._start("nats", lambda: sides.Nats(context, many, self._options.limit))
            if nats:
                self._rest()
            other = "NATS" if not nats or nats.keys == many else f"NATS with {nats.keys / many:.0%} of them"
            their_mib = [nats.memory_mib()] if nats else []
        yield Row("large", "the server's memory with them, MiB", [our_mib], other, their_mib, at_most(0.333))

    def _history(self, ours: sides.Flowstone, postgres: sides.PostgreSql | None, keys: int) -> Iterator[Row]:
        # Each round appends one event to each key, in a batch of its own.
        ours.bench("write", keys, "--batch-bytes", 1, topic="appended")
        clients = max(it for it in range(1, WRITERS + 1) if keys % it == 0)
        ours.bench("append", keys, "--calls", keys * (HISTORY_EVENTS - 1), "--clients", clients, topic="appended")
        ours.bench("write", keys, "--events", HISTORY_EVENTS, topic="written")
        calls = self._scaled(HISTORIES, least=20)
        appended, written, theirs = self._take(
            appended=(functools.partial(ours.bench, topic="appended"), "history", keys, "--calls", calls),
            written=(functools.partial(ours.bench, topic="written"), "history", keys, "--calls", calls),
            postgres=postgres and (postgres.call, "history", calls),
        )
        what = f"a history of {HISTORY_EVENTS} events, p50, us"
        yield Row("history", what, appended["p50"], "PostgreSQL", theirs["p50"], at_most(2))
        yield Row("", "the same, written in batches of 16 KiB", written["p50"], "PostgreSQL", theirs["p50"])

    def _take(self, **calls: tuple[Any, ...] | None) -> list[Series]:
        """Runs each function with its arguments once per turn. A side without one has no figures."""

        def measure(call: tuple[Any, ...], _context: object) -> Figures:
            return call[0](*call[1:])

        finish_writing()
        taken = self._turns.take(**{name: functools.partial(measure, call) for name, call in calls.items() if call})
        return [taken.get(name, defaultdict(list)) for name in calls]

    def _start(self, side: str, start: Callable[[], Any]) -> Any:
        """Returns the loaded server, or `None` if it is not chosen or not installed."""
        try:
            return start() if side in self._options.sides else None
        except Skipped as reason:
            say(f"SKIPPED {side}: {reason}")
            return None

    def _rest(self) -> None:
        finish_writing()
        time.sleep(REST_SECONDS * min(1, self._options.scale))

    def _scaled(self, size: int, least: int = 1000) -> int:
        return max(least, round(size * self._options.scale))


def main(arguments: list[str]) -> int:
    options = _options(arguments)
    rows, status = [], 0
    memory = ready_memory(int(MEGABYTES * options.scale) + SPARE_MEGABYTES)
    with memory, tempfile.TemporaryDirectory(prefix="peers-", dir=options.dir.absolute()) as directory:
        table = Table(Turns(directory, options.turns, 0), options)
        calls = [row for row in CALL_ROWS if row in options.rows]
        parts = {", ".join(calls): table.calls(calls)} if calls else {}
        parts |= {row: getattr(table, row)() for row in ROWS if row in options.rows and row not in CALL_ROWS}
        for name, part in parts.items():
            say(f"==> {name}")
            began = time.monotonic()
            try:
                for row in part:
                    say(str(row))
                    rows.append(row)
            except Failed as failure:
                say(f"FAILED {name}: {failure}")
                status = 1
            say(f"{name} took {time.monotonic() - began:.0f} s")
    print(render(rows))
    return status


def _options(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="run keys",
        description=DESCRIPTION,
        epilog="$FLOWSTONE is the program (default: target/dist/flowstone). PostgreSQL's data is in $TMPDIR.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("rows", nargs="*", metavar="ROW", help="rows to measure (default: all)")
    add("--sides", type=lambda names: names.split(","), default=list(SIDES), metavar="A,B", help="(default: all)")
    add("--turns", type=int, default=5, help="measurements of each side in each row (default: 5)")
    add("--scale", type=float, default=1, help="factor for the numbers of keys and calls (default: 1)")
    add("--limit", type=float, default=100, metavar="SECONDS", help="for loading NATS in `large` (default: 100)")
    add("--dir", type=Path, default=REPOSITORY / "target", help="folder for data (default: target)")
    options = parser.parse_args(arguments)
    for kind, given, known in (("row", options.rows, ROWS), ("side", options.sides, SIDES)):
        for name in given:
            if name not in known:
                parser.error(f"no {kind} is named `{name}`; choose among {', '.join(known)}")
    options.rows = options.rows or ROWS
    if options.turns < 1 or not 0.001 <= options.scale <= 10 or not 1 <= options.limit <= 300:
        parser.error("--turns must be at least 1, --scale from 0.001 to 10, and --limit from 1 to 300")
    if "flowstone" not in options.sides:
        parser.error("--sides must include flowstone")
    if not shutil.which(FLOWSTONE):
        parser.error(f"{FLOWSTONE} is not a program; run `cargo build --profile dist`, or set $FLOWSTONE")
    if not options.dir.is_dir():
        parser.error(f"{options.dir} is not a directory; choose one with --dir")
    return options

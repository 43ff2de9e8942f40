"""Runs both sides, has their records judged, and tries the move."""

import argparse
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from harness import Context, Failed, Skipped, expect_equal
from streams import programs
from streams.debezium import SERVER_SETTINGS
from streams.postgres import Postgres

from . import changes, differences, move, sides
from .sides import FORMATS


def main() -> int:
    parser = argparse.ArgumentParser(
        description="Has Debezium and a pipe read the same changes of PostgreSQL, and compares their records.",
        epilog="$FLOWSTONE names the program. Without it, cargo builds that.",
    )
    parser.add_argument("--keep", action="store_true", help="keep the logs and data also if the run passes")
    keeps, began = parser.parse_args().keep, time.monotonic()
    # Exiting leaves the open context, which ends its processes.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))
    directory = Path(tempfile.mkdtemp(prefix="flowstone-pipes-twin-"))
    problems: list[str] = []
    try:
        sides.class_path()
        programs.build_flowstone()
        with Context(directory) as context:
            _run(context, problems)
    except Skipped as reason:
        print(f"SKIPPED: {reason}, so the twin of Debezium does not run")
    except Failed as failure:
        problems.append(str(failure))
    finally:
        if keeps or problems:
            print(f"logs and data: {directory}")
        else:
            shutil.rmtree(directory)
    for problem in problems:
        print(f"FAILED: {problem}")
    print(f"{len(problems)} problems; {time.monotonic() - began:.0f} s")
    return 1 if problems else 0


def _run(context: Context, problems: list[str]) -> None:
    database = Postgres(context, [*SERVER_SETTINGS, "--fsync=off"])
    database.query(changes.BEFORE_SNAPSHOT)
    theirs, ours = sides.cluster_with_topics(context), sides.cluster_with_topics(context)
    debezium = sides.start_debezium(context, theirs, database)
    pipes = {it: sides.start_pipe(context, ours, sides.pipe_file(context, database, it)) for it in FORMATS}

    def wait_for_step(step: int) -> None:
        for format in FORMATS:
            sides.wait_for_step(pipes[format], ours, format, step)
            sides.wait_for_step(debezium, theirs, format, step)

    wait_for_step(1)
    streaming = "select count(*) from pg_stat_replication where state = 'streaming';"
    debezium.wait_until("the streams", lambda: database.query(streaming) == [[str(2 * len(FORMATS))]])
    database.query(changes.AFTER_SNAPSHOT)
    wait_for_step(2)
    debezium.stop()
    for pipe in pipes.values():
        expect_equal(pipe.stop(), 0, "the pipe's exit code")

    print(f"Debezium {sides.DEBEZIUM}, PostgreSQL {database.query('show server_version;')[0][0]}")
    problems += differences.judge(sides.read(theirs), sides.read(ours))
    print(move.check(context, theirs, database))
    for cluster in context.clusters:
        cluster.expect_no_crash()

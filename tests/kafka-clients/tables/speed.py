"""Measures a writer's processor time and memory beside Iceberg's sink, and its commits as a table grows."""

import itertools
import os
import re
import statistics
import time
from pathlib import Path
from unittest import mock

from harness import Context, check, expect, expect_equal, packages
from harness.process import Process
from systems.support.client import Client
from systems.support.rest import Rest

from .support import readers
from .support.orders import COUNT, TOTALS, Orders
from .support.sink import Sink
from .support.table import Table, directory

COMMITS = int(os.environ.get("TABLES_COMMITS", "1440"))


def _seconds(process: Process) -> float:
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def _figures(name: str, process: Process, rows: int, seconds_before: float = 0) -> str:
    [peak] = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
    rate = rows / (_seconds(process) - seconds_before)
    return f"{name}, {rows} rows: {rate:.0f} for each processor second, at most {int(peak) >> 10} MiB"


@check("tables-speed/rows", default=False)
def cost_of_a_row(context: Context) -> str:
    cluster = context.cluster()
    orders = Orders(context, cluster, 6)

    def copy(count: int) -> str:
        while orders.count < count:
            orders.write(min(50_000, count - orders.count), version=2)
        table = Table(context, cluster, directory(context), "orders")
        writer = table.writer()
        writer.wait_until("all rows", lambda: sum(map(int, re.findall(r"committed (\d+)", writer.errors()))) == count)
        figures = _figures("Flowstone", writer, count)
        writer.stop()
        expect_equal(readers.query(table, TOTALS).fetchone(), orders.ledger(), "totals")
        return f"{figures}; {table.describe()['bytes'] >> 20} MiB of Parquet"

    lines = [copy(COUNT // 2), copy(COUNT)]
    # The JVM gets its optimizing compiler and its default collector. Its start is not counted.
    with mock.patch.object(packages, "JVM_OPTIONS", []):
        sink = Sink(context, cluster)
    started = _seconds(sink.worker.process)
    sink.start()
    sink.worker.process.wait_until("a third of the rows", lambda: sink.rows() >= COUNT // 3, 600)
    cold_rows, warmed = sink.rows(), _seconds(sink.worker.process)
    sink.worker.process.wait_until("all rows", lambda: sink.rows() >= COUNT, 600)
    lines.append(_figures("Iceberg's sink", sink.worker.process, COUNT, started))
    if cold_rows < COUNT:
        lines.append(_figures("the sink after warming up", sink.worker.process, COUNT - cold_rows, warmed))
    expect_equal(sink.count_and_total(), (orders.count, orders.total), "the sink's count and total")
    return "\n".join(lines)


@check("tables-speed/commits", default=False)
def cost_of_a_commit(context: Context) -> str:
    cluster = context.cluster(1)
    client = Client(context, cluster.bootstrap)

    def commit(name: str, *flags: str) -> tuple[list[float], int]:
        """Returns the time of each commit in milliseconds, and the number of data files at the end."""
        cluster.create_topic(name)
        table, port, sums = Table(context, cluster, directory(context), name), context.free_port(), [0.0]
        # So the number of snapshots stays the same, as it does after a writer's first hour.
        writer = table.writer("--commit-every=10ms", "--keep-snapshots=0s", f"--metrics=127.0.0.1:{port}", *flags)
        writer.wait_until("readiness", lambda: Rest(port).serves("/readyz"))
        for number in range(1, COMMITS + 1):
            client.write(name, [{"value": f"record {number}"}])
            deadline = time.monotonic() + 60
            while f'commits_total{{table="{name}"}} {number}\n' not in (text := Rest(port).call("GET", "/metrics")):
                expect(time.monotonic() < deadline, f"commit {number} does not come")
                time.sleep(0.005)
            sums.append(1000 * float(re.findall(r"commit_seconds_total\S* (\S+)", text)[0]))
        writer.stop()
        expect_equal(readers.query(table, "SELECT count(*) FROM {}").fetchone(), (COMMITS,), "rows")
        return [later - earlier for earlier, later in itertools.pairwise(sums)], table.describe()["files"]

    # With this size, each file counts as large, and is never merged.
    (times, files), (_, merged) = commit("growing", "--commit-size=1KiB"), commit("merged")
    early, late = (statistics.median(times[end - COMMITS // 30 : end]) for end in (COMMITS // 10, COMMITS))
    return (
        f"a commit takes {early:.1f} ms with {files // 10} files, and {late:.1f} ms with {files}\n"
        f"after {COMMITS} commits, upkeep has left {merged} data files"
    )

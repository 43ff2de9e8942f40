"""Three writers copy orders while writers and brokers are killed and the lake is away. DuckDB must find the ledger."""

import contextlib
import functools
import os
import random
import signal
import time
from collections.abc import Callable

from harness import Context, check, expect, expect_equal, wait_for
from systems.support.rest import Rest

from .support import readers
from .support.orders import COUNT, TOTALS, Orders
from .support.table import Lake, Table, bucket, catalog

OUTAGE_SECONDS = int(os.environ.get("TABLES_OUTAGE_SECONDS", "60"))
STEPS = 12


def table_equals_the_ledger(lake: Callable[[Context], Lake], context: Context) -> str:
    cluster, choose = context.cluster(3, {"group.session_timeout": "3s"}), random.Random(1)
    orders, table = Orders(context, cluster, 6), Table(context, cluster, lake(context), "orders")
    ports = [context.free_port() for _ in range(3)]
    flags = ["--commit-every", "1s", "--keep-snapshots", "20s", "--metrics"]
    writers = [table.writer(*flags, f"127.0.0.1:{port}") for port in ports]

    def ready() -> int:
        for writer in writers:
            writer.expect_running()
        return sum(Rest(port).serves("/readyz") for port in ports)

    def write_up_to(count: int, version: int) -> None:
        orders.write(500, version, aborts=True)
        while orders.count < count:
            orders.write(min(20_000, count - orders.count), choose.choice([version, version, 1]), bad=1)

    for step in range(STEPS):
        wait_for("three ready writers", lambda: ready() == 3)
        victim, version = choose.randrange(3), 1 + 3 * step // STEPS
        write_up_to(COUNT * (2 * step + 1) // (2 * STEPS), version)
        with contextlib.ExitStack() as afterwards:
            if step == 6:
                afterwards.enter_context(table.lake.away())
                if OUTAGE_SECONDS >= 60:
                    afterwards.callback(lambda: expect_equal(ready(), 0, "ready writers without a lake"))
                afterwards.callback(time.sleep, OUTAGE_SECONDS)
            elif step == 2:
                writers[victim].signal(signal.SIGSTOP)
                afterwards.callback(writers[victim].signal, signal.SIGCONT)
                afterwards.callback(table.wait_until_current)
            elif step % 4 == 1:
                cluster.brokers[step // 4].kill()
                afterwards.callback(cluster.brokers[step // 4].restart)
            else:
                writers[victim].kill()
                writers[victim] = table.writer(*flags, f"127.0.0.1:{ports[victim]}")
            write_up_to(COUNT * (step + 1) // STEPS, version)

    table.wait_until_current()
    expect_equal(readers.query(table, TOTALS).fetchone(), orders.ledger(), "totals")
    table.json("verify")
    [erased] = table.json("erase", "customer-0", "--yes")["rows"]
    expect(erased > 0, "the key had no rows")
    expect_equal([writer.stop() for writer in writers], [0] * 3, "the writers' exit codes")
    expect_equal(readers.rows_in_any_file(table, "customer-0"), 0, "rows of the erased key")
    expect_equal(readers.query(table, TOTALS).fetchone()[0], COUNT - erased, "other orders")
    return f"{COUNT} orders and {orders.ledger()[4]} bad records in {table.describe()['files']} files; {erased} erased"


for kind in (bucket, catalog):
    check(f"tables/kills/{kind.__name__}", default=False)(functools.partial(table_equals_the_ledger, kind))

"""Kafka Connect: Iceberg's sink writes a table, and Debezium's changes give a database's table back through the view."""

import random
import sys

from harness import Context, check, expect_equal
from harness.paths import REPOSITORY

from .support import readers
from .support.orders import Orders
from .support.sink import Sink
from .support.table import Table, directory


@check("tables/sink", default=False)
def sink_copies_committed_records(context: Context) -> None:
    cluster = context.cluster()
    orders, sink = Orders(context, cluster, 3), Sink(context, cluster)
    sink.start()
    for version in (1, 2):
        orders.write(100, version, aborts=True)
        orders.write(1000, version)
        sink.worker.wait_until("the sink's commit", lambda: sink.rows() >= orders.count)
        cluster.leader("orders").restart()
    expect_equal(sink.count_and_total(), (orders.count, orders.total), "count and total")


@check("tables/debezium", default=False)
def view_equals_the_database(context: Context) -> str:
    sys.path.append(str(REPOSITORY / "tests/streams"))
    from streams.debezium import SERVER_SETTINGS, Debezium
    from streams.postgres import Postgres

    database, cluster, lake = Postgres(context, SERVER_SETTINGS), context.cluster(), directory(context)
    debezium, choose = Debezium(context, cluster, database), random.Random(1)

    def compare(name: str, after: str) -> str:
        database.query(f"CREATE TABLE {name} (id int PRIMARY KEY, n int); INSERT INTO {name} VALUES (0, 0);")
        debezium.capture(name, 3, with_schemas="payload" in after)
        changes = [
            "INSERT INTO {0} VALUES ({1}, {2}) ON CONFLICT (id) DO UPDATE SET n = {2};",
            "INSERT INTO {0} VALUES ({1}, {2}) ON CONFLICT DO NOTHING;",
            "UPDATE {0} SET id = 1000 + {2} WHERE id = {1};",
            "DELETE FROM {0} WHERE id = {1};",
        ]
        database.query("\n".join(choose.choice(changes).format(name, choose.randrange(200), n) for n in range(2000)))
        wanted = [tuple(row) for row in database.query(f"SELECT id, n FROM {name}")]
        table, duckdb = Table(context, cluster, lake, f"db.public.{name}"), readers.duckdb()

        def is_equal() -> bool:
            table.copy()
            duckdb.sql(cluster.cli(*table.command("describe", "--sql")))
            found = duckdb.sql(f"""SELECT value->>'{after}.id', value->>'{after}.n' FROM "{table.name}_now" """)
            return sorted(found.fetchall(), key=str) == sorted(wanted, key=str)

        debezium.worker.wait_until(f"a view that equals {name}", is_equal)
        return f"{name}: {len(wanted)} rows from {table.describe()['rows']} changes"

    return f"{compare('plain', '$.after')}; {compare('wrapped', '$.payload.after')}"

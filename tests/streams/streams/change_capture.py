"""An app joins and counts two tables that Debezium captures, while it is killed. It must agree with SQL."""

import base64
import json
import random
import shutil
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from harness import Context, Failed, expect, wait_for
from harness.cluster import Cluster
from harness.process import Process

from . import debezium, programs
from .postgres import Postgres

COUNTRIES = [f"country-{number}" for number in range(40)]
# Random statements use the ids from 1 to these. At first, every second id has a row.
CUSTOMER_IDS, ORDER_IDS = 200, 4000
# No constraint guards the foreign key. So an order may come before its customer, and stay after it.
SCHEMA = f"""
    create table customers (id bigint primary key, name text not null, country text not null);
    create table orders (id bigint primary key, customer_id bigint, cents bigint not null);
    insert into customers select id, 'Zoë "' || id || '"', 'country-' || id % {len(COUNTRIES)}
    from generate_series(1, {CUSTOMER_IDS}, 2) as id;
    insert into orders select id, nullif(id / 2 % {CUSTOMER_IDS}, 0), id from generate_series(1, {ORDER_IDS}, 2) as id;
"""
JOINED = "from orders join customers on customers.id = customer_id"
# For each output, the query that selects its keys and values.
QUERIES = {
    "sales": f"select orders.id, json_build_object('name', name, 'country', country, 'cents', cents) {JOINED}",
    "sales-by-country": f"select country, count(*) {JOINED} group by country",
}
# Orders in one probe, each with a customer of its own. They are enough to pass through every task.
PROBE_ORDERS = 30


def check(context: Context, kills: int) -> str:
    program = programs.example("change_capture")
    database = Postgres(context, debezium.SERVER_SETTINGS)
    database.query(SCHEMA)
    cluster = context.cluster()
    connect = debezium.Debezium(context, cluster, database)
    connect.capture("customers", partitions=3, with_schemas=True)
    connect.capture("orders", partitions=4, with_schemas=False)
    app = Sales(context, cluster, database, connect, program)
    app.work_under_kills(kills)
    rows = app.expect_results_of_sql()

    lines = [f"{kills} kills of a process, once with its state folder lost: {rows} equal the queries in SQL"]
    for table in ("customers", "orders"):
        events = connect.events(table)
        lines.append(f"{table}: {', '.join(f'{events[kind]} {kind}' for kind in debezium.ALL_KINDS)}")
        expect(all(events[kind] for kind in debezium.ALL_KINDS), f"a kind of event is missing in {lines[-1]}")
    [[null, dangling]] = database.query(
        "select count(*) - count(customer_id), count(customer_id) - count(customers.id) "
        "from orders left join customers on customers.id = customer_id"
    )
    return "\n".join([*lines, f"at the end, {null} orders name no customer, and {dangling} one that does not exist"])


class Sales:
    """Two processes of the example `change_capture`."""

    def __init__(
        self, context: Context, cluster: Cluster, database: Postgres, connect: debezium.Debezium, program: Path
    ) -> None:
        self._context, self._cluster, self._database, self._connect = context, cluster, database, connect
        self._program = program
        for topic in QUERIES:
            cluster.create_topic(topic, 2)
        self._folders = [context.path(f"folder-{number}") for number in range(2)]
        self._processes = [self._start(number) for number in range(2)]
        self._probed = 0

    def work_under_kills(self, kills: int) -> None:
        is_over = threading.Event()
        session = self._database.session()

        def feed() -> None:
            statements = _statements(random.Random(1))
            while not is_over.wait(0.02):
                session.send(f"{next(statements)};\n")

        with ThreadPoolExecutor(1) as pool:
            feeding = pool.submit(feed)
            try:
                self._wait_until_both_work()
                for turn in range(kills):
                    number = turn % 2
                    self._processes[number].kill()
                    if turn == kills // 2:
                        shutil.rmtree(self._folders[number] / "flowstone-state")
                    self._processes[number] = self._start(number)
                    self._wait_until_both_work()
            finally:
                is_over.set()
        feeding.result()
        session.finish()

    def expect_results_of_sql(self) -> str:
        """Waits until the outputs are right. They must still be right when the app has read everything."""
        wanted = {
            topic: {key: json.loads(value) for key, value in self._database.query(query)}
            for topic, query in QUERIES.items()
        }

        def differences() -> list[str]:
            return [line for topic, rows in wanted.items() for line in _differences(topic, self._table(topic), rows)]

        try:
            self._wait_for("the results of SQL", lambda: not differences())
            self._wait_for("no lag", lambda: not any(row["lag"] for row in self._cluster.json("group", "lag", "sales")))
            expect(not differences(), "the results were right, and have changed again")
        except Failed as failure:
            wrong = differences()
            raise Failed("\n".join([str(failure), f"rows that differ: {len(wrong)}", *wrong[:10]])) from None
        return " and ".join(f"{len(rows)} rows of `{topic}`" for topic, rows in wanted.items())

    def _wait_until_both_work(self) -> None:
        """Waits until each process has tasks, and new rows have passed through all steps."""

        def is_shared() -> bool:
            members = self._cluster.json("group", "describe", "sales")["members"]
            return len(members) == 2 and all(member["owned"] for member in members)

        self._probe()
        self._wait_for("tasks in both processes", is_shared)
        self._probe()

    def _probe(self) -> None:
        """Adds orders of new customers, and waits for their count. They get ids that no random statement uses."""
        first = ORDER_IDS + 1 + self._probed
        self._probed += PROBE_ORDERS
        ids = f"generate_series({first}, {first + PROBE_ORDERS - 1}) as id"
        self._database.query(f"""
            insert into orders select id, id, 0 from {ids};
            insert into customers select id, 'probe', 'probe' from {ids};
        """)
        self._wait_for(
            f"a count of {self._probed} probes", lambda: self._table("sales-by-country").get("probe") == self._probed
        )

    def _table(self, topic: str) -> dict[str, Any]:
        """Returns the newest committed value of each key that is not deleted."""
        newest = {_key(record["key"], topic): record["value"] for record in self._cluster.records(topic)}
        return {key: json.loads(value) for key, value in newest.items() if value is not None}

    def _start(self, number: int) -> Process:
        self._folders[number].mkdir(exist_ok=True)
        environment = {"FLOWSTONE_SERVER": self._cluster.servers}
        return self._context.start([self._program], f"sales-{number}", environment, self._folders[number])

    def _wait_for(self, what: str, condition: Callable[[], bool]) -> None:
        def holds() -> bool:
            for process in [*self._processes, self._connect.worker.process]:
                process.expect_running()
            return condition()

        wait_for(what, holds)


def _key(key: Any, topic: str) -> str:
    """Returns a key of `consume -o json` as PostgreSQL prints it. An id is a number in eight bytes."""
    if topic != "sales":
        return key
    return str(int.from_bytes(key.encode() if isinstance(key, str) else base64.b64decode(key["base64"]), "big"))


def _differences(topic: str, found: dict[str, Any], wanted: dict[str, Any]) -> list[str]:
    keys = sorted(key for key in found.keys() | wanted.keys() if found.get(key) != wanted.get(key))
    return [f"{topic} has {found.get(key)} for {key}, and SQL {wanted.get(key)}" for key in keys]


def _statements(choose: random.Random) -> Iterator[str]:
    """Yields changes without end. A change has no effect if its row is missing, or its new id is taken."""
    while True:
        customer, other_customer = (choose.randint(1, CUSTOMER_IDS) for _ in range(2))
        # Half of the changes go to a few orders, so that they follow each other while the first is still on its way.
        order, other_order = (choose.randint(1, choose.choice([10, ORDER_IDS])) for _ in range(2))
        parent = "null" if choose.random() < 0.15 else customer
        country, number = choose.choice(COUNTRIES), choose.randrange(100_000)
        weights = {
            f"insert into customers values ({customer}, 'new {number}', '{country}') on conflict do nothing": 2,
            f"update customers set country = '{country}' where id = {customer}": 2,
            f"update customers set name = 'renamed {number}' where id = {customer}": 1,
            f"delete from customers where id = {customer}": 1,
            _change_id("customers", customer, other_customer): 2,
            f"insert into orders values ({order}, {parent}, {number}) on conflict do nothing": 8,
            f"update orders set customer_id = {parent} where id = {order}": 10,
            f"update orders set cents = {number} where id = {order}": 3,
            f"delete from orders where id = {order}": 4,
            _change_id("orders", order, other_order): 3,
            # Two moves in one transaction.
            f"begin; update orders set customer_id = {customer} where id = {order}; "
            f"update orders set customer_id = {other_customer} where id = {order}; commit": 4,
        }
        yield from choose.choices(list(weights), list(weights.values()))


def _change_id(table: str, old: int, new: int) -> str:
    return f"update {table} set id = {new} where id = {old} and not exists (select from {table} where id = {new})"

"""Debezium follows MariaDB while each broker is killed in turn, and then recovers its schema history."""

import json
import secrets

from harness import check, expect_equal, packages

from .support import jvm
from .support.client import Client
from .support.connect_worker import Worker
from .support.mariadb import MariaDb


def _connector(cluster, database, password):
    return {
        "connector.class": "io.debezium.connector.mariadb.MariaDbConnector",
        "database.hostname": "127.0.0.1",
        "database.port": database.port,
        "database.user": "debezium",
        "database.password": password,
        "database.server.id": 2,
        "database.include.list": "shop",
        "topic.prefix": "db",
        "schema.history.internal.kafka.bootstrap.servers": cluster.bootstrap,
        "schema.history.internal.kafka.topic": "schema-history",
        "topic.creation.default.partitions": 1,
        "topic.creation.default.replication.factor": -1,
        # Heartbeats go to a topic whose name begins with two underscores.
        "heartbeat.interval.ms": 1000,
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
    }


def _changes(reader):
    """Returns the operation and row of each event, or `None` for a tombstone. Debezium may repeat events."""
    changes = []
    for value in reader.values():
        event = value and json.loads(value)
        change = event and (event["op"], event["after"] or event["before"])
        if change not in changes:
            changes.append(change)
    return changes


@check("systems/debezium", default=False)
def changes_arrive_through_restarts(context):
    database = MariaDb(context)
    # The connector depends on the version of Connect that it was built for.
    class_path = packages.maven("io.debezium:debezium-connector-mariadb:3.8.0.Final", *jvm.LOGGING)
    cluster = context.cluster()
    client = Client(context, cluster.bootstrap)
    password = secrets.token_hex(8)
    database.run(
        f"CREATE USER debezium@'127.0.0.1' IDENTIFIED BY '{password}'",
        "GRANT SELECT, RELOAD, SHOW DATABASES, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO debezium@'127.0.0.1'",
        "CREATE DATABASE shop",
        "CREATE TABLE shop.orders (id INT PRIMARY KEY)",
        "INSERT INTO shop.orders VALUES (0)",
    )
    expected = [("r", {"id": 0})]
    worker = Worker(context, class_path, cluster)
    worker.wait_until_ready()
    worker.add_connector("shop", _connector(cluster, database, password))
    orders = client.reader("db.shop.orders")

    def expect_changes():
        worker.wait_until(f"{len(expected)} changes", lambda: len(_changes(orders)) >= len(expected))
        expect_equal(_changes(orders), expected, "changes")

    def insert(column):
        rows = [{"id": id, column: id * 10} for id in range(len(expected), len(expected) + 20)]
        database.run(*(f"INSERT INTO shop.orders VALUES ({row['id']}, {row[column]})" for row in rows))
        expected.extend(("c", row) for row in rows)

    expect_changes()
    database.run("ALTER TABLE shop.orders ADD price INT")
    insert("price")
    expect_changes()
    worker.wait_until("a heartbeat", client.reader("__debezium-heartbeat.db").records)
    for broker in cluster.brokers:
        broker.kill()
        insert("price")
        expect_changes()
        broker.restart()
        cluster.wait_until_healthy()
    worker.process.stop()

    # The binary log has no column names. After the renaming, only the schema history has the name `price`.
    insert("price")
    database.run("ALTER TABLE shop.orders RENAME COLUMN price TO cents")
    insert("cents")
    database.run("UPDATE shop.orders SET cents = 5 WHERE id = 1", "DELETE FROM shop.orders WHERE id = 2")
    expected += [("u", {"id": 1, "cents": 5}), ("d", {"id": 2, "cents": 20}), None]
    # Debezium waits for a record at the history's last offset, so an election must not take an offset.
    cluster.leader("schema-history").restart()
    worker = Worker(context, class_path, cluster)
    worker.wait_until_ready()
    expect_changes()
    return f"{len(expected)} changes in order, {len(orders.records()) - len(expected)} repeated"

"""Debezium in a worker of Kafka Connect, which writes the changes of PostgreSQL's tables to `db.public.TABLE`."""

import json
from collections import Counter

from harness import Context, packages
from harness.cluster import Cluster
from systems.support import jvm
from systems.support.connect_worker import Worker

from .postgres import Postgres

# Connect has the version that the connector was built for.
ARTIFACTS = ["io.debezium:debezium-connector-postgres:3.8.0.Final", f"org.apache.kafka:connect-runtime:{jvm.KAFKA}"]
# PostgreSQL needs these settings.
SERVER_SETTINGS = ["--wal_level=logical"]
KINDS = {"r": "rows of snapshots", "c": "inserts", "u": "updates", "d": "deletes"}
ALL_KINDS = [*KINDS.values(), "tombstones", "changed keys"]


class Debezium:
    def __init__(self, context: Context, cluster: Cluster, database: Postgres) -> None:
        self._cluster, self._database = cluster, database
        self.worker = Worker(context, packages.maven(*ARTIFACTS, *jvm.LOGGING), cluster)
        self.worker.wait_until_ready()

    def capture(self, table: str, partitions: int, with_schemas: bool, more: dict[str, str] | None = None) -> None:
        """Starts a connector for one table, and waits for the first row of its snapshot. `more` are further settings."""
        self._cluster.create_topic(_topic(table), partitions)
        settings = {
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "database.hostname": "127.0.0.1",
            "database.port": self._database.port,
            "database.user": "postgres",
            "database.dbname": "postgres",
            "plugin.name": "pgoutput",
            "topic.prefix": "db",
            "table.include.list": f"public.{table}",
            # Connectors of one database must differ in these names.
            "slot.name": table,
            "publication.name": table,
            "custom.metric.tags": f"table={table}",
        }
        for part in ("key", "value"):
            settings[f"{part}.converter"] = "org.apache.kafka.connect.json.JsonConverter"
            if not with_schemas:
                settings[f"{part}.converter.schemas.enable"] = "false"
        self.worker.add_connector(table, settings | (more or {}))
        self.worker.wait_until(f"the snapshot of {table}", lambda: self._cluster.records(_topic(table), "-n", 1))

    def events(self, table: str) -> Counter[str]:
        """Returns how many events of each of `ALL_KINDS` the table's topic has."""
        kinds: Counter[str] = Counter()
        for record in self._cluster.records(_topic(table)):
            event = record["value"] and json.loads(record["value"])
            kinds[KINDS[event.get("payload", event)["op"]] if event else "tombstones"] += 1
            kinds["changed keys"] += any(header["key"] == "__debezium.oldkey" for header in record.get("headers", []))
        return kinds


def _topic(table: str) -> str:
    return f"db.public.{table}"

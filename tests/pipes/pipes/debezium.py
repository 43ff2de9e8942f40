"""Debezium in its cheapest form: one standalone worker, at least once, and JSON without schemas."""

from harness import Context, packages
from harness.clients import LOGGING
from harness.cluster import Cluster
from streams.debezium import ARTIFACTS
from systems.support import jvm
from systems.support.connect_worker import Worker
from systems.support.rest import Rest

from .postgres import Database

# Those of Kafka's `connect-standalone.sh`. The checks' usual options would leave out the optimizing compiler.
JVM_OPTIONS = ["-Xms256M", "-Xmx2G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]


class Debezium(Worker):
    def __init__(self, context: Context, cluster: Cluster) -> None:
        port = context.free_port()
        settings = {
            "bootstrap.servers": cluster.bootstrap,
            "listeners": f"http://127.0.0.1:{port}",
            "offset.storage.file.filename": context.path("offsets"),
            "plugin.discovery": "service_load",
        }
        for part in ("key", "value"):
            settings[f"{part}.converter"] = "org.apache.kafka.connect.json.JsonConverter"
            settings[f"{part}.converter.schemas.enable"] = "false"
        command = [packages.tool("java"), *JVM_OPTIONS, f"-Djava.io.tmpdir={context.directory}"]
        command += ["-cp", packages.maven(*ARTIFACTS, *LOGGING), "org.apache.kafka.connect.cli.ConnectStandalone"]
        self.process = context.start([*command, jvm.properties(context, "worker", settings)], name="debezium")
        self._rest = Rest(port)
        self.wait_until_ready()

    def capture(self, name: str, source: Database, more: dict[str, str]) -> None:
        """Reads the publication `measured` from the slot `name`, into `NAME.public.TABLE`. `more` are settings."""
        settings = {
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "database.hostname": "127.0.0.1",
            "database.port": source.server.port,
            "database.user": "postgres",
            "database.dbname": source.name,
            "plugin.name": "pgoutput",
            "publication.name": "measured",
            "slot.name": name,
            "topic.prefix": name,
            "snapshot.mode": "no_data",
        }
        self.add_connector(name, settings | more)

    def expect_working(self) -> None:
        self.process.expect_running()
        self.wait_until("its status", lambda: True)

    def remove(self, name: str) -> None:
        self._rest.call("DELETE", f"/connectors/{name}")

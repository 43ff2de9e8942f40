"""Starts Debezium and pipes, and reads their topics. Each side has a cluster, so that their names can be the same."""

import json
import re
from dataclasses import dataclass

from harness import Context, expect, packages
from harness.cluster import Cluster
from harness.process import Process
from streams.debezium import ARTIFACTS
from streams.postgres import Postgres
from systems.support import jvm

from .changes import LAST, MOVED, TABLES, name

# Each format has a connector and a pipe of its name.
FORMATS = ["json", "connect"]
DEBEZIUM = ARTIFACTS[0].rpartition(":")[2]


@dataclass(frozen=True)
class Record:
    partition: int
    key: str | None
    value: str | None
    headers: dict[str, str]


# The records by format and table.
type Topics = dict[tuple[str, str], list[Record]]


def topic(format: str, table: str) -> str:
    return re.sub(r"[^\w.-]", "_", f"{format}.public.{table}", flags=re.ASCII)


def class_path() -> str:
    return str(packages.maven(*ARTIFACTS, *jvm.LOGGING))


def cluster_with_topics(context: Context) -> Cluster:
    cluster: Cluster = context.cluster(size=1)
    plain = [topic(format, table) for format in FORMATS for table in TABLES if table != MOVED]
    cluster.cli("topic", "create", *plain, "-p", 1)
    cluster.cli("topic", "create", *(topic(it, MOVED) for it in FORMATS), "-p", 3, "-c", "cleanup.policy=compact")
    return cluster


def start_debezium(context: Context, cluster: Cluster, database: Postgres) -> Process:
    """Starts a standalone worker of Kafka Connect with a connector for each format."""
    converter = "org.apache.kafka.connect.json.JsonConverter"
    worker = {
        "bootstrap.servers": cluster.bootstrap,
        "listeners": f"http://127.0.0.1:{context.free_port()}",
        "offset.storage.file.filename": context.path("offsets"),
        "key.converter": converter,
        "value.converter": converter,
        "plugin.discovery": "service_load",
    }
    files = [jvm.properties(context, "worker", worker)]
    for format in FORMATS:
        connector = {
            "name": format,
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "database.hostname": "127.0.0.1",
            "database.port": database.port,
            "database.user": "postgres",
            "database.dbname": "postgres",
            "plugin.name": "pgoutput",
            "topic.prefix": format,
            "slot.name": f"debezium_{format}",
            "publication.name": f"debezium_{format}",
            "publish.via.partition.root": "true",
            "table.include.list": ",".join(f"public.{table}".replace("é", ".") for table in TABLES),
            "key.converter": converter,
            "value.converter": converter,
        }
        if format == "json":
            connector |= {"key.converter.schemas.enable": "false", "value.converter.schemas.enable": "false"}
        else:
            connector["skipped.operations"] = "none"
        files.append(jvm.properties(context, format, connector))
    main = "org.apache.kafka.connect.cli.ConnectStandalone"
    process: Process = jvm.start(context, "debezium", class_path(), "-Duser.timezone=UTC", main, *files)
    return process


def pipe_file(context: Context, database: Postgres, pipe: str, **more: str | bool) -> str:
    """Writes the file of a pipe. `more` adds to its `[from]`, or replaces a part of that."""
    settings = {"postgres": database.address, "tables": [name(table) for table in TABLES], "format": pipe}
    settings |= {"types": "debezium", "unchanged": "placeholder"}
    lines = [f"{key} = {json.dumps(value)}" for key, value in {**settings, **more}.items()]
    path = context.path(f"{pipe}.toml")
    path.write_text("\n".join([f'name = "{pipe}"', "[from]", *lines, ""]))
    return str(path)


def start_pipe(context: Context, cluster: Cluster, file: str) -> Process:
    process: Process = context.start(cluster.command("pipe", "run", file), name="pipe")
    return process


def wait_for_step(writer: Process, cluster: Cluster, format: str, step: int) -> None:
    """Waits until `writer` has written the row `step` of the table `LAST`."""

    def has_arrived() -> bool:
        cause = writer.errors().partition("Task threw an uncaught and unrecoverable exception")[2]
        expect(not cause, f"Debezium has failed: {cause:.3000}")
        return any(f'{{"id":{step}}}' in record["key"] for record in cluster.records(topic(format, LAST)))

    writer.wait_until(f"step {step} in the format {format}", has_arrived, jvm.START_TIMEOUT)


def read(cluster: Cluster) -> Topics:
    """Returns all records. Those of a topic are in the order of their partitions and offsets."""
    places = {topic(format, table): (format, table) for format in FORMATS for table in TABLES}
    topics: Topics = {place: [] for place in places.values()}
    # A record's text may have other ends of lines than `\n`.
    lines = cluster.cli("consume", *places, "-e", "-o", "json").split("\n")[:-1]
    for it in sorted(map(json.loads, lines), key=lambda it: (it["partition"], it["offset"])):
        headers = {header["key"]: str(header["value"]) for header in it.get("headers", [])}
        topics[places[it["topic"]]].append(Record(it["partition"], it["key"], it["value"], headers))
    return topics

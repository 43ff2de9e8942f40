"""The servers of `run queues`, and their measurements. Rates are thousands of jobs per second."""

import itertools
import json
import re
from datetime import datetime
from pathlib import Path

from harness import Context, expect, packages, tools
from harness.cluster import Cluster
from streams.postgres import Postgres

from . import nats, servers

Figures = dict[str, float]

JOB_BYTES = 100
WORKERS, JOBS, SINGLE_WORKERS = 4, 500, 16
TIMEOUT = 600
# One broker, whose members get their partitions at once.
KAFKA_SETTINGS = {
    "share.coordinator.state.topic.min.isr": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    "group.share.heartbeat.interval.ms": 500,
    "group.share.min.heartbeat.interval.ms": 500,
}

_group_numbers = itertools.count()


def bench(context: Context, cluster: Cluster, *options: object) -> Figures:
    """Runs `flowstone bench`."""
    command = cluster.command("bench", *options, "--size", JOB_BYTES, "--partitions", 1, "-o", "json")
    report = json.loads(context.run(command, timeout=TIMEOUT))
    return {"k/s": report["records_per_second"] / 1000, "p50": 1000 * report["latency_ms"]["p50"]}


def start_kafka(context: Context) -> str:
    return servers.start_kafka(context, settings=KAFKA_SETTINGS)


class ShareConsumers:
    """Kafka's own tools at Kafka or Flowstone. Each measurement reads the same topic with a new share group."""

    def __init__(self, context: Context, address: str, records: int) -> None:
        self._context, self._address, self._records = context, address, records
        self._tool("topics", "--create", "--topic", "jobs", "--partitions", 1, "--replication-factor", 1)
        payload = context.path("payload")
        payload.write_text("x" * JOB_BYTES)
        options = ["--topic", "jobs", "--num-records", records, "--payload-file", payload, "--throughput", -1]
        self._tool("producer-perf-test", *options, "--command-property", "linger.ms=5")

    def work(self) -> Figures:
        """The first third does not count: the tool joins its group, and its JVM compiles."""
        group = f"workers-{next(_group_numbers)}"
        options = ["--entity-type", "groups", "--entity-name", group, "--add-config"]
        self._tool("configs", "--alter", *options, "share.auto.offset.reset=earliest")
        options = ["--topic", "jobs", "--group", group, "--num-records", str(self._records), "--show-detailed-stats"]
        output = self._tool("share-consumer-perf-test", *options, "--reporting-interval", 100, "--timeout", 120_000)
        rows = [line.split(", ") for line in output.splitlines() if " for share consumer " in line]
        points = [(datetime.strptime(row[1], "%Y-%m-%d %H:%M:%S:%f"), int(row[5])) for row in rows]
        points = [point for point in points if point[1] >= self._records // 3]
        expect(len(points) >= 2, f"the tool reported too little progress; raise --scale:\n{output[-2000:]}")
        (began, first), (ended, last) = points[0], points[-1]
        return {"k/s": (last - first) / (ended - began).total_seconds() / 1000}

    def _tool(self, name: str, *arguments: object) -> str:
        options = ["-Xmx1g"] if name.endswith("perf-test") else packages.JVM_OPTIONS
        main = (tools.CLASSES | {"producer-perf-test": "org.apache.kafka.tools.ProducerPerformance"})[name]
        java = [packages.tool("java"), *options, "-cp", tools.class_path(), main, "--bootstrap-server", self._address]
        return str(self._context.run([*java, *arguments], name=name, timeout=TIMEOUT))


def start_nats(context: Context) -> str:
    return str(nats.start(context, context.path("nats-data"), nats.NOT_FLUSHED)[0])


def start_rabbitmq(context: Context) -> str:
    """Its defaults listen on all interfaces, and leave a port mapper running. Here all is on loopback, and ends."""
    server, epmd = packages.tool("rabbitmq-server"), packages.tool("epmd")
    port, epmd_port, node_port = (context.free_port() for _ in range(3))
    home = context.path("rabbitmq")
    home.mkdir()
    (home / "rabbitmq.conf").write_text(f"listeners.tcp.default = 127.0.0.1:{port}\n")
    (home / "plugins").write_text("[].\n")
    settings = {
        "HOME": home,
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": epmd_port,
        "ERL_FLAGS": "-kernel inet_dist_use_interface {127,0,0,1}",
        "RABBITMQ_NODENAME": "rabbit@localhost",
        "RABBITMQ_DIST_PORT": node_port,
        "RABBITMQ_CONFIG_FILE": home / "rabbitmq.conf",
        "RABBITMQ_ENABLED_PLUGINS_FILE": home / "plugins",
        "RABBITMQ_MNESIA_BASE": home / "data",
        "RABBITMQ_LOG_BASE": home,
        "RABBITMQ_LOGS": "-",
    }
    environment = {key: str(value) for key, value in settings.items()}
    context.start([epmd], env=environment)
    context.start([server], env=environment).wait_for_text("Server startup complete", TIMEOUT)
    return f"127.0.0.1:{port}"


def workers(context: Context, protocol: str, address: str, records: int) -> Figures:
    """Fills a queue of `nats` or `rabbitmq`, and lets workers finish it."""
    program = packages.go_build(Path(__file__).resolve().parent.parent / "queue-workers", ".")
    options = ["-server", address, "-records", records, "-workers", WORKERS, "-jobs", JOBS, "-size", JOB_BYTES]
    report = json.loads(context.run([program, *options, protocol], name="queue-workers", timeout=TIMEOUT))
    return {"k/s": report["records"] / report["seconds"] / 1000}


def skip_locked(context: Context, server: Postgres, records: int) -> Figures:
    """Fills a new table, and lets `pgbench` delete each row in a transaction of its own."""
    server.query(f"""
        DROP TABLE IF EXISTS jobs;
        CREATE TABLE jobs (id bigint PRIMARY KEY, value text);
        INSERT INTO jobs SELECT n, repeat('x', {JOB_BYTES}) FROM generate_series(1, {records}) n;
        VACUUM ANALYZE jobs;
        CHECKPOINT;
    """)
    script = context.path("script.sql")
    oldest = "SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED LIMIT 1"
    script.write_text(f"DELETE FROM jobs WHERE id = ({oldest}) RETURNING value;\n")
    options = ["--no-vacuum", "--protocol=prepared", f"--client={SINGLE_WORKERS}", "--jobs=2", f"--file={script}"]
    options += [f"--transactions={records // SINGLE_WORKERS}"]
    output = context.run([server.programs / "pgbench", *options, server.address], timeout=TIMEOUT)
    rate = re.search(r"tps = ([\d.]+)", output)
    expect(rate, f"`pgbench` printed no rate:\n{output}")
    return {"k/s": float(rate[1] if rate else 0) / 1000}

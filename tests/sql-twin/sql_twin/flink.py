"""Runs scripts of Flink SQL, one after the other, in one JVM."""

import os
import re
from pathlib import Path

from harness import Context, packages
from harness.cluster import Cluster
from harness.process import Process
from systems.flink import MODULES
from systems.support import jvm

VERSION = MODULES[0].partition(":")[2]
SQL_MODULES = [
    f"{name}:{VERSION}" for name in ("table-api-java-bridge", "table-planner-loader", "table-runtime", "json")
]
# Seconds by which a record may be out of order, on both sides.
GRACE = 4


class Flink:
    """A JVM that starts with the first script. `options` are those of `java`."""

    def __init__(self, context: Context, options: list[str]) -> None:
        modules = (f"org.apache.flink:flink-{module}" for module in MODULES + SQL_MODULES)
        class_path = packages.javac(
            packages.maven(*modules, *jvm.LOGGING), Path(__file__).parent.parent / "Scripts.java"
        )
        self._context = context
        self._command = [packages.tool("java"), *options, "-Xmx1g", f"-Djava.io.tmpdir={context.directory}"]
        self._command += ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", class_path, "Scripts"]
        self._command += [os.process_cpu_count(), context.path("checkpoints").as_uri()]
        self._process: Process | None = None

    @property
    def process(self) -> Process:
        if not (self._process and self._process.is_running()):
            self._process = self._context.start(self._command, name="flink")
        return self._process

    def submit(self, statements: list[str]) -> Path:
        script = self._context.path("flink.sql")
        script.write_text(";\n".join(statements))
        self.process.send(f"{script}\n")
        return script

    def finish(self, script: Path) -> list[str]:
        """Waits until the script has ended, and returns the lines of its rows."""
        process = self._process
        assert process, "no script was submitted"
        process.wait_until(f"the end of {script.name}", lambda: str(script) in process.lines(), jvm.START_TIMEOUT)
        return Path(f"{script}.rows").read_text().splitlines()


def source(cluster: Cluster, topic: str, columns: str, time: str | None) -> str:
    """Declares a topic that is read to its end. Flink then closes all windows, and takes a last checkpoint at once."""
    watermark = f", WATERMARK FOR {time} AS {time} - INTERVAL '{GRACE}' SECOND" if time else ""
    options = {"scan.startup.mode": "earliest-offset", "scan.bounded.mode": "latest-offset"}
    return _table(cluster, topic, columns + watermark, options)


def sink(cluster: Cluster, topic: str, columns: str, key: list[str]) -> str:
    """Declares a topic that is written exactly once."""
    options = {"sink.delivery-guarantee": "exactly-once", "sink.transactional-id-prefix": topic}
    # Flink's default of one hour is above the broker's limit, in Kafka too.
    options["properties.transaction.timeout.ms"] = "900000"
    if key:
        options |= {"key.format": "json", "key.fields": ";".join(key)}
    return _table(cluster, topic, columns, options)


def _table(cluster: Cluster, topic: str, columns: str, options: dict[str, str]) -> str:
    common = {"connector": "kafka", "topic": topic, "properties.bootstrap.servers": cluster.bootstrap, "format": "json"}
    settings = ", ".join(f"'{key}' = '{value}'" for key, value in (common | options).items())
    typed = re.sub(r"\bTIMESTAMP\b", "TIMESTAMP(3)", columns).replace("TEXT", "STRING")
    return f"CREATE TABLE {topic} ({typed}) WITH ({settings})"

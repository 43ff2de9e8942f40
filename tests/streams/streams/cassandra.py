"""An Apache Cassandra server on loopback, from the jars in Maven Central."""

import json
from pathlib import Path

from harness import Context, Skipped, packages

ARTIFACT = "org.apache.cassandra:cassandra-all:5.0.9"
# Cassandra uses internals of these packages of the JDK.
OPENED = ["java.io", "java.lang", "java.lang.ref", "java.lang.reflect", "java.math", "java.net", "java.nio"]
OPENED += ["java.util", "java.util.concurrent", "java.util.concurrent.atomic"]
OPENED += ["jdk.internal.misc", "jdk.internal.ref", "sun.nio.ch"]
LOGGING = """\
<configuration>
  <appender name="out" class="ch.qos.logback.core.ConsoleAppender">
    <target>System.err</target><encoder><pattern>%date %level %message%n</pattern></encoder>
  </appender>
  <root level="INFO"><appender-ref ref="out"/></root>
</configuration>
"""


class Cassandra:
    """One node. It starts no JMX server, because no property names a port for one."""

    def __init__(self, context: Context) -> None:
        java = _java_17()
        class_path = packages.maven(ARTIFACT)
        port, peer_port = context.free_port(), context.free_port()
        self.address = f"127.0.0.1:{port}"
        data = context.path("cassandra-data")
        (data / "triggers").mkdir(parents=True)
        seeds = {"class_name": "org.apache.cassandra.locator.SimpleSeedProvider"}
        settings = {
            "listen_address": "127.0.0.1",
            "storage_port": peer_port,
            "rpc_address": "127.0.0.1",
            "native_transport_port": port,
            "seed_provider": [{**seeds, "parameters": [{"seeds": f"127.0.0.1:{peer_port}"}]}],
            "endpoint_snitch": "SimpleSnitch",
            "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
            "num_tokens": 1,
            "commitlog_sync": "periodic",
            "commitlog_sync_period": "10s",
        }
        # JSON is valid YAML.
        (data / "cassandra.yaml").write_text(json.dumps(settings))
        (data / "logback.xml").write_text(LOGGING)
        logging = f"-Dlogback.configurationFile={data}/logback.xml"
        [jamm] = (jar for jar in class_path.split(":") if Path(jar).name.startswith("jamm-"))
        options = ["-Xmx512m", f"-javaagent:{jamm}", f"-Djava.io.tmpdir={data}", logging, "-Dcassandra-foreground=yes"]
        options += [f"-Dcassandra.config={(data / 'cassandra.yaml').as_uri()}", f"-Dcassandra.storagedir={data}"]
        options += [f"-Dcassandra.triggers_dir={data}/triggers", "-Dcassandra.skip_wait_for_gossip_to_settle=0"]
        options += [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED]
        daemon = "org.apache.cassandra.service.CassandraDaemon"
        server = context.start([java, *packages.JVM_OPTIONS, "-cp", class_path, *options, daemon], name="cassandra")
        with_shell = packages.javac(class_path, Path(__file__).with_name("Cql.java"))
        server.wait_for_text("Startup complete")
        self._shell = context.start(packages.java(with_shell, "-Xmx128m", logging, "Cql", port), name="cql")

    def query(self, statement: str) -> list[list[str]]:
        """Runs a statement of one line, and returns the rows that it selects."""
        before = len(self._shell.lines())
        self._shell.send(f"{statement}\n")
        self._shell.wait_until(f"the result of `{statement}`", lambda: "done" in self._shell.lines()[before:])
        return [line.split("|") for line in self._shell.lines()[before:-1]]


def _java_17() -> Path:
    """Cassandra 5.0 supports no newer Java."""
    if java := min(Path("/usr/lib/jvm").glob("*-17-*/bin/java"), default=None):
        return java
    raise Skipped("Cassandra 5.0 needs Java 17 in /usr/lib/jvm; Debian has it in `openjdk-17-jre-headless`")

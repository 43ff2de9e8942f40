"""Brokers of Apache Kafka on loopback."""

from harness import packages

from . import jvm

# The heap, collector and compiler options of `kafka-server-start.sh`.
SERVER_OPTIONS = ["-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:MaxInlineLevel=15"]
SERVER_OPTIONS += ["-XX:InitiatingHeapOccupancyPercent=35", "-XX:+ExplicitGCInvokesConcurrent"]
# Settings for a small cluster whose groups start at once.
SMALL = {
    "offsets.topic.replication.factor": 1,
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.replication.factor": 1,
    "transaction.state.log.num.partitions": 1,
    "transaction.state.log.min.isr": 1,
    "group.initial.rebalance.delay.ms": 0,
}


def start(context, for_speed=False, size=1, settings=None, class_path=None):
    """Starts `size` brokers, waits until they are ready, and returns their addresses, separated by commas.

    With `for_speed`, the JVM runs as in production, and a deleted topic frees its disk space at once.
    `settings` are further settings of the brokers. `class_path` selects another version of Kafka.
    """
    addresses = [f"127.0.0.1:{context.free_port()}" for _ in range(size)]
    controller = f"127.0.0.1:{context.free_port()}"
    numbered = enumerate(addresses, 1)
    brokers = [_start_one(context, id, at, controller, for_speed, class_path, settings) for id, at in numbered]
    for broker in brokers:
        broker.wait_for_text("Kafka Server started", jvm.START_TIMEOUT)
    return ",".join(addresses)


def start_with_sasl(context, class_path, settings, features=()):
    """Starts one broker with further `settings`. Returns the addresses of its listeners without and with SCRAM.

    `features` are levels of the cluster's features, such as `group.version=1`.
    """
    address, sasl, controller = (f"127.0.0.1:{context.free_port()}" for _ in range(3))
    mechanisms = ("SCRAM-SHA-256", "SCRAM-SHA-512")
    module = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
    settings = settings | {f"listener.name.sasl_plaintext.{it.lower()}.sasl.jaas.config": module for it in mechanisms}
    settings["sasl.enabled.mechanisms"] = ",".join(mechanisms)
    settings["listeners"] = f"PLAINTEXT://{address},SASL_PLAINTEXT://{sasl},CONTROLLER://{controller}"
    protocols = "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"
    settings["listener.security.protocol.map"] = protocols
    broker = _start_one(context, 1, address, controller, False, class_path, settings, features)
    broker.wait_for_text("Kafka Server started", jvm.START_TIMEOUT)
    return address, sasl


def start_with_listeners(context, listeners, settings):
    """Starts one broker with further `settings`. `listeners` are security protocols, such as `SASL_SSL`.

    Returns the addresses by protocol, including `PLAINTEXT`.
    """
    addresses = {name: f"127.0.0.1:{context.free_port()}" for name in ("PLAINTEXT", *listeners, "CONTROLLER")}
    protocols = [f"{name}:{name}" for name in ("PLAINTEXT", *listeners)]
    settings = settings | {
        "listeners": ",".join(f"{name}://{address}" for name, address in addresses.items()),
        "listener.security.protocol.map": ",".join([*protocols, "CONTROLLER:PLAINTEXT"]),
    }
    broker = _start_one(context, 1, addresses["PLAINTEXT"], addresses["CONTROLLER"], False, None, settings)
    broker.wait_for_text("Kafka Server started", jvm.START_TIMEOUT)
    return addresses


def start_with_zookeeper(context, version):
    """Starts one broker of a version before 4.0, and returns its address."""
    class_path = packages.maven(f"org.apache.kafka:kafka_2.13:{version}", *jvm.LOGGING)
    port, address = context.free_port(), f"127.0.0.1:{context.free_port()}"
    settings = {"clientPortAddress": "127.0.0.1", "clientPort": port, "admin.enableServer": "false"}
    file = jvm.properties(context, "zookeeper", settings | {"dataDir": context.path("zookeeper-data")})
    jvm.start(context, "zookeeper", class_path, "org.apache.zookeeper.server.ZooKeeperServerMain", file)
    settings = {"zookeeper.connect": f"127.0.0.1:{port}", "zookeeper.connection.timeout.ms": jvm.START_TIMEOUT * 1000}
    settings |= {"listeners": f"PLAINTEXT://{address}", "log.dirs": context.path("kafka-data")}
    broker = jvm.start(context, "kafka", class_path, "kafka.Kafka", jvm.properties(context, "kafka", SMALL | settings))
    broker.wait_for_text("] started", jvm.START_TIMEOUT)
    return address


def _start_one(context, id, address, controller, for_speed, class_path=None, further_settings=None, features=()):
    """Broker 1 is also the only controller."""
    class_path = class_path or jvm.kafka("kafka_2.13")
    settings = {
        "process.roles": "broker,controller" if id == 1 else "broker",
        "node.id": id,
        "controller.quorum.voters": f"1@{controller}",
        "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://{address}" + (f",CONTROLLER://{controller}" if id == 1 else ""),
        "log.dirs": context.path("kafka-data"),
        **SMALL,
    }
    if for_speed:
        settings["log.segment.delete.delay.ms"] = 0
    file = jvm.properties(context, "kafka", settings | (further_settings or {}))
    arguments = ["kafka.tools.StorageTool", "format", "--cluster-id", "c291cmNlLW9mLW1pcnJvcg", "--config", file]
    arguments += [word for feature in features for word in ("--feature", feature)]
    jvm.start(context, "kafka-format", class_path, *arguments).finish()
    if not for_speed:
        return jvm.start(context, "kafka", class_path, "kafka.Kafka", file)
    return context.start([packages.tool("java"), *SERVER_OPTIONS, "-cp", class_path, "kafka.Kafka", file], name="kafka")

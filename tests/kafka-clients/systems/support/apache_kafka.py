"""One broker of Apache Kafka on loopback."""

from harness import packages

from . import jvm

# The heap, collector and compiler options of `kafka-server-start.sh`.
SERVER_OPTIONS = ["-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:MaxInlineLevel=15"]
SERVER_OPTIONS += ["-XX:InitiatingHeapOccupancyPercent=35", "-XX:+ExplicitGCInvokesConcurrent"]


def start(context, for_speed=False):
    """Starts the broker, waits until it is ready, and returns its address.

    With `for_speed`, the JVM runs as in production, and a deleted topic frees its disk space at once.
    """
    class_path = jvm.kafka("kafka_2.13")
    address, controller = (f"127.0.0.1:{context.free_port()}" for _ in range(2))
    settings = {
        "process.roles": "broker,controller",
        "node.id": 1,
        "controller.quorum.voters": f"1@{controller}",
        "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://{address},CONTROLLER://{controller}",
        "log.dirs": context.path("kafka-data"),
        "offsets.topic.replication.factor": 1,
        "offsets.topic.num.partitions": 1,
        "transaction.state.log.replication.factor": 1,
        "transaction.state.log.num.partitions": 1,
        "transaction.state.log.min.isr": 1,
        "group.initial.rebalance.delay.ms": 0,
    }
    if for_speed:
        settings["log.segment.delete.delay.ms"] = 0
    file = jvm.properties(context, "kafka", settings)
    arguments = ["kafka.tools.StorageTool", "format", "--cluster-id", "c291cmNlLW9mLW1pcnJvcg", "--config", file]
    jvm.start(context, "kafka-format", class_path, *arguments).finish()
    if for_speed:
        command = [packages.tool("java"), *SERVER_OPTIONS, "-cp", class_path, "kafka.Kafka", file]
        broker = context.start(command, name="kafka")
    else:
        broker = jvm.start(context, "kafka", class_path, "kafka.Kafka", file)
    broker.wait_for_text("Kafka Server started", jvm.START_TIMEOUT)
    return address

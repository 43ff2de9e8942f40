"""Measures brokers through Kafka's protocol with Kafka's own tools. Records have 1000 bytes."""

import itertools
import re

from harness import expect, packages, tools

from .cores import READ, Cores
from .turns import finish_writing

MB_PER_MIB = 1.048576
# At this rate, each record is acknowledged before the next one is sent.
SINGLE_RECORDS, SINGLE_RATE = 1500, 200

_topic_numbers = itertools.count()


def of_flowstone(cluster):
    """Returns the `Brokers` of a cluster. Like Kafka's, they free the disk when a measurement deletes its topic."""
    cluster.cli("cluster", "config", "set", "undelete.window=0s")
    return Brokers(cluster.bootstrap, len(cluster.brokers))


class Brokers:
    """Running brokers of Apache Kafka or Flowstone. Each measurement has a new topic with `replicas` replicas."""

    def __init__(self, address, replicas=1):
        self._address, self._replicas = address, replicas

    def one_by_one(self, context, topic=None):
        """Writes to `topic`, or to a new one. Returns latencies in milliseconds. The tool counts whole milliseconds."""
        topic = topic or self._create(context, 1)
        figure = self._produce(context, topic, SINGLE_RECORDS, SINGLE_RATE, "linger.ms=0")
        return {"mean": max(figure("ms avg"), 0.01), "p99": max(figure("ms 99th"), 1)}

    def write(self, context, megabytes, then_read=False):
        topic, records = self._create(context, 8), megabytes * 1000
        settings = ["linger.ms=5", "batch.size=262144", "buffer.memory=134217728"]
        with Cores() as cores:
            figure = self._produce(context, topic, records, -1, *settings)
        measured = {"MB/s": figure("MB/sec") * MB_PER_MIB}
        # The figure is for the last two thirds of the records.
        measured |= cores.shares(megabytes * 2 / 3 / measured["MB/s"])
        if then_read:
            finish_writing()
            with Cores() as cores:
                output = self._tool(context, "ConsumerPerformance", "--topic", topic, "--messages", records)
            read = dict(zip(*(line.split(", ") for line in output.splitlines()[-2:])))
            expect(int(read["data.consumed.in.nMsg"]) >= records, f"not all records were read: {read}")
            measured["read MB/s"] = float(read["fetch.MB.sec"]) * MB_PER_MIB
            measured |= cores.shares(megabytes / measured["read MB/s"], READ)
        self._tool(context, "TopicCommand", "--delete", "--topic", topic)
        return measured

    def write_and_read(self, context, megabytes):
        return self.write(context, megabytes, then_read=True)

    def _create(self, context, partitions):
        topic = f"load-{next(_topic_numbers)}"
        options = ["--topic", topic, "--partitions", partitions, "--replication-factor", self._replicas]
        self._tool(context, "TopicCommand", "--create", *options)
        return topic

    def _produce(self, context, topic, records, rate, *settings):
        """Returns a function that finds a figure of the result by the text after it."""
        # Without a file, the tool spends most of its time on random bytes.
        payload = context.path("payload")
        payload.write_text("x" * 1000)
        options = ["--topic", topic, "--num-records", records, "--payload-file", payload, "--throughput", rate]
        # The first third does not count: the tool connects, and its JVM compiles.
        options += ["--warmup-records", records // 3, "--producer-props", "acks=all", *settings]
        result = self._tool(context, "ProducerPerformance", *options).splitlines()[-1]
        expect(result.startswith(f"{records - records // 3} steady state records sent"), result)
        return lambda unit: float(re.search(rf"([\d.]+) {unit}", result)[1])

    def _tool(self, context, name, *arguments):
        options = packages.JVM_OPTIONS if name == "TopicCommand" else ["-Xmx1g"]
        java = [packages.tool("java"), *options, "-cp", tools.class_path(), f"org.apache.kafka.tools.{name}"]
        return context.run([*java, "--bootstrap-server", self._address, *arguments], name=name, timeout=600)

"""Measures Flowstone and Apache Kafka in turns with Kafka's own tools: one broker each, records of 1000 bytes."""

import collections
import os
import re
import statistics
import time
from pathlib import Path

from harness import check, expect, packages, tools
from systems.support import apache_kafka

PAIRS = int(os.environ.get("PAIRS", 5))
RECORDS = 1_500_000
# At this rate, each record is acknowledged before the next one is sent.
SINGLE_RECORDS, SINGLE_RATE = 1500, 200


class Subject:
    """A broker under measurement."""

    def __init__(self, context, address):
        self._context, self._address = context, address

    def latency(self, topic):
        self._topics("--create", "--topic", topic, "--partitions", 1)
        single = self._produce(topic, SINGLE_RECORDS, SINGLE_RATE, "linger.ms=0")
        return {"one by one, mean ms": single("ms avg"), "one by one, p99 ms": single("ms 99th")}

    def throughput(self, topic):
        self._topics("--create", "--topic", topic, "--partitions", 8)
        bulk = self._produce(topic, RECORDS, -1, "linger.ms=5", "batch.size=262144", "buffer.memory=134217728")
        options = ["--bootstrap-server", self._address, "--topic", topic, "--messages", RECORDS]
        headings, values = self._tool("ConsumerPerformance", *options).splitlines()[-2:]
        read = dict(zip(headings.split(", "), values.split(", ")))
        expect(int(read["data.consumed.in.nMsg"]) >= RECORDS, f"not all records were read: {read}")
        self._topics("--delete", "--topic", topic)
        # Otherwise the next broker would share the disk with what this one has not flushed.
        os.sync()
        return {"in, MiB/s": bulk("MB/sec"), "out, MiB/s": float(read["fetch.MB.sec"])}

    def _topics(self, *arguments):
        self._tool("TopicCommand", "--bootstrap-server", self._address, *arguments)

    def _produce(self, topic, records, rate, *settings):
        """Returns a function that finds a figure of the result by the text after it."""
        # Without a file, the tool spends most of its time on random bytes.
        payload = self._context.path("payload")
        payload.write_text("x" * 1000)
        options = ["--topic", topic, "--num-records", records, "--payload-file", payload, "--throughput", rate]
        # The first third does not count: the tool connects, and its JVM compiles.
        options += ["--warmup-records", records // 3]
        options += ["--producer-props", f"bootstrap.servers={self._address}", "acks=all", *settings]
        result = self._tool("ProducerPerformance", *options).splitlines()[-1]
        expect(result.startswith(f"{records - records // 3} steady state records sent"), result)
        return lambda unit: float(re.search(rf"([\d.]+) {unit}", result)[1])

    def _tool(self, name, *arguments):
        java = [packages.tool("java"), "-Xmx1g", "-cp", tools.class_path()]
        return self._context.run([*java, f"org.apache.kafka.tools.{name}", *arguments], name=name, timeout=600)


def spread(values):
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


@check("speed/latency", default=False)
def latency(context):
    return compare(context, Subject.latency)


@check("speed/throughput", default=False)
def throughput(context):
    return compare(context, Subject.throughput)


@check("speed/many-partitions", default=False)
def many_partitions(context):
    """Without fetch sessions, each request of a consumer names all its partitions. Shows what that costs the broker."""
    shell = tools.Tools(context)
    broker, lines = shell.cluster.broker(1), []
    for partitions in (8, 1000):
        topic = f"of-{partitions}"
        shell.cluster.create_topic(topic, partitions)
        consumer = shell.start(f"console-consumer --topic {topic} --from-beginning")
        shell.cluster.cli("produce", topic, input="first\n")
        consumer.wait_for_text("first")
        idle = share_of_a_core(broker, lambda: time.sleep(5))
        load = ["bench", "produce", "--topic", topic, "--size", 100, "--rate", SINGLE_RATE, "--records", SINGLE_RECORDS]
        busy = share_of_a_core(broker, lambda: shell.cluster.cli(*load))
        consumer.stop()
        lines.append(f"{partitions} partitions: {idle:.1%} of a core idle, {busy:.1%} at {SINGLE_RATE} records/s")
    return "\n".join(lines)


def share_of_a_core(broker, work):
    """Returns the processor time that the broker uses during `work`, as a share of the elapsed time."""

    def used():
        fields = Path(f"/proc/{broker.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    began, before = time.monotonic(), used()
    work()
    return (used() - before) / (time.monotonic() - began)


def compare(context, measure):
    kafka = Subject(context, apache_kafka.start(context, for_speed=True))
    flowstone = Subject(context, context.cluster(1).bootstrap)
    # The JVM of Kafka's broker compiles its code during the first run.
    measure(kafka, "warm-up")
    rows = collections.defaultdict(list)
    for pair in range(PAIRS):
        theirs, ours = measure(kafka, f"load-{pair}"), measure(flowstone, f"load-{pair}")
        for name in ours:
            rows[name].append((theirs[name], ours[name], ours[name] / max(theirs[name], 0.01)))
    line = "{}: Kafka {}, Flowstone {}, ratio {}"
    return "\n".join(line.format(name, *map(spread, zip(*pairs))) for name, pairs in rows.items())

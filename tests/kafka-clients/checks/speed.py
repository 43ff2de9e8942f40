"""Measures what a waiting Kafka consumer costs the broker. `tests/peers` compares throughput and latency with Kafka."""

import os
import time
from pathlib import Path

from harness import check, tools

# At this rate, each record is acknowledged before the next one is sent.
SINGLE_RECORDS, SINGLE_RATE = 1500, 200


@check("speed/many-partitions", default=False)
def many_partitions(context):
    """Shows what a consumer's idle partitions cost the broker. Java's consumer uses a fetch session."""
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

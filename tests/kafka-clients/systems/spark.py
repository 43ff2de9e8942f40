"""Spark Structured Streaming counts clicks in windows, and is killed in the middle of a window."""

import collections
import random
import time

from harness import check, expect_equal, packages

from .support import jvm
from .support.client import Client

MODULES = ["spark-sql_2.13", "spark-sql-kafka-0-10_2.13"]
# `spark-submit` opens these packages too.
OPTIONS = [f"--add-opens=java.base/{name}=ALL-UNNAMED" for name in ("java.nio", "sun.nio.ch", "sun.util.calendar")]
# Without it, Netty takes buffers that Arrow cannot read.
OPTIONS += ["--sun-misc-unsafe-memory-access=allow"]
WINDOW = 5


def _events(seconds):
    choose = random.Random(seconds.start).choice
    return [
        {"key": f"page{choose(range(6))}", "value": choose(["click", "view"]), "timestamp": second * 1000 + fraction}
        for second in seconds
        for fraction in range(0, 1000, 20)
    ]


def _plain_count(events):
    clicks = [event for event in events if event["value"] == "click"]
    counts = collections.Counter((click["timestamp"] // 1000 // WINDOW * WINDOW, click["key"]) for click in clicks)
    return {f"{window} {page} {count}" for (window, page), count in counts.items()}


@check("systems/spark", default=False)
def restarted_window_counts_equal_plain_count(context):
    spark = packages.maven(*(f"org.apache.spark:{module}:4.3.0" for module in MODULES))
    class_path = jvm.program("SparkWindows", spark)
    cluster = context.cluster()
    client = Client(context, cluster.bootstrap)
    client.create_topic("events", 3)
    client.create_topic("windows")
    windows = client.reader("windows")
    arguments = [*OPTIONS, "SparkWindows", cluster.bootstrap, context.path("checkpoint")]

    def start():
        return jvm.start(context, "spark", class_path, *arguments, env={"SPARK_LOCAL_IP": "127.0.0.1"})

    def wait_for_windows(program, count):
        # Spark's Kafka sink writes at least once, so a result may be repeated.
        program.wait_until(f"{count} results", lambda: len(set(windows.values())) >= count, jvm.START_TIMEOUT)

    begin = int(time.time()) // WINDOW * WINDOW - 100
    first, second = _events(range(begin, begin + 32)), _events(range(begin + 32, begin + 60))
    expected = _plain_count(first + second)

    client.write("events", first)
    program = start()
    wait_for_windows(program, 1)
    program.kill()

    # From here on, only the checkpoint has the first two seconds of the open window.
    client.delete_records("events")
    cluster.leader("events").restart()
    client.write("events", second)
    program = start()
    wait_for_windows(program, len(_plain_count(first)))
    # A later click closes the last window.
    client.write("events", [{"key": "page0", "value": "click", "timestamp": (begin + 90) * 1000}])
    wait_for_windows(program, len(expected))
    expect_equal(set(windows.values()) ^ expected, set(), "wrong and missing results")
    return f"{len(first + second)} events, {len(expected)} right counts"

"""Measures Flowstone with `flowstone bench` and `targets`, and the least that a round trip can cost with `bare`."""

import contextlib
import json
import os
import re
import time
from pathlib import Path
from unittest import mock

from harness import Skipped, packages
from harness.paths import FLOWSTONE

from .cores import READ, Cores
from .turns import finish_writing

RELAXED = ("-c", "flowstone.flush=relaxed")
PERCENTILES = ("p50", "p99", "p999")
# Seconds for which replicas are left alone before their memory is read.
IDLE_SECONDS = 20


def bench(cluster, what, *options):
    """Runs `flowstone bench`, and returns its throughput and latency."""
    return _figures(cluster.json("bench", what, *options))


def produce(cluster, *options):
    """Runs `flowstone bench produce`. Also returns the shares of the cores."""
    with Cores() as cores:
        report = cluster.json("bench", "produce", *options)
    return _figures(report) | cores.shares(report["seconds"])


def _figures(report):
    speed = {"MB/s": report["mb_per_second"], "M/s": report["records_per_second"] / 1e6}
    return speed | {name: report["latency_ms"][name] for name in PERCENTILES}


def load(megabytes, size=1000, partitions=8, producers=1, topic="load"):
    """Returns the options of `flowstone bench` for this much work."""
    options = ["--topic", topic, "--size", size, "--records", megabytes * 1_000_000 // size]
    return [*options, "--partitions", partitions, "--producers", producers]


def write(context, *options, brokers=1):
    return produce(context.cluster(brokers), *options)


def write_and_read(context, *options):
    cluster = context.cluster(1)
    written = bench(cluster, "produce", *options)
    finish_writing()
    with Cores() as cores:
        report = cluster.json("bench", "consume", *options)
    read = _figures(report)
    return written | {"read MB/s": read["MB/s"], "read M/s": read["M/s"]} | cores.shares(report["seconds"], READ)


def one_by_one(context, records, *options):
    """Sends each record when the previous one is acknowledged. Returns latencies in microseconds."""
    measured = bench(context.cluster(1), "produce", "--size", 1000, "--records", records, "--in-flight", 1, *options)
    return {name: measured[name] * 1000 for name in PERCENTILES}


def bare_one_by_one(context, records):
    options = ["--round-trips", records, "--dir", context.directory, "-o", "json"]
    latency = json.loads(context.run([_beside_flowstone("bare"), "pingpong", *options]))["latency_us"]
    return {name: latency[name] for name in PERCENTILES}


def bare_copies(context, megabytes, count, *options):
    options = ["--mib", megabytes * 1_000_000 >> 20, "--count", count, *options, "--dir", context.directory]
    report = json.loads(context.run([_beside_flowstone("bare"), "copies", *options, "-o", "json"]))
    return {"MB/s": report["mb_per_second"], "p50": report["p50_ms"]}


def protocols(context, megabytes):
    """Moves prepared batches through both protocols. Returns MB/s by names such as `in: gRPC`."""
    options = ["--pairs", 1, "--megabytes", megabytes, "--dir", context.directory]
    output = context.run([_beside_flowstone("targets"), "protocols", *options])
    return {name: float(speed) for name, speed in re.findall(r"(\S.*), MB/s +([\d.]+)", output)}


def with_broker_times(broker, measure):
    """Calls `measure`, and adds to its figures the broker's mean time for Kafka's `Produce` and for a flush, in ms."""
    before = broker.metrics()
    measured = measure()
    after = broker.metrics()

    def mean_ms(histogram, labels=""):
        names = (f"flowstone_{histogram}_latency_seconds_{part}{labels}" for part in ("sum", "count"))
        seconds, count = (metric(after, name) - metric(before, name) for name in names)
        return 1000 * seconds / count

    return measured | {"in broker": mean_ms("kafka_request", '{api="Produce"}'), "flush": mean_ms("flush")}


def metric(metrics, name):
    """Returns the value of a metric, or 0 if it is missing. One with labels appears only after its first use."""
    return sum(map(float, re.findall(rf"^{re.escape(name)} (\S+)", metrics, re.MULTILINE)))


def metric_of_all_labels(metrics, name):
    return sum(map(float, re.findall(rf"^{name}{{.*}} (\S+)", metrics, re.MULTILINE)))


def evict(broker):
    """Removes a broker's segments from the page cache."""
    finish_writing()
    for segment in broker.data.glob("topics/*/*/*.log"):
        with open(segment, "rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _beside_flowstone(name):
    if (program := FLOWSTONE.with_name(name)).exists():
        return program
    raise Skipped(f"{program} is missing; run `cargo build --profile dist -p flowstone -p flowstone-measure`")


def slow_disk(flush_ms):
    """Returns a context manager. Within it, new processes wait this long at each flush."""
    return _preloaded("slow_flush", f"-DFLUSH_MS={flush_ms}")


def volume():
    """Returns a context manager. Within it, each new process has the flushes of a cloud's basic volume."""
    return _preloaded("volume")


def disk(on_volume):
    """Returns `volume()`, or a context manager that does nothing."""
    return volume() if on_volume else contextlib.nullcontext()


def broker_without_flushes(context):
    """Starts a cluster of one broker whose flushes do nothing, to show how much throughput flushing costs."""
    with _preloaded("no_flush"):
        return context.cluster(1)


def _preloaded(name, *flags):
    """Returns a context manager. Within it, the functions of the C file `name` replace libc's in new processes."""
    source = Path(__file__).with_name(f"{name}.c")
    command = [packages.tool("cc"), packages.C_STANDARD, "-shared", "-fPIC", *flags, "-o", f"{name}.so", source]
    directory = packages.cached(name, [source, *flags], lambda context: context.run(command))
    return mock.patch.dict(os.environ, LD_PRELOAD=str(directory / f"{name}.so"))


def many_partitions(context, topics, partitions, idle_seconds=IDLE_SECONDS):
    """Creates topics on three brokers. Returns the seconds for each topic, and the KiB per replica of each broker."""
    cluster = context.cluster(3)
    before = [resident_kib(broker.process.pid) for broker in cluster.brokers]
    seconds = []
    for number in range(topics):
        began = time.monotonic()
        cluster.cli("topic", "create", f"many-{number}", "-p", partitions, "-r", 3)
        seconds.append(time.monotonic() - began)
    cluster.wait_until_healthy()
    time.sleep(idle_seconds)
    grown = [resident_kib(broker.process.pid) - kib for broker, kib in zip(cluster.brokers, before)]
    return seconds, [kib / (topics * partitions) for kib in grown]


def resident_kib(pid):
    return int(re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1])

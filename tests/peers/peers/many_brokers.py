"""Measures a cluster of many real brokers on this machine: at rest, in a rolling restart, and with a dead broker."""

import contextlib
import os
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness import Context, expect_equal, wait_for
from harness.cluster import Broker, Cluster

from .cores import ticks
from .flowstone import resident_kib
from .table import Row
from .turns import Turns

RACKS = 3
# The brokers share their cores, so none of them may poll.
SETTINGS = {"storage.busy_poll": "false"}
# The light load: records per second, over all partitions of one topic.
RATE, BUSY_TOPIC = 100, "topic-0"
# Time in which new partitions become idle.
SETTLING_SECONDS = 5
DEAD_AFTER_SECONDS = 5


def measure(turns: Turns, brokers: int, each: int, seconds: float, restarts: int) -> Iterator[Row]:
    """The cluster has one topic of `each` partitions for every broker, with three replicas."""
    with turns.context() as context:
        racks = [f"rack-{number % RACKS}" for number in range(brokers)]
        cluster = Cluster(context, brokers, SETTINGS, relayed=False, racks=racks, seed_count=RACKS)
        yield from _costs(cluster, "without topics", seconds)
        began = time.monotonic()
        for number in range(brokers):
            cluster.cli("topic", "create", f"topic-{number}", "-p", each, "-r", 3)
        cluster.wait_until_healthy()
        yield _row(f"creating {brokers * each} partitions on {brokers} brokers, s", time.monotonic() - began)
        time.sleep(SETTLING_SECONDS)
        yield from _costs(cluster, "at rest", seconds)
        with _light_load(context, cluster):
            yield from _costs(cluster, f"{RATE} records/s", seconds)
            yield from _rolling_restart(cluster, restarts)
            yield from _healing(cluster, brokers * each)
        cluster.expect_no_crash()


def _row(what: str, *values: float) -> Row:
    return Row("brokers", what, list(values))


def _costs(cluster: Cluster, when: str, seconds: float) -> Iterator[Row]:
    pids = [broker.process.pid for broker in cluster.brokers]
    before = [sum(ticks([pid])) for pid in pids]
    time.sleep(seconds)
    used = [(sum(ticks([pid])) - earlier) / os.sysconf("SC_CLK_TCK") for pid, earlier in zip(pids, before)]
    yield _row(f"{when}: a broker's share of one core, %", *(100 * it / seconds for it in used))
    yield _row(f"{when}: a broker's memory, MiB", *(resident_kib(pid) / 1024 for pid in pids))


@contextlib.contextmanager
def _light_load(context: Context, cluster: Cluster) -> Iterator[None]:
    """Writes records within the context. Afterwards it checks that the topic has each of them once."""
    producer = context.start(cluster.command("produce", BUSY_TOPIC, "--key-delimiter", ":"), name="producer")
    is_over = threading.Event()

    def feed() -> int:
        sent, began = 0, time.monotonic()
        while not is_over.wait(began + sent / RATE - time.monotonic()):
            producer.send(f"{sent}:{sent}\n")
            sent += 1
        return sent

    with ThreadPoolExecutor(1) as thread:
        feeding = thread.submit(feed)
        try:
            yield
        finally:
            is_over.set()
    producer.finish()
    stored = sorted(int(record["value"]) for record in cluster.records(BUSY_TOPIC))
    expect_equal(stored, list(range(feeding.result())), "the records of the light load")


def _rolling_restart(cluster: Cluster, restarts: int) -> Iterator[Row]:
    began = time.monotonic()
    times = [_restart(cluster, broker) for broker in cluster.brokers[:restarts]]
    cluster.wait_until_healthy()
    yield _row(f"rolling restart of {len(times)} brokers, until all is healthy, s", time.monotonic() - began)
    for step, seconds in zip(("until it may stop", "stopping", "starting"), zip(*times)):
        yield _row(f"of that, for a broker: {step}, s", *seconds)


def _restart(cluster: Cluster, broker: Broker) -> tuple[float, float, float]:
    """Restarts a broker as docs/operate/cluster.md says, and returns the seconds of the three steps."""
    began = time.monotonic()
    cluster.cli("cluster", "health", "--without", broker.id, "--wait", "100s")
    may_stop = time.monotonic()
    expect_equal(broker.process.stop(), 0, f"the exit status of broker {broker.id}")
    stopped = time.monotonic()
    broker.start()
    broker.wait_until_ready()
    return may_stop - began, stopped - may_stop, time.monotonic() - stopped


def _healing(cluster: Cluster, partitions: int) -> Iterator[Row]:
    """Kills the broker that leads most partitions, apart from the controller."""
    cluster.cli("cluster", "config", "set", f"autopilot.dead_after={DEAD_AFTER_SECONDS}s")
    controller, listed = cluster.json("cluster", "info")["controller"], cluster.json("broker-admin", "list")
    chosen = max((it for it in listed if it["id"] != controller), key=lambda it: it["leaders"])

    def has_new_leaders() -> bool:
        others = (it for it in cluster.json("broker-admin", "list") if it["id"] != chosen["id"])
        # The metadata is one more partition.
        return bool(sum(it["leaders"] for it in others) > partitions)

    def is_healed() -> bool:
        # Each question makes all brokers report all their replicas.
        time.sleep(1)
        return any(it["id"] == chosen["id"] and not it["replicas"] for it in cluster.json("broker-admin", "list"))

    cluster.broker(chosen["id"]).kill()
    began = time.monotonic()
    wait_for("new leaders", has_new_leaders)
    yield _row(f"`kill -9`, until its {chosen['leaders']} partitions have new leaders, s", time.monotonic() - began)
    wait_for("the healing", is_healed, timeout=600)
    what = f"until its {chosen['replicas']} replicas are replaced, with `dead_after={DEAD_AFTER_SECONDS}s`, s"
    yield _row(what, time.monotonic() - began)

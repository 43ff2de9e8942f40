"""Measures how a cluster grows, heals and avoids a slow broker by itself, while a Kafka client writes."""

import os
import re
import statistics
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from checks._slow_broker import delay_flushes, preloaded
from checks._steady import Steady
from harness import Context, check, expect_equal, wait_for
from harness.cluster import SETTINGS, Broker, Cluster
from mirror.support.link import Link
from systems.support.client import Client

TOPIC = "events"
PARTITIONS = 30
RATE = 400
# The busiest partition has eleven times the records of the quietest. The sizes differ as much, in another order.
LOADS = [(rank + 1) ** -0.7 for rank in range(PARTITIONS)]
SIZES = [LOADS[(index * 7 + 11) % PARTITIONS] for index in range(PARTITIONS)]
STORED_BYTES, FILLER_BYTES = 300_000_000, 100_000
# All times are in seconds.
WINDOW, DEAD_AFTER, SAMPLE = 6, 5, 12
SLOW_FOR = 20


@check("autopilot/grow", default=False)
def grow(context: Context) -> str:
    return grow_to_five(context, RATE)


@check("autopilot/grow-lightly-loaded", default=False)
def grow_lightly_loaded(context: Context) -> str:
    """On a small machine, five brokers with the full load slow each other down even while nothing moves."""
    return grow_to_five(context, RATE // 4)


def grow_to_five(context: Context, rate: int) -> str:
    cluster = filled(context, 3)
    steady = Steady(context, cluster, TOPIC, rate, LOADS)
    before = steady.p99_of_next(SAMPLE)
    stored, copied_before = sum(map(log_bytes, cluster.brokers)), copied(cluster)

    began = time.monotonic()
    new = [join(context, cluster) for _ in range(2)]
    wait_for("a replica on each new broker", lambda: all(log_bytes(broker) > FILLER_BYTES for broker in new))
    wait_for("the end of the moves", lambda: not cluster.json("autopilot")["moves_total"])
    took, meanwhile = time.monotonic() - began, steady.p99_since(began)
    actions = settle(cluster)
    settled = max(action["at_ms"] for action in actions) / 1000 - time.time() + time.monotonic() - began

    used = [processor_seconds(broker) for broker in cluster.brokers]
    after = steady.p99_of_next(10 * WINDOW)
    used = [processor_seconds(broker) - earlier for broker, earlier in zip(cluster.brokers, used)]
    shown = cluster.json("autopilot")
    expect_equal(shown["actions"], actions, "actions after ten more windows")
    return "\n".join([
        f"{len(actions)} actions; the first moves took {took:.0f} s, the last began after {settled:.0f} s",
        f"busiest broker / mean: {peak(broker['load'] for broker in shown['brokers']):.2f} by the autopilot's estimate",
        f"busiest broker / mean: {peak(used):.2f} by the processor time of the processes",
        f"fullest disk / mean: {peak(map(log_bytes, cluster.brokers)):.2f}",
        f"bytes copied / two fifths of all: {(copied(cluster) - copied_before) / (stored * 2 / 5):.2f}",
        f"p99: {before:.0f} ms before, {meanwhile:.0f} ms during the first moves, {after:.0f} ms afterwards",
        f"no move for ten windows; {steady.finish()} records, each stored once",
    ])  # fmt: skip


@check("autopilot/heal", default=False)
def heal(context: Context) -> str:
    cluster = filled(context, 4)
    steady = Steady(context, cluster, TOPIC, RATE, LOADS)
    lost = cluster.broker(cluster.json("cluster", "info")["controller"])
    stored = log_bytes(lost)
    lost.kill()
    began = time.monotonic()

    def is_healed() -> bool:
        listed = cluster.json("partition", "list", "--internal")
        return all(len(row["in_sync"]) == 3 and lost.id not in row["replicas"] + row["leaving"] for row in listed)

    wait_for("three replicas of each partition", is_healed)
    took = time.monotonic() - began
    first = min(action["at_ms"] for action in cluster.json("autopilot")["actions"] if action["step"]["rule"] == "heal")
    waited = first / 1000 - time.time() + time.monotonic() - began
    return (
        f"the controller was killed with {stored / 1e6:.0f} MB; with dead_after={DEAD_AFTER}s, healing began after"
        f" {waited:.0f} s and ended after {took:.0f} s\n{steady.finish()} records, each stored once"
    )


@check("autopilot/slow-flushes", default=False)
def slow_flushes(context: Context) -> str:
    cluster, switch = context.cluster(3), context.path("slow")
    with preloaded(SLOW_FLUSHES=str(switch)):
        cluster.broker(3).restart()
    return slow_down(context, cluster, lambda: delay_flushes(switch, 0.1))


@check("autopilot/slow-network", default=False)
def slow_network(context: Context) -> str:
    cluster = context.cluster(3)
    *others, slow = cluster.brokers
    links = {broker.peer: Link(context, broker.peer) for broker in others}
    detours = " ".join(f"{port(target)}:{port(link.address)}" for target, link in links.items())
    with preloaded(DETOURS=detours):
        links |= {listener: Link.before(context, slow, listener) for listener in ("peer", "kafka")}

    def delay() -> None:
        for link in links.values():
            link.round_trip = 0.1

    return slow_down(context, cluster, delay)


def slow_down(context: Context, cluster: Cluster, begin: Callable[[], None]) -> str:
    """Gives broker 3 its share of the leaderships and makes it the controller. `begin` then makes it slow."""
    cluster.create_topic(TOPIC, PARTITIONS)
    cluster.wait_until_healthy()
    cluster.cli("partition", "transfer-leader", "__cluster_metadata", "0", "--to", 3)
    steady = Steady(context, cluster, TOPIC, RATE // 2, [1.0] * PARTITIONS)
    before = steady.p99_of_next(SAMPLE)
    began = time.monotonic()
    begin()
    at_first = steady.p99_of_next(5)
    time.sleep(max(0.0, began + SLOW_FOR - time.monotonic()))
    after = steady.p99_of_next(SAMPLE)
    return (
        f"p99: {before:.0f} ms before, {at_first:.0f} ms at first, {after:.0f} ms after {SLOW_FOR} s\n"
        f"{steady.finish()} records, each stored once"
    )


def filled(context: Context, size: int) -> Cluster:
    """Starts a cluster whose autopilot is impatient, with a topic of partitions of different sizes."""
    cluster = context.cluster(size)
    cluster.create_topic(TOPIC, PARTITIONS)
    client, filler = Client(context, cluster.bootstrap), os.urandom(FILLER_BYTES)
    for partition, share in enumerate(SIZES):
        count = round(STORED_BYTES * share / sum(SIZES) / FILLER_BYTES)
        client.write(TOPIC, [{"value": filler, "partition": partition}] * count)
    cluster.cli("cluster", "config", "set", f"autopilot.window={WINDOW}s", f"autopilot.dead_after={DEAD_AFTER}s")
    # Other programs' files count too, and nothing moves to a disk near this limit.
    cluster.cli("cluster", "config", "set", "autopilot.disk_max=95%")
    cluster.wait_until_healthy()
    return cluster


def join(context: Context, cluster: Cluster) -> Broker:
    broker = Broker(context, len(cluster.brokers) + 1, False, cluster.program)
    broker.settings |= SETTINGS | {"cluster.seeds": cluster.broker(1).settings["cluster.seeds"]}
    cluster.brokers.append(broker)
    broker.start()
    return broker


def settle(cluster: Cluster) -> list[dict]:
    """Waits until the autopilot has done nothing for two windows, and returns its actions."""

    def actions() -> list[dict] | None:
        shown = cluster.json("autopilot")
        latest = max(action["at_ms"] for action in shown["actions"]) / 1000
        return shown["actions"] if not shown["moves_total"] and time.time() - latest > 2 * WINDOW else None

    return wait_for("the autopilot to rest", actions)


def metric(broker: Broker, name: str) -> float:
    return float(re.findall(rf"^flowstone_{name} (\S+)$", broker.metrics(), re.MULTILINE)[0])


def log_bytes(broker: Broker) -> float:
    broker.wait_until_ready()
    return metric(broker, "log_bytes")


def copied(cluster: Cluster) -> float:
    return sum(metric(broker, "pulled_bytes_total") for broker in cluster.brokers)


def processor_seconds(broker: Broker) -> float:
    fields = Path(f"/proc/{broker.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak(values: Iterable[float]) -> float:
    listed = list(values)
    return max(listed) / statistics.mean(listed)


def port(address: str) -> str:
    return address.rpartition(":")[2]

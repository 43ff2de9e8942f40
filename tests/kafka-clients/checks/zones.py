"""Zones fall silent while the autopilot moves replicas, under a Kafka producer and a group."""

import random
import signal
import statistics
import time

from checks._application import Application
from checks.autopilot import metric
from harness import Context, check, expect, wait_for
from harness.cluster import Broker, Cluster

RACKS = "abcabc"
PARTITIONS = 200
CUTS = 20
# Seconds. A partition that has lost its majority would stay without a leader as long as the zone is away.
FAILOVER_MAX = 10


@check("autopilot/zones", default=False)
def zones(context: Context) -> str:
    cluster = Cluster(context, len(RACKS), {}, relayed=False, racks=RACKS)
    context.clusters.append(cluster)
    application = Application(context, cluster, "confluent-kafka", {}, transactions=1, partitions=PARTITIONS)
    application.begin()
    application.commit()
    cluster.cli("cluster", "config", "set", "autopilot.window=2s", "autopilot.disk_max=95%")
    partitions = len(cluster.json("partition", "list", "--internal"))
    draws, moving, failovers = random.Random(1), [], []
    with application.feeder:
        for _ in range(CUTS):
            cluster.wait_until_healthy()
            # The autopilot refills the emptied broker from the other one of its zone.
            emptied = draws.choice(cluster.brokers)
            cluster.cli("broker-admin", "drain", emptied.id, "--yes")
            cluster.cli("broker-admin", "drain", emptied.id, "--undo")
            rack = RACKS[emptied.id - 1] if draws.random() < 0.75 else draws.choice(RACKS)
            wait_for("the autopilot's moves", lambda: count_moves(cluster))
            time.sleep(draws.uniform(0, 0.5))
            moving.append(wait_for("the autopilot's moves", lambda: count_moves(cluster)))
            failovers.append(cut(cluster, rack, partitions))
            application.wait_for_records()
    return (
        f"{CUTS} cuts during {min(moving)} to {max(moving)} moves; all partitions had a leader again after"
        f" {statistics.median(failovers):.1f} s in the median, and {max(failovers):.1f} s at most\n"
        f"{application.finish()} records, each stored once"
    )


def count_moves(cluster: Cluster) -> int:
    return sum(1 for row in cluster.json("partition", "list", "--internal") if row["leaving"])


def cut(cluster: Cluster, rack: str, partitions: int) -> float:
    """Freezes the brokers of `rack` until the others lead all partitions. Returns the seconds that this took."""
    zone = [broker for broker in cluster.brokers if RACKS[broker.id - 1] == rack]
    others = [broker for broker in cluster.brokers if broker not in zone]
    for broker in zone:
        broker.process.signal(signal.SIGSTOP)
    began = time.monotonic()
    try:
        wait_for_leaders(others, partitions, began)
        took = time.monotonic() - began
        # A leader without a majority steps down within a second.
        time.sleep(2)
        wait_for_leaders(others, partitions, time.monotonic())
    finally:
        for broker in zone:
            broker.process.signal(signal.SIGCONT)
    return took


def wait_for_leaders(brokers: list[Broker], partitions: int, began: float) -> None:
    def are_led() -> bool:
        led = sum(metric(broker, "replicas_leading") for broker in brokers)
        is_late = time.monotonic() - began > FAILOVER_MAX
        expect(led >= partitions or not is_late, f"{partitions - led:.0f} of {partitions} partitions have no leader")
        return led >= partitions

    wait_for("a leader of each partition", are_led)

"""Measures a broker that holds ten times the usual data, beside one that holds the usual data."""

from collections.abc import Iterator

from harness import Context
from harness.cluster import Cluster

from . import flowstone
from .fleet import Figures, time_start
from .servers import Server, Servers
from .table import Row, at_least, at_most
from .turns import Turns, finish_writing

FACTOR = 10
# At scale 1. Three turns then need less than 12 GB of the disk.
USUAL_MEGABYTES = 900
TOPIC, PARTITIONS = "load", 8
READ_RATE, READ_RECORDS = 1000, 1500
# The factor by which the broker with more data may be slower.
SLOWER_MAX = 1.2


def ten_times(turns: Turns, servers: Servers, scale: float) -> Iterator[Row]:
    """Each turn writes the usual data: to a new broker, and to one that has at least nine times as much."""
    work = flowstone.load(round(scale * USUAL_MEGABYTES), partitions=PARTITIONS, topic=TOPIC)
    with turns.context() as shared:
        large = servers.cluster(shared, "flowstone", 1)
        for _ in range(FACTOR - 1):
            _write(large, work)
        ours, usual = turns.take(
            has_warm_up=False,
            large=lambda context: _measure(context, large, work),
            usual=lambda context: _measure(context, servers.cluster(context, "flowstone", 1), work),
        ).values()
    for name, what, wanted in (
        ("write", "ten times the usual data: write, MB/s", at_least(round(1 / SLOWER_MAX, 3))),
        ("read", "the same, from sending until read at the end, p50, us", at_most(SLOWER_MAX)),
        ("start", "the same, start after `kill -9`, until all partitions serve, ms", at_most(SLOWER_MAX)),
    ):
        yield Row("ten-times", what, ours[name], "the usual data", usual[name], wanted)


def _measure(context: Context, cluster: Cluster, work: list[object]) -> Figures:
    written = _write(cluster, work)
    read = flowstone.bench(cluster, "e2e", "--topic", TOPIC, "--rate", READ_RATE, "--records", READ_RECORDS)
    server = Server.of(cluster)
    server.kill()
    return {"write": written, "read": 1000 * read["p50"], "start": time_start(context, server, TOPIC, PARTITIONS)}


def _write(cluster: Cluster, work: list[object]) -> float:
    """Returns MB/s. Older records leave the page cache first, as on a broker that has more data than memory."""
    flowstone.evict(cluster.brokers[0])
    speed = flowstone.bench(cluster, "produce", *work)["MB/s"]
    finish_writing()
    return speed

"""Measures how a cluster fails over while all its disks or links are slow, or while it is overloaded."""

import collections
import contextlib
import functools
import statistics
import time
from collections.abc import Callable, Iterator

from checks._flood import Flood
from checks._mixed_load import EVENTS, MixedLoad
from checks._slow_broker import delay_flushes, preloaded
from harness import Context, check, expect
from harness.cluster import Broker, Cluster
from mirror.support.link import Link

VICTIMS = ("a leader", "the controller")
OVERLOAD = 5
# All times are in seconds.
FLUSHES = (0.3, 1, 3)
ROUND_TRIP = 1
# How long the cluster is slow before the first measurement.
ONSET = 10
FULL_SPEED_WITHIN = 60


def slow_flushes(seconds: float, context: Context) -> str:
    switch = context.path("slow")

    @contextlib.contextmanager
    def slowness() -> Iterator[None]:
        delay_flushes(switch, seconds)
        yield
        switch.unlink()

    with preloaded(SLOW_FLUSHES=str(switch)):
        return fail_over_during(context, context.cluster(3), slowness, seconds)


for flush in FLUSHES:
    check(f"slowness/flushes-{flush}s", default=False)(functools.partial(slow_flushes, flush))


class LinkedCluster(Cluster):
    """Its brokers reach each other only through `links`."""

    def before_start(self) -> None:
        self.links = [Link(self._context, broker.peer) for broker in self.brokers]
        seeds = ",".join(link.address for link in self.links)
        for broker, link in zip(self.brokers, self.links):
            broker.settings |= {"advertise.peer": link.address, "cluster.seeds": seeds}

    @contextlib.contextmanager
    def slowness(self) -> Iterator[None]:
        for link in self.links:
            link.round_trip = ROUND_TRIP
        yield
        for link in self.links:
            link.round_trip = 0


@check("slowness/links", default=False)
def slow_links(context: Context) -> str:
    cluster = LinkedCluster(context, 3, {}, relayed=False)
    context.clusters.append(cluster)
    return fail_over_during(context, cluster, cluster.slowness, ROUND_TRIP)


@check("slowness/overload", default=False)
def overload(context: Context) -> str:
    cluster = context.cluster(3)
    flood = Flood(context, cluster)
    offered = OVERLOAD * flood.capacity

    @contextlib.contextmanager
    def slowness() -> Iterator[None]:
        with flood.offering(offered):
            yield
        show(f"records a second: capacity {flood.capacity:.0f}, offered {offered:.0f}, taken {flood.taken:.0f}")
        expect(flood.taken < offered * 0.8, "the cluster was not overloaded")

    return fail_over_during(context, cluster, slowness, 0)


@check("slowness/healthy", default=False)
def healthy(context: Context) -> str:
    """Gives the times to compare with, also for an earlier release."""
    cluster = context.cluster(3)
    load = MixedLoad(context, cluster)
    usual_times(cluster, load)
    failovers = []
    for role in VICTIMS * 3:
        victim = choose(cluster, role)
        victim.kill()
        failovers.append(load.probe())
        show(f"after the kill: {listed(failovers[-1])}")
        victim.restart()
        cluster.wait_until_healthy()
        load.probe()
    return f"median of {len(failovers)} failovers: {listed(medians(failovers))}\n{load.finish()}"


def fail_over_during(
    context: Context, cluster: Cluster, slowness: Callable[[], contextlib.AbstractContextManager], write_min: float
) -> str:
    """Kills each victim within `slowness`, in which a write takes at least `write_min`."""
    load = MixedLoad(context, cluster)
    usual = usual_times(cluster, load)
    for role in VICTIMS:
        with slowness():
            time.sleep(ONSET)
            slow = load.probe()
            show(f"slow: {listed(slow)}")
            expect(slow["producer"] >= write_min, "the slowness has not reached the brokers")
            victim = choose(cluster, role)
            victim.kill()
            show(f"after the kill: {listed(load.probe())}")
        show(f"full speed {time_until_full_speed(load, usual):.1f} s after the slowness")
        victim.restart()
        cluster.wait_until_healthy()
    return load.finish()


def usual_times(cluster: Cluster, load: MixedLoad) -> dict[str, float]:
    cluster.wait_until_healthy()
    usual = medians([load.probe() for _ in range(3)])
    show(f"without a fault: {listed(usual)}")
    return usual


def choose(cluster: Cluster, role: str) -> Broker:
    """Returns the controller, or the other broker that leads the most partitions."""
    controller = cluster.leader("__cluster_metadata")
    leads = collections.Counter(row["leader"] for row in cluster.json("partition", "list", EVENTS))
    others = [broker for broker in cluster.brokers if broker is not controller]
    victim = controller if role == "the controller" else max(others, key=lambda broker: leads[broker.id])
    show(f"killing {role}: broker {victim.id}, which leads {leads[victim.id]} partitions of `{EVENTS}`")
    return victim


def time_until_full_speed(load: MixedLoad, usual: dict[str, float]) -> float:
    """Returns the time until the end of a probe that takes no client more than twice its usual time, plus a second."""
    began = time.monotonic()
    while True:
        took = load.probe()
        waited = time.monotonic() - began
        expect(waited < FULL_SPEED_WITHIN, f"not at full speed {waited:.0f} s after the slowness: {listed(took)}")
        if all(took[kind] <= 2 * usual[kind] + 1 for kind in took):
            return waited


def medians(probes: list[dict[str, float]]) -> dict[str, float]:
    return {kind: statistics.median(probe[kind] for probe in probes) for kind in probes[0]}


def listed(times: dict[str, float]) -> str:
    return ", ".join(f"{kind} {seconds:.1f} s" for kind, seconds in times.items())


def show(line: str) -> None:
    """Prints at once, so that a check that fails later keeps its figures. The time is that of the brokers' logs."""
    print(f"        {time.strftime('%H:%M:%S', time.gmtime())} {line}", flush=True)

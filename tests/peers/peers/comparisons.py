"""What is compared with what, and the goals. Each function takes `Turns` and yields rows of the table.

`bare copies` always has turns of its own. After it, the disk of a virtual machine can pause for half a second, and that
would nearly always hit the same measurement.
"""

import contextlib

from harness import Skipped

from . import flowstone, iggy, kafka, nats
from .cores import READ
from .flowstone import RELAXED, load
from .servers import start_kafka
from .table import CoresRow, Row, at_least, at_most
from .turns import say

ROUND_TRIPS = 5000
# Milliseconds that are added to each flush. Goal 5 was set on a disk with about 2 ms per flush.
SLOW_FLUSHES_MS = (2, 4)
# MiB that `bare` has under way in place of a paced producer.
# Goal 4 allows 10 ms. In that time a disk writes 2 MiB at 200 MB/s, and 16 MiB at 1700 MB/s.
BARE_WINDOWS_MIB = (2, 4, 8, 16)
# MiB that `bare` has under way in place of `--unpaced`: the size of a producer's buffer.
BUFFER_MIB = 64


def relaxed(turns):
    """Writing without a flush, beside Iggy."""
    # Twice the usual amount, so that the run lasts beyond the first flush of a `relaxed` topic.
    megabytes = 2 * turns.megabytes
    for producers, partitions in ((1, 2), (1, 8), (2, 2), (2, 8)):
        work = load(megabytes, partitions=partitions, producers=producers)
        ours, theirs, no_flushes = turns.take(
            is_close_call=True,
            flowstone=lambda context: flowstone.write(context, *work, *RELAXED),
            iggy=lambda context: iggy.write(context, megabytes, partitions, producers),
            no_flushes=lambda context: flowstone.produce(flowstone.broker_without_flushes(context), *work, *RELAXED),
        ).values()
        shape = f"{('one producer', 'two producers')[producers - 1]}, {partitions} partitions"
        yield Row("1", f"in, not flushed, {shape}, MB/s", ours["MB/s"], "Iggy", theirs["MB/s"], at_least(1.3))
        yield Row("", "the same with Flowstone's flushes skipped", no_flushes["MB/s"], "Iggy", theirs["MB/s"])
        yield CoresRow("1", shape, ours)
        yield CoresRow("", "the same with Iggy", theirs)
        yield CoresRow("", "Flowstone with its flushes skipped", no_flushes)


def reading(turns):
    """Two clients write and then read small and large records, beside Iggy."""

    def measure(size):
        work = load(turns.megabytes, size, partitions=2, producers=2)
        return turns.take(
            is_close_call=size == 100,
            flowstone=lambda context: flowstone.write_and_read(context, *work, *RELAXED),
            iggy=lambda context: iggy.write_and_read(context, turns.megabytes, size),
        ).values()

    ours, theirs = measure(100)
    what = "100 B in, not flushed, two producers, million records/s"
    yield Row("2", what, ours["M/s"], "Iggy", theirs["M/s"], at_least(1.3))
    what = "100 B out, two consumers, million records/s"
    yield Row("2", what, ours["read M/s"], "Iggy", theirs["read M/s"], at_least(2))
    yield CoresRow("2", "100 B out", ours, READ)
    yield CoresRow("", "the same with Iggy", theirs, READ)
    ours, theirs = measure(1000)
    yield Row("", "out, two consumers, MB/s", ours["read MB/s"], "Iggy", theirs["read MB/s"])
    yield Row("", "full load, not flushed, p50, ms", ours["p50"], "Iggy", theirs["p50"])


def latency(turns):
    """One record at a time, beside a bare round trip and NATS."""
    ours, bare, theirs, our_relaxed, their_relaxed = turns.take(
        is_close_call=True,
        flowstone=lambda context: flowstone.one_by_one(context, ROUND_TRIPS),
        bare=lambda context: flowstone.bare_one_by_one(context, ROUND_TRIPS),
        nats=lambda context: nats.one_by_one(context, ROUND_TRIPS, nats.FLUSHED),
        flowstone_relaxed=lambda context: flowstone.one_by_one(context, ROUND_TRIPS, *RELAXED),
        nats_relaxed=lambda context: nats.one_by_one(context, ROUND_TRIPS, nats.NOT_FLUSHED),
    ).values()
    yield Row("3", "one by one, p50, us", ours["p50"], "bare", bare["p50"], at_most(1.2))
    yield Row("3", "one by one, p99, us", ours["p99"], "bare", bare["p99"], at_most(1.3))
    yield Row("", "one by one, p99.9, us", ours["p999"], "bare", bare["p999"])
    yield Row("3", "one by one, p50, us", ours["p50"], "NATS", theirs["p50"], at_most(1, always=True))
    yield Row("", "one by one, not flushed, p50, us", our_relaxed["p50"], "NATS", their_relaxed["p50"])


def full_load(turns):
    """Latency of a producer that sends as fast as it can, and its throughput beside no pacing and beside NATS."""
    work = load(turns.megabytes)

    def write(context, *options):
        return flowstone.write(context, *work, *options)

    def bare(window_mib):
        return lambda context: flowstone.bare_copies(context, turns.megabytes, 1, "--window-mib", window_mib)

    ours, unpaced = turns.take(
        is_close_call=True, flowstone=write, unpaced=lambda context: write(context, "--unpaced")
    ).values()
    windows = {f"bare_{mib}": bare(mib) for mib in (*BARE_WINDOWS_MIB, BUFFER_MIB)}
    *bare_paced, bare_unpaced = turns.take(**windows).values()
    yield Row("4", "in, full load, MB/s", ours["MB/s"], "`--unpaced`", unpaced["MB/s"], at_least(0.95))
    yield Row("4", "the same, p50, ms", ours["p50"], wanted=at_most(10))
    yield Row("4", "the same, p99, ms", ours["p99"], wanted=at_most(50))
    yield Row("", "the same with `--unpaced`, p50, ms", unpaced["p50"])
    for mib, figures in zip(BARE_WINDOWS_MIB, bare_paced):
        what = f"bare in Flowstone's place: {mib} MiB under way, MB/s"
        yield Row("", what, figures["MB/s"], f"{BUFFER_MIB} MiB", bare_unpaced["MB/s"])
        yield Row("", "the same, p50, ms", figures["p50"])
    yield CoresRow("4", "full load", ours)
    yield CoresRow("", "the same with `--unpaced`", unpaced)
    ours, theirs = turns.take(flowstone=write, nats=lambda context: nats.write(context, turns.megabytes // 4)).values()
    yield Row("", "in, full load, MB/s", ours["MB/s"], "NATS, not flushed, four clients", theirs["MB/s"])


def transactions(turns):
    """A commit every 100 ms, beside no transactions, on three brokers."""

    def write(context, *options):
        cluster = context.cluster(3)
        # The first transaction of a cluster creates an internal topic.
        flowstone.bench(cluster, "produce", "--records", 1, "--commit-every", "100ms")
        return flowstone.produce(cluster, *load(turns.megabytes), *options)

    def bare(*options):
        return lambda context: flowstone.bare_copies(context, turns.megabytes, 3, *options)

    for flush_ms in (0, *SLOW_FLUSHES_MS):
        measurements = {"transactions": lambda context: write(context, "--commit-every", "100ms"), "plain": write}
        with flowstone.slow_disk(flush_ms) if flush_ms else contextlib.nullcontext():
            figures = turns.take(is_close_call=True, **measurements)
            if flush_ms:
                # Flowstone's producer, too, has more under way in transactions than without them.
                figures |= turns.take(
                    bare_commits=bare("--window-mib", BUFFER_MIB, "--commit-every-ms", 100),
                    bare=bare("--window-mib", max(BARE_WINDOWS_MIB)),
                )
        ours, plain = figures["transactions"], figures["plain"]
        disk = f", {flush_ms} ms more per flush" if flush_ms else ""
        what = f"transactions of 100 ms, three replicas{disk}, MB/s"
        yield Row("5", what, ours["MB/s"], "none", plain["MB/s"], at_least(0.9))
        if flush_ms:
            what = "bare in Flowstone's place: a commit every 100 ms, MB/s"
            yield Row("", what, figures["bare_commits"]["MB/s"], "none", figures["bare"]["MB/s"])
            yield CoresRow("5", f"transactions{disk}", ours)
            yield CoresRow("", "the same without transactions", plain)


def replicated(turns):
    """Three brokers and three replicas, beside one broker and beside three of Kafka."""
    work = load(turns.megabytes)
    with turns.context() as servers:
        three, one, theirs = turns.take(
            three=lambda context: flowstone.write(context, *work, brokers=3),
            one=lambda context: flowstone.write(context, *work),
            kafka=on_brokers(apache_kafka(servers, 3), kafka.Brokers.write, turns.megabytes),
        ).values()
    bare_three, bare_one = turns.take(
        bare_three=lambda context: flowstone.bare_copies(context, turns.megabytes, 3),
        bare_one=lambda context: flowstone.bare_copies(context, turns.megabytes, 1),
    ).values()
    yield Row("6", "in, three replicas, MB/s", three["MB/s"], "one broker", one["MB/s"], at_least(0.5))
    yield Row("6", "the same", three["MB/s"], "Kafka with its tool, not flushed", theirs["MB/s"], at_least(4))
    yield Row("", "bare in Flowstone's place: three copies, MB/s", bare_three["MB/s"], "one copy", bare_one["MB/s"])
    yield CoresRow("6", "three replicas", three)
    yield CoresRow("", "one broker", one)


def partitions(turns):
    """Ten topics of 1000 partitions on three brokers. Runs once: the spread is over brokers and topics."""
    with turns.context() as context:
        seconds, kib = flowstone.many_partitions(context, topics=10, partitions=1000)
    yield Row("7", "one of 10 000 idle replicas, KiB resident", kib, wanted=at_most(8))
    yield Row("8", "creating each of ten topics of 1000 × 3 replicas, s", seconds, wanted=at_most(2, always=True))


def kafka_tools(turns):
    """Kafka's own tools against Flowstone and against Kafka, one broker each."""
    with turns.context() as servers, turns.context() as spare:
        cluster = servers.cluster(1)
        # Kafka's tool refuses to create a topic with a setting that Kafka does not have.
        cluster.cli("topic", "create", "relaxed", "-p", 1, *RELAXED)
        our_broker, their_broker = kafka.of_flowstone(cluster), apache_kafka(servers, 1)
        not_flushing = _without_flushes(spare)

        def one_by_one(context):
            return flowstone.with_broker_times(cluster.brokers[0], lambda: our_broker.one_by_one(context))

        ours, theirs, no_flushes = turns.take(
            flowstone=on_brokers(our_broker, kafka.Brokers.write_and_read, turns.megabytes),
            kafka=on_brokers(their_broker, kafka.Brokers.write_and_read, turns.megabytes),
            no_flushes=on_brokers(not_flushing, kafka.Brokers.write, turns.megabytes),
        ).values()
        # In turns of their own, because brokers remove the large topics in the background.
        ours_single, theirs_single, not_flushed = turns.take(
            flowstone=one_by_one,
            kafka=on_brokers(their_broker, kafka.Brokers.one_by_one),
            relaxed=on_brokers(our_broker, kafka.Brokers.one_by_one, "relaxed"),
        ).values()
    yield Row("9", "Kafka's tool: in, MB/s", ours["MB/s"], "Kafka, not flushed", theirs["MB/s"], at_least(1.3))
    yield Row("", "the same with Flowstone's flushes skipped", no_flushes["MB/s"], "Kafka", theirs["MB/s"])
    yield Row("9", "Kafka's tool: out, MB/s", ours["read MB/s"], "Kafka", theirs["read MB/s"], at_least(1.5))
    for figure, bound in (("mean", 1), ("p99", 5)):
        what = f"Kafka's tool: one by one, {figure}, ms"
        yield Row("9", what, ours_single[figure], wanted=at_most(bound))
        yield Row("", "the same", ours_single[figure], "Kafka, not flushed", theirs_single[figure])
        yield Row("", "the same, not flushed", not_flushed[figure], "Kafka", theirs_single[figure])
    what = "Kafka's tool: one by one, mean inside the broker, ms"
    yield Row("", what, ours_single["in broker"], "its flush", ours_single["flush"])
    for way, prefix in (("in", ""), ("out", READ)):
        yield CoresRow("9", f"Kafka's tool: {way}", ours, prefix)
        yield CoresRow("", "the same with Kafka", theirs, prefix)


def protocols(turns):
    """Kafka's protocol beside gRPC on one broker, with clients that only move prepared batches."""
    [got] = turns.take(
        is_close_call=True, flowstone=lambda context: flowstone.protocols(context, turns.megabytes)
    ).values()
    for way, bound in (("in", 0.95), ("out", 1)):
        what = f"Kafka's protocol, prepared batches: {way}, MB/s"
        yield Row("9", what, got[f"{way}: Kafka's protocol"], "gRPC", got[f"{way}: gRPC"], at_least(bound))
    yield Row("", "the same on two connections", got["out: two connections"], "gRPC", got["out: gRPC"])


def apache_kafka(servers, size):
    """Starts Kafka for all turns, because a JVM is slow at first. Returns `None` if it cannot be installed."""
    try:
        return kafka.Brokers(start_kafka(servers, size), replicas=size)
    except Skipped as reason:
        say(f"SKIPPED kafka: {reason}")
        return None


def _without_flushes(servers):
    """Starts Flowstone for all turns, with its flushes skipped. Returns `None` without a C compiler."""
    try:
        return kafka.of_flowstone(flowstone.broker_without_flushes(servers))
    except Skipped as reason:
        say(f"SKIPPED no_flushes: {reason}")
        return None


def on_brokers(brokers, measure, *arguments):
    """Returns a measurement that calls the method `measure` of `brokers`. Without brokers it has no figures."""
    return lambda context: measure(brokers, context, *arguments) if brokers else {}


# `partitions` comes last, because removing its 120 000 files slows the file system down for a while.
_IN_ORDER = (relaxed, reading, latency, full_load, transactions, replicated, kafka_tools, protocols, partitions)
ALL = {compare.__name__.replace("_", "-"): compare for compare in _IN_ORDER}

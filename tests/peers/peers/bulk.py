"""The manual's rows on bulk and single records. They need no `bare`."""

import os
from collections.abc import Callable, Iterator

from harness import Context

from . import flowstone, iggy, kafka, nats
from .comparisons import ROUND_TRIPS, apache_kafka, on_brokers
from .flowstone import RELAXED, load
from .table import Row, at_least, at_most
from .turns import Turns


def beside_iggy(turns: Turns) -> Iterator[Row]:
    """Two clients write without a flush, and then read."""
    work = load(turns.megabytes, partitions=2, producers=2)
    ours, theirs = turns.take(
        flowstone=lambda context: flowstone.write_and_read(context, *work, *RELAXED),
        iggy=lambda context: iggy.write_and_read(context, turns.megabytes, 1000),
    ).values()
    yield Row("iggy", "in, not flushed, MB/s", ours["MB/s"], "Iggy", theirs["MB/s"], at_least(1.2))
    for name, what in (("p50", "the same, p50, ms"), ("read MB/s", "out, MB/s")):
        yield Row("", what, ours[name], "Iggy", theirs[name])


def at_iggys_rate(turns: Turns) -> Iterator[Row]:
    """The latency of those writers at the rate that Iggy has just reached, or at $IGGY_RATE MB/s without Iggy."""
    given = os.environ.get("IGGY_RATE")

    def measure(context: Context) -> dict[str, float]:
        with turns.context() as of_iggy:
            theirs = {"MB/s": float(given)} if given else iggy.write_and_read(of_iggy, turns.megabytes, 1000)
        work = load(turns.megabytes, partitions=2, producers=2)
        ours = flowstone.write(context, *work, *RELAXED, "--rate", round(theirs["MB/s"] * 1000))
        figures = {"p50": ours["p50"], "kept up": ours["MB/s"] / theirs["MB/s"]}
        return figures if given else figures | {"Iggy's p50": theirs["p50"]}

    [taken] = turns.take(both=measure).values()
    yield Row("iggy", "in, at Iggy's rate, p50, ms", taken["p50"], "Iggy", taken["Iggy's p50"], at_most(1.5))
    yield Row("", "the same, share of that rate", taken["kept up"], wanted=at_least(0.95))


def beside_nats(turns: Turns) -> Iterator[Row]:
    """One record at a time, and then a producer at full load."""
    ours, theirs = turns.take(
        flowstone=lambda context: flowstone.one_by_one(context, ROUND_TRIPS),
        nats=lambda context: nats.one_by_one(context, ROUND_TRIPS, nats.FLUSHED),
    ).values()
    yield Row("", "one by one, p50, us", ours["p50"], "NATS", theirs["p50"])
    ours, theirs = turns.take(
        flowstone=lambda context: flowstone.write(context, *load(turns.megabytes)),
        nats=lambda context: nats.write(context, turns.megabytes // 4),
    ).values()
    yield Row("", "in, full load, MB/s", ours["MB/s"], "NATS, not flushed, four clients", theirs["MB/s"])


def beside_kafka(turns: Turns) -> Iterator[Row]:
    """Kafka's own tools write and read, on one broker and on three."""
    for size, brokers in ((1, "one broker"), (3, "three replicas")):
        measure = kafka.Brokers.write_and_read if size == 1 else kafka.Brokers.write
        with turns.context() as servers:
            sides: dict[str, Callable[[Context], dict[str, float]]] = {
                "flowstone": on_brokers(kafka.of_flowstone(servers.cluster(size)), measure, turns.megabytes),
                "kafka": on_brokers(apache_kafka(servers, size), measure, turns.megabytes),
            }
            ours, theirs = turns.take(**sides).values()
        for name, way in (("MB/s", "in"), ("read MB/s", "out")):
            if ours[name]:
                yield Row("", f"Kafka's tool, {brokers}: {way}, MB/s", ours[name], "Kafka", theirs[name])


ALL = {it.__name__.replace("_", "-"): it for it in (beside_nats, beside_iggy, at_iggys_rate, beside_kafka)}

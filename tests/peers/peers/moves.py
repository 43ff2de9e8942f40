"""Measures a Kafka producer's latency while the autopilot moves replicas from three brokers to two new ones."""

import time
from collections.abc import Iterator

from checks import autopilot
from checks._steady import Steady
from harness import Context, expect, wait_for
from harness.outcome import TIMEOUT

from .fleet import Figures
from .table import Row, at_most
from .turns import Turns, finish_writing


def compare(turns: Turns, seconds: float) -> Iterator[Row]:
    """`seconds` is the counted time at rest."""
    [figures] = turns.take(has_warm_up=False, flowstone=lambda context: turn(context, seconds)).values()
    at_rest = figures["at rest"]
    yield Row("moves", "a producer while replicas move: p99, ms", figures["moving"], "at rest", at_rest, at_most(2))
    yield Row("", "the same, from the start of the new brokers on", figures["growing"], "at rest", at_rest)
    yield Row("", "copied meanwhile, MB/s", figures["MB/s"])


def turn(context: Context, seconds: float) -> Figures:
    cluster = autopilot.filled(context, 3)
    finish_writing()
    steady = Steady(context, cluster, autopilot.TOPIC, autopilot.RATE, autopilot.LOADS)
    at_rest, joined = steady.p99_of_next(seconds), time.monotonic()
    for _ in range(2):
        autopilot.join(context, cluster)
    actions = wait_for("a move", lambda: (shown := cluster.json("autopilot"))["moves_total"] and shown["actions"])
    began = max(joined, min(action["at_ms"] for action in actions) / 1000 - time.time() + time.monotonic())
    while cluster.json("autopilot")["moves_total"]:
        expect(time.monotonic() - began < TIMEOUT, f"the moves have not ended after {TIMEOUT} s")
        # Each look starts a program, which takes the cores from the brokers.
        time.sleep(1)
    figures = {"at rest": at_rest, "moving": steady.p99_since(began), "growing": steady.p99_since(joined)}
    figures["MB/s"] = autopilot.copied(cluster) / 1e6 / (time.monotonic() - began)
    steady.finish()
    return figures

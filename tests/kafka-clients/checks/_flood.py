"""Kafka producers that offer a cluster more records than it can take, and retry those that time out."""

import contextlib
import itertools
import threading
import time
from collections.abc import Iterator
from typing import Any

from harness import Context
from harness.cluster import Cluster
from systems.support.client import Client

TOPIC = "flood"
PARTITIONS = 12
PRODUCERS = 5
# One small record in each request costs the brokers much work, and their disks little space.
SETTINGS = {"batch.num.messages": 1, "linger.ms": 0, "request.timeout.ms": 2000, "socket.timeout.ms": 5000}
# Records that a producer has under way: enough to keep the brokers busy, and so many that requests wait for seconds.
WINDOW_BUSY, WINDOW_FLOODED = 100, 20_000
# Seconds for which the capacity is measured, and a rate above any capacity.
SAMPLE = 5
UNLIMITED = 1e9


class Flood:
    """`capacity` is the records a second that the cluster can take, and `taken` those that it took in the last run."""

    def __init__(self, context: Context, cluster: Cluster) -> None:
        cluster.create_topic(TOPIC, PARTITIONS)
        self._client = Client(context, cluster.bootstrap)
        self._acknowledged = 0
        self.taken = 0.0
        with self.offering(UNLIMITED, WINDOW_BUSY):
            time.sleep(SAMPLE)
        self.capacity = self.taken

    @contextlib.contextmanager
    def offering(self, rate: float, window: int = WINDOW_FLOODED) -> Iterator[None]:
        """Offers `rate` records a second. A producer drops those that do not fit into its `window`."""
        stops = threading.Event()
        thread = threading.Thread(target=self._write, args=(rate, window, stops), daemon=True)
        thread.start()
        try:
            yield
        finally:
            stops.set()
            thread.join()

    def _write(self, rate: float, window: int, stops: threading.Event) -> None:
        producers = [self._client.library.Producer(self._client.settings | SETTINGS) for _ in range(PRODUCERS)]
        partitions = itertools.cycle(range(PARTITIONS))
        self._acknowledged = 0
        began = time.monotonic()
        offered = 0
        while not stops.wait(0.005):
            due = int((time.monotonic() - began) * rate / PRODUCERS) - offered
            offered += due
            for producer in producers:
                producer.poll(0)
                for _ in range(min(due, window - len(producer))):
                    producer.produce(TOPIC, b"x", partition=next(partitions), on_delivery=self._answered)
        self.taken = self._acknowledged / (time.monotonic() - began)
        for producer in producers:
            producer.purge()
            producer.flush(0)

    def _answered(self, error: Any, _record: Any) -> None:
        self._acknowledged += error is None

"""A Kafka producer that writes keyed records at a steady rate, and times each acknowledgement."""

import collections
import functools
import random
import threading
import time
from typing import Any

from harness import Context, expect, expect_equal, wait_for
from harness.cluster import Cluster
from harness.outcome import TIMEOUT
from systems.support.client import Client

VALUE = b"x" * 200


class Steady:
    """Writes `rate` records a second until `finish`. `weights` has each partition's share of them."""

    def __init__(self, context: Context, cluster: Cluster, topic: str, rate: int, weights: list[float]) -> None:
        self._client = Client(context, cluster.bootstrap)
        self._topic, self._rate, self._weights = topic, rate, weights
        self._sent = 0
        self._errors: list[Any] = []
        # For each acknowledged record: when it was due, and the seconds until its acknowledgement.
        self._times: list[tuple[float, float]] = []
        self._stops = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)
        self._thread.start()
        context.callback(self._stops.set)
        wait_for("a second of records", lambda: len(self._times) >= rate)

    def p99_of_next(self, seconds: float) -> float:
        """Lets `seconds` pass, and returns `p99_since` their beginning."""
        began = time.monotonic()
        time.sleep(seconds)
        return self.p99_since(began)

    def p99_since(self, began: float) -> float:
        """Returns the 99th percentile in milliseconds, for the records that were due from `began` until now."""
        ended, sent = time.monotonic(), self._sent
        wait_for("acknowledgements", lambda: self._errors or sum(due <= ended for due, _ in self._times) >= sent)
        expect_equal(self._errors, [], "errors of the producer")
        times = sorted(took for due, took in self._times if began <= due <= ended)
        return times[len(times) * 99 // 100] * 1000

    def finish(self) -> int:
        """Stops, expects each record in the topic exactly once, and returns their number."""
        self._stops.set()
        self._thread.join()
        expect_equal(self._errors, [], "errors of the producer")
        expect_equal(len(self._times), self._sent, "acknowledged records")
        ends = self._client.library.Consumer(self._client.settings | {"group.id": "ends", "enable.partition.eof": True})
        ends.assign([self._client.library.TopicPartition(self._topic, index, 0) for index in range(len(self._weights))])
        keys: collections.Counter[bytes] = collections.Counter()
        ended = set()
        while len(ended) < len(self._weights):
            record = ends.poll(TIMEOUT)
            expect(record is not None, f"only partitions {sorted(ended)} were read to their end")
            if record.error():
                expect_equal(record.error().name(), "_PARTITION_EOF", "error of the consumer")
                ended.add(record.partition())
            elif record.key():
                keys[record.key()] += 1
        ends.close()
        wrong = {number: count for number in range(self._sent) if (count := keys[b"%d" % number]) != 1}
        expect_equal(wrong, {}, "keys that are not stored once")
        return self._sent

    def _write(self) -> None:
        producer = self._client.library.Producer(self._client.settings | {"enable.idempotence": True})
        draws, partitions = random.Random(1), range(len(self._weights))
        began = time.monotonic()
        while not self._stops.is_set():
            due = began + self._sent / self._rate
            if (early := due - time.monotonic()) > 0:
                producer.poll(max(early, 0.001))
                continue
            [partition] = draws.choices(partitions, self._weights)
            done = functools.partial(self._acknowledged, due)
            producer.produce(self._topic, VALUE, b"%d" % self._sent, partition, on_delivery=done)
            self._sent += 1
        producer.flush(TIMEOUT)

    def _acknowledged(self, due: float, error: Any, _record: Any) -> None:
        if error:
            self._errors.append(error)
        else:
            self._times.append((due, time.monotonic() - due))

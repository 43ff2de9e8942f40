"""A light load of Kafka producers, a group, transactions and a queue, with a ledger of what each was told."""

import collections
import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any

from harness import Context, Failed, expect, expect_equal, wait_for
from harness.cluster import Cluster
from harness.outcome import TIMEOUT
from systems.support.client import Client

EVENTS, JOBS, PAYMENTS = "events", "jobs", "payments"
PARTITIONS = {EVENTS: 200, JOBS: 6, PAYMENTS: 6}
GROUP, QUEUE = "readers", "workers"
# The topic of each kind of client.
TOPICS = {"producer": EVENTS, "idempotent": JOBS, "group": EVENTS, "transactions": PAYMENTS, "queue": JOBS}
# Seconds between two records of a producer, and between two transactions.
GAP = 0.2
# Seconds in which each kind of client must go on.
GOES_ON_WITHIN = 2 * TIMEOUT


class MixedLoad:
    """Runs until `finish`. Each record's value is a number, and later records have higher ones."""

    def __init__(self, context: Context, cluster: Cluster) -> None:
        for topic, partitions in PARTITIONS.items():
            cluster.create_topic(topic, partitions)
        cluster.cli("queue", "create", QUEUE, "--topic", JOBS)
        self._cluster = cluster
        client = Client(context, cluster.bootstrap)
        self._kafka = client.library
        self._settings = client.settings
        self._numbers = itertools.count()
        # With idempotence, librdkafka has five requests under way to a broker. For 200 partitions, the check would
        # measure that limit.
        self._producers = {
            "producer": self._kafka.Producer(self._settings),
            "idempotent": self._kafka.Producer(self._settings | {"enable.idempotence": True}),
        }
        # For each kind of client, the numbers that were acknowledged or committed, and the highest of each partition.
        self._confirmed: dict[str, set[int]] = {kind: set() for kind in TOPICS}
        self._highest = {kind: [-1] * PARTITIONS[topic] for kind, topic in TOPICS.items()}
        self._worked: set[int] = set()
        self._aborts = 0
        self._failures: list[str] = []
        self._stops_writing = threading.Event()
        self._stops_reading = threading.Event()
        context.callback(self._stops_writing.set)
        context.callback(self._stops_reading.set)
        self._writers = [self._spawn(self._produce), self._spawn(self._transact)]
        self._readers = [self._spawn(self._consume), self._spawn(self._work)]
        self.probe()

    def probe(self) -> dict[str, float]:
        """Returns the seconds until each kind of client has finished a new record in every partition of its topic."""
        began = time.monotonic()
        first = next(self._numbers)
        for kind in self._producers:
            for partition in range(PARTITIONS[TOPICS[kind]]):
                self._send(kind, partition)
        took: dict[str, float] = {}
        while len(took) < len(TOPICS):
            time.sleep(0.02)
            expect_equal(self._failures, [], "failures of clients")
            waited = time.monotonic() - began
            behind = {kind: sum(number < first for number in self._highest[kind]) for kind in TOPICS}
            took = {kind: took.get(kind, waited) for kind in TOPICS if not behind[kind]}
            expect(waited < GOES_ON_WITHIN, f"partitions without progress after {waited:.0f} s: {behind}")
        return took

    def finish(self) -> str:
        """Stops the clients, and compares the ledger with the topics."""
        self._join(self._stops_writing, self._writers)
        confirmed = self._confirmed
        wait_for("the group to commit all events", lambda: confirmed["producer"] <= confirmed["group"])
        wait_for("the queue to deliver all jobs", lambda: confirmed["idempotent"] <= self._worked)
        self._join(self._stops_reading, self._readers)
        for kind in ("producer", "idempotent", "transactions"):
            stored = collections.Counter(int(record["value"]) for record in self._cluster.records(TOPICS[kind]))
            expect_equal(confirmed[kind] - set(stored), set(), f"lost records ({kind})")
            expect_equal(set(stored) - confirmed[kind], set(), f"aborted or unknown records ({kind})")
            if kind != "producer":
                expect_equal([number for number in stored if stored[number] > 1], [], f"duplicates ({kind})")
        counts = ", ".join(f"{kind} {len(numbers)}" for kind, numbers in confirmed.items())
        return f"the ledger holds; records: {counts}; {self._aborts} transactions were aborted"

    def _spawn(self, client: Callable[[], None]) -> threading.Thread:
        def run() -> None:
            try:
                client()
            except (self._kafka.KafkaException, Failed) as error:
                self._failures.append(f"{client.__name__}: {error}")

        thread = threading.Thread(target=run, name=client.__name__, daemon=True)
        thread.start()
        return thread

    def _join(self, stops: threading.Event, threads: list[threading.Thread]) -> None:
        stops.set()
        for thread in threads:
            thread.join(TIMEOUT)
            expect(not thread.is_alive(), f"{thread.name} does not end")
        expect_equal(self._failures, [], "failures of clients")

    def _confirm(self, kind: str, partition: int, number: int) -> None:
        self._confirmed[kind].add(number)
        self._highest[kind][partition] = max(self._highest[kind][partition], number)

    def _confirm_records(self, kind: str, records: Iterable[Any]) -> None:
        for record in records:
            self._confirm(kind, record.partition(), int(record.value()))

    def _send(self, kind: str, partition: int) -> None:
        def answered(error: Any, record: Any) -> None:
            if error:
                self._failures.append(f"{kind}: {error}")
            else:
                self._confirm_records(kind, [record])

        value = b"%d" % next(self._numbers)
        self._producers[kind].produce(TOPICS[kind], value, partition=partition, on_delivery=answered)

    def _produce(self) -> None:
        turns = itertools.count()
        due = time.monotonic()
        while not self._stops_writing.wait(0.02):
            for producer in self._producers.values():
                producer.poll(0)
            if time.monotonic() >= due:
                due += GAP
                turn = next(turns)
                for kind in self._producers:
                    self._send(kind, turn % PARTITIONS[TOPICS[kind]])
        for kind, producer in self._producers.items():
            expect_equal(producer.flush(TIMEOUT), 0, f"records without an answer ({kind})")

    def _transact(self) -> None:
        # The default of a minute is too short for a transaction that meets a failover at flushes of 3 s.
        timeout = {"transaction.timeout.ms": GOES_ON_WITHIN * 1000}
        producer = self._kafka.Producer(self._settings | timeout | {"transactional.id": "payer"})
        self._retry(producer.init_transactions)
        while not self._stops_writing.wait(GAP):
            numbers = [next(self._numbers) for _ in range(PARTITIONS[PAYMENTS])]
            producer.begin_transaction()
            try:
                for partition, number in enumerate(numbers):
                    producer.produce(PAYMENTS, b"%d" % number, partition=partition)
                self._retry(producer.commit_transaction)
            except self._kafka.KafkaException as error:
                if not error.args[0].txn_requires_abort():
                    raise
                self._retry(producer.abort_transaction)
                self._aborts += 1
                continue
            for partition, number in enumerate(numbers):
                self._confirm("transactions", partition, number)

    def _retry(self, call: Callable[[float], None]) -> None:
        while True:
            try:
                return call(TIMEOUT)
            except self._kafka.KafkaException as error:
                if not error.args[0].retriable() or self._stops_reading.is_set():
                    raise

    def _consume(self) -> None:
        settings = {"group.id": GROUP, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        with contextlib.closing(self._kafka.Consumer(self._settings | settings)) as consumer:
            consumer.subscribe([EVENTS])
            uncommitted: list[Any] = []
            while not self._stops_reading.is_set():
                uncommitted += [record for record in consumer.consume(1000, 0.1) if not record.error()]
                if uncommitted and self._commit(consumer, uncommitted):
                    self._confirm_records("group", uncommitted)
                    uncommitted = []

    def _commit(self, consumer: Any, records: list[Any]) -> bool:
        ends = {record.partition(): record.offset() + 1 for record in records}
        offsets = [self._kafka.TopicPartition(EVENTS, partition, end) for partition, end in ends.items()]
        try:
            return not any(answer.error for answer in consumer.commit(offsets=offsets, asynchronous=False))
        except self._kafka.KafkaException as error:
            self._settings["logger"].warning("the group's commit has failed: %s", error)
            return False

    def _work(self) -> None:
        settings = {"group.id": QUEUE, "share.acknowledgement.mode": "explicit"}
        with self._kafka.ShareConsumer(self._settings | settings) as worker:
            worker.subscribe([JOBS])
            while not self._stops_reading.is_set():
                jobs = [job for job in worker.poll(0.1) if not job.error()]
                for job in jobs:
                    number = int(job.value())
                    expect(number not in self._confirmed["queue"], f"job {number} came again after its accept")
                    self._worked.add(number)
                    worker.acknowledge(job, self._kafka.AcknowledgeType.ACCEPT)
                if jobs:
                    accepted = {place.partition for place, error in worker.commit_sync().items() if error is None}
                    self._confirm_records("queue", (job for job in jobs if job.partition() in accepted))

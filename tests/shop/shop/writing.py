"""Writes with Kafka's producers, and books the acknowledged records."""

import functools
import time
from collections.abc import Callable

from confluent_kafka import KafkaError, KafkaException, Message, Producer
from harness import Failed, expect
from harness.outcome import TIMEOUT

from . import log
from .business import Shop
from .ledger import Place, Record

# Each record with its topic.
Batch = list[tuple[str, Record]]
SETTINGS = {"enable.idempotence": True, "partitioner": "murmur2"}


def write(shop: Shop, batch: Batch, meanwhile: Callable[[], object] = lambda: None) -> None:
    """Calls `meanwhile` when the records are under way."""
    producer = shop.primary.client("producer", lambda: Producer(shop.primary.kafka() | SETTINGS))
    shop.ledger.book(send(producer, batch, meanwhile))


def transact(
    shop: Shop, id: str, batch: Batch, also: Callable[[Producer], object] = lambda _: None, may_abort: bool = True
) -> None:
    """Commits a batch, and what `also` adds to the transaction. Now and then it aborts a first attempt."""

    def create() -> Producer:
        settings = {"transactional.id": id, "transaction.timeout.ms": min(2 * TIMEOUT, 900) * 1000}
        producer = Producer(shop.primary.kafka() | SETTINGS | settings)
        _retry(lambda: producer.init_transactions(TIMEOUT))
        return producer

    producer = shop.primary.client(id, create)
    aborts = may_abort and shop.dice.random() < 0.3
    for attempt in range(5):
        producer.begin_transaction()
        try:
            stored = send(producer, batch)
            _retry(lambda: also(producer))
            shop.reach(id)
            if attempt or not aborts:
                _retry(lambda: producer.commit_transaction(TIMEOUT))
                shop.ledger.book(stored)
                shop.ledger.transactions.append(set(stored))
                return
        except KafkaException as error:
            expect(not error.args[0].fatal(), f"the transaction of {id} failed: {error}")
            log.warning("%s aborts: %s", id, error)
        _retry(lambda: producer.abort_transaction(TIMEOUT))
    raise Failed(f"five transactions of {id} failed in a row; `shop.log` has the errors")


def send(producer: Producer, batch: Batch, meanwhile: Callable[[], object] = lambda: None) -> dict[Place, Record]:
    stored: dict[Place, Record] = {}
    errors = []

    def report(record: Record, error: KafkaError | None, message: Message) -> None:
        if error:
            errors.append(error)
        else:
            stored[Place(message.topic(), message.partition(), message.offset())] = record

    for topic, record in batch:
        on_delivery = functools.partial(report, record)
        producer.produce(topic, record.value, record.key, headers=list(record.headers), on_delivery=on_delivery)
    meanwhile()
    expect(producer.flush(TIMEOUT) == 0, f"waited {TIMEOUT} s for acknowledgements")
    if errors:
        raise KafkaException(errors[0])
    expect(len(stored) == len(batch), f"{len(batch)} records got the offsets {list(stored)}")
    return stored


def _retry(call: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            call()
            return
        except KafkaException as error:
            if not error.args[0].retriable() or time.monotonic() > deadline:
                raise
            time.sleep(0.5)

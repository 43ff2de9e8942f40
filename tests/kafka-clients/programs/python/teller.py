"""Transfers between accounts with confluent-kafka, exactly once.

`transfer` reads the numbers in `topic`. For each it writes a debit and a credit to `ledger`, and both new balances to
the compacted topic `balances`, in transactions that also have the group's offset. It prints `done NUMBER` after each
commit, and aborts every seventh transaction. `commit` writes transactions of one record for `seconds`, and prints how
many it has committed.
"""

import collections
import itertools
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

from cli import main, options, report, stopped

ACCOUNTS = 20
TRANSFERS_AT_ONCE = 5


def new_producer() -> Producer:
    producer = Producer({"bootstrap.servers": options.bootstrap, "transactional.id": "teller", "linger.ms": 0})
    producer.init_transactions()
    return producer


def new_consumer(**settings: str | bool) -> Consumer:
    common = {"bootstrap.servers": options.bootstrap, "group.id": "tellers", "auto.offset.reset": "earliest"}
    return Consumer({**common, "enable.auto.commit": False, **{k.replace("_", "."): v for k, v in settings.items()}})


def stored_balances() -> collections.Counter[int]:
    consumer = new_consumer(enable_partition_eof=True)
    consumer.assign([TopicPartition("balances", 0, OFFSET_BEGINNING)])
    balances: collections.Counter[int] = collections.Counter()
    while not (error := (record := consumer.poll()).error()):
        balances[int(record.key())] = int(record.value())
    if error.code() != KafkaError._PARTITION_EOF:
        raise KafkaException(error)
    consumer.close()
    return balances


def book(producer: Producer, balances: collections.Counter[int], number: int) -> None:
    amount = 1 + number % 97
    for account, change in ((number % ACCOUNTS, -amount), (number * 7 // 3 % ACCOUNTS, amount)):
        balances[account] += change
        producer.produce("ledger", f"{number} {change}", str(account))
        producer.produce("balances", str(balances[account]), str(account))


def transfer() -> None:
    producer = new_producer()
    balances = stored_balances()
    consumer = new_consumer()
    consumer.subscribe([options.topic])
    for count in itertools.count():
        if stopped.is_set():
            break
        if not (requests := consumer.consume(TRANSFERS_AT_ONCE, 0.2)):
            continue
        if count % 7 == 0:
            producer.begin_transaction()
            book(producer, collections.Counter({account: 10**6 for account in balances}), int(requests[0].key()))
            producer.flush()
            producer.abort_transaction()
        producer.begin_transaction()
        for request in requests:
            book(producer, balances, int(request.key()))
        position = [TopicPartition(options.topic, 0, requests[-1].offset() + 1)]
        producer.send_offsets_to_transaction(position, consumer.consumer_group_metadata())
        producer.commit_transaction()
        report("done", requests[-1].key())
    consumer.close()


def commit() -> None:
    producer = new_producer()
    count, end = 0, time.monotonic() + float(options.seconds)
    while time.monotonic() < end:
        producer.begin_transaction()
        producer.produce(options.topic, "value")
        producer.commit_transaction()
        count += 1
    report(count)


main(transfer, commit)

"""The common command line with confluent-kafka, which wraps librdkafka."""

import time

from cli import HEADERS, RECORDS_PER_TRANSACTION, commands, input_records, main, options, report, stopped
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

GIVEN = {name: value for name, value in vars(options).items() if "." in name}


def new_producer(settings):
    return Producer({"bootstrap.servers": options.bootstrap, "enable.idempotence": True} | settings | GIVEN)


def new_consumer(settings):
    settings |= {
        "bootstrap.servers": options.bootstrap,
        "group.id": options.group,
        "group.protocol": options.protocol,
        "isolation.level": options.isolation,
        "auto.offset.reset": "earliest",
        "check.crcs": True,
    }
    if options.protocol == "classic":
        settings |= {"session.timeout.ms": 10000, "heartbeat.interval.ms": 500}
    return Consumer(settings | GIVEN)


def checked(record):
    if record.error():
        raise KafkaException(record.error())
    return record


def show(record):
    report("record", record.partition(), record.offset(), record.key(), record.value())


def produce(records_per_batch=2):
    def delivered(error, record):
        if error:
            raise KafkaException(error)
        report("sent", record.partition(), record.offset(), record.key())

    # Small batches keep several requests in flight.
    producer = new_producer({"compression.type": options.codec, "batch.num.messages": records_per_batch})
    for key, value in input_records():
        producer.produce(options.topic, value, key, headers=HEADERS, on_delivery=delivered)
        producer.poll(0)
    producer.flush()


def stream():
    produce(records_per_batch=10000)


def consume():
    consumer = new_consumer({"auto.commit.interval.ms": 200})
    consumer.subscribe([options.topic])
    while not stopped.is_set():
        if (record := consumer.poll(0.1)) is not None:
            show(checked(record))
    consumer.close()


def own():
    def reporter(change):
        return lambda _, partitions: report(change, time.time_ns() // 1000, *(it.partition for it in partitions))

    def take(consumer, partitions):
        # librdkafka 2.17 never ends a rebalance after its OffsetFetch has failed with the coordinator. Given offsets
        # spare it that request.
        reporter("took")(consumer, partitions)
        is_eager = GIVEN.get("partition.assignment.strategy") == "range"
        assign = consumer.assign if is_eager else consumer.incremental_assign
        assign([TopicPartition(it.topic, it.partition, OFFSET_BEGINNING) for it in partitions])

    consumer = new_consumer({})
    consumer.subscribe([options.topic], take, reporter("gave"), reporter("lost"))
    while not stopped.is_set():
        if (record := consumer.poll(0.1)) is not None and record.error() and record.error().fatal():
            raise KafkaException(record.error())
    consumer.close()


def read():
    consumer = new_consumer({"enable.partition.eof": True, "enable.auto.commit": False})
    consumer.assign([TopicPartition(options.topic, 0, OFFSET_BEGINNING)])
    while not (error := (record := consumer.poll()).error()) or error.code() != KafkaError._PARTITION_EOF:
        show(checked(record))
    consumer.close()


def copy():
    # librdkafka 2.16 bootstraps again once it has lost its connection to every broker. It can then wait forever for
    # its discarded connection to the group's coordinator, and never send TxnOffsetCommit.
    producer = new_producer({"transactional.id": options.id, "metadata.recovery.strategy": "none"})
    producer.init_transactions()
    consumer = new_consumer({"enable.auto.commit": False})
    consumer.subscribe([options.topic])
    records = []
    for command in commands():
        if command == "begin":
            while len(records) < RECORDS_PER_TRANSACTION:
                records.append(checked(consumer.poll()))
            producer.begin_transaction()
            for record in records:
                producer.produce(options.to, record.value(), record.key())
            producer.flush()
            offsets = [TopicPartition(options.topic, 0, records[-1].offset() + 1)]
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
        elif command == "commit":
            producer.commit_transaction()
            records.clear()
        else:
            producer.abort_transaction()
    consumer.close()


main(produce, stream, consume, own, read, copy)

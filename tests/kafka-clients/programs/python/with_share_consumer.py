"""The modes `accept`, `work` and `end` of the common command line with the share consumer of confluent-kafka."""

import os
import time

from confluent_kafka import AcknowledgeType, KafkaException, Message, ShareConsumer

from cli import main, options, report, stopped


def subscribed(settings: dict[str, str]) -> ShareConsumer:
    consumer = ShareConsumer({"bootstrap.servers": options.bootstrap, "group.id": options.group} | settings)
    consumer.subscribe([options.topic])
    return consumer


def poll(consumer: ShareConsumer) -> list[Message]:
    records = list(consumer.poll(0.1))
    for record in records:
        if record.error():
            raise KafkaException(record.error())
    return records


def accept() -> None:
    with subscribed({}) as consumer:
        while not stopped.is_set():
            for record in poll(consumer):
                report("record", record.partition(), record.offset(), record.key(), record.value())
        # Closing alone would release the records of the last poll.
        consumer.commit_sync()


def outcome(record: Message) -> AcknowledgeType:
    if record.value() == b"reject":
        return AcknowledgeType.REJECT
    if record.value() == b"release" or (record.value() == b"retry" and record.delivery_count() == 1):
        return AcknowledgeType.RELEASE
    return AcknowledgeType.ACCEPT


def work() -> None:
    with subscribed({"share.acknowledgement.mode": "explicit"}) as consumer:
        while not stopped.is_set():
            if not (records := poll(consumer)):
                continue
            for record in records:
                report("job", record.partition(), record.offset(), record.delivery_count(), time.time_ns() // 10**6)
            time.sleep(int(options.pause) / 1000)
            for record in records:
                consumer.acknowledge(record, outcome(record))
            committed = {it.partition for it, error in consumer.commit_sync().items() if error is None}
            for record in records:
                if outcome(record) == AcknowledgeType.ACCEPT and record.partition() in committed:
                    report("confirmed", record.partition(), record.offset())


def work_until_end(consumer: ShareConsumer) -> None:
    left = int(options.jobs)
    while not stopped.is_set():
        for record in poll(consumer):
            if record.value() == b"poison" or left == 0:
                report("ended", record.value())
                if options.by == "crash":
                    os._exit(3)
                if options.by == "release":
                    consumer.acknowledge(record, AcknowledgeType.RELEASE)
                return
            left -= 1
            report("ran", record.value())
            consumer.acknowledge(record, AcknowledgeType.ACCEPT)


def end() -> None:
    while not stopped.is_set():
        with subscribed({"share.acknowledgement.mode": "explicit"}) as consumer:
            work_until_end(consumer)


main(accept, work, end)

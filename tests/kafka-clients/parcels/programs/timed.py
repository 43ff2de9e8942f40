"""Does what `Timed.java` does, with librdkafka. The producer has its default settings."""

import functools
import os
import sys
import threading
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

bootstrap, topic, rack = sys.argv[1:4]
records, rate, size = map(int, sys.argv[4:])
writes: list[str] = []
reads: list[str] = []


def now() -> int:
    return time.time_ns() // 1000


def acknowledged(sent: int, error: KafkaError | None, _message: object) -> None:
    if error:
        raise KafkaException(error)
    writes.append(f"write {sent} {now() - sent}\n")


def read() -> None:
    while len(reads) < records:
        if message := consumer.poll(1):
            if message.error():
                print(message.error(), file=sys.stderr, flush=True)
                os._exit(1)
            sent = int.from_bytes(message.value()[:8], "big")
            reads.append(f"read {sent} {now() - sent}\n")


producer = Producer({"bootstrap.servers": bootstrap})
partitions = len(producer.list_topics(topic).topics[topic].partitions)
settings = {"bootstrap.servers": bootstrap, "client.rack": rack, "group.id": "timed", "enable.auto.commit": False}
consumer = Consumer(settings)
consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(partitions)])
reader = threading.Thread(target=read, daemon=True)
reader.start()
rest, began = os.urandom(size - 8), time.monotonic()
for number in range(records):
    while (early := began + number / rate - time.monotonic()) > 0:
        producer.poll(max(early, 0.001))
    sent = now()
    done = functools.partial(acknowledged, sent)
    producer.produce(topic, sent.to_bytes(8, "big") + rest, partition=number % partitions, on_delivery=done)
producer.flush()
reader.join()
print("".join(writes + reads), end="", flush=True)
print("all done", file=sys.stderr, flush=True)
sys.stdin.read()
consumer.close()

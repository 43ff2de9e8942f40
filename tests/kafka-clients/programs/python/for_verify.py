"""Writes and reads records with confluent-kafka for `flowstone verify --with`. The argument is `bootstrap.servers`."""

import base64
import queue
import sys
import threading

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

settings = {"bootstrap.servers": sys.argv[1], "reconnect.backoff.max.ms": 500, "log_level": 2}
producer = Producer(settings | {"enable.idempotence": True, "linger.ms": 1})
consumer = Consumer(settings | {"group.id": "verify", "enable.auto.commit": False, "auto.offset.reset": "error"})
assignments = queue.SimpleQueue()


def send(id, topic, partition, value):
    def report(error, message):
        is_known = not error and message.offset() is not None and message.offset() >= 0
        print(f"stored {id} {message.offset()}" if is_known else f"unknown {id}")

    producer.produce(topic, base64.b64decode(value), partition=int(partition), on_delivery=report)


def read(topic, partition, offset):
    assignments.put(TopicPartition(topic, int(partition), int(offset)))


def follow_orders():
    for line in sys.stdin:
        order, *arguments = line.split()
        {"send": send, "read": read}[order](*arguments)


orders = threading.Thread(target=follow_orders, daemon=True)
orders.start()
while orders.is_alive():
    while not assignments.empty():
        consumer.incremental_assign([assignments.get()])
    producer.poll(0)
    for message in consumer.consume(1000, 0.01):
        if message.error():
            raise KafkaException(message.error())
        print("record", message.partition(), message.offset(), base64.b64encode(message.value()).decode())
    sys.stdout.flush()

"""A consumer with librdkafka's default settings. Usage: first|all COUNT NAME=VALUE...

It prints the values of COUNT records of `orders` and closes, which commits. `first` reads partition 0 from its start,
and `all` subscribes.
"""

import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, TopicPartition

mode, count, *settings = sys.argv[1:]
consumer = Consumer(dict(setting.split("=", 1) for setting in settings))
if mode == "first":
    consumer.assign([TopicPartition("orders", 0, OFFSET_BEGINNING)])
else:
    consumer.subscribe(["orders"])
for _ in range(int(count)):
    record = consumer.poll()
    if record.error():
        raise KafkaException(record.error())
    print(record.value().decode(), flush=True)
consumer.close()

"""Writes a program's input and reads its output with confluent-kafka, on Flowstone and on Kafka."""

import contextlib
import importlib
import logging
import sys

from harness import expect_equal, packages, wait_for
from harness.clients import CONFLUENT_KAFKA
from harness.outcome import TIMEOUT


class Client:
    """`library` is the module `confluent_kafka`, `admin` an `AdminClient`. `settings` are those of all its clients."""

    def __init__(self, context, bootstrap):
        sys.path.insert(0, str(packages.pip(*CONFLUENT_KAFKA)))
        importlib.import_module("confluent_kafka.admin")
        self.library = sys.modules["confluent_kafka"]
        self._context = context
        logger = logging.Logger("librdkafka")
        logger.addHandler(logging.FileHandler(context.path("librdkafka.log")))
        self.settings = {"bootstrap.servers": bootstrap, "logger": logger, "reconnect.backoff.max.ms": 1000}
        self._producer = self.library.Producer(self.settings | {"enable.idempotence": True})
        self.admin = self.library.admin.AdminClient(self.settings | {"socket.timeout.ms": TIMEOUT * 1000})

    def create_topic(self, topic, partitions=1, config=None):
        request = self.library.admin.NewTopic(topic, partitions, config=config or {})
        self.admin.create_topics([request])[topic].result()

    def partitions(self, topic):
        """Waits until the topic exists, and returns the numbers of its partitions."""
        found = wait_for(f"topic {topic}", lambda: self.admin.list_topics(timeout=TIMEOUT).topics.get(topic))
        return sorted(found.partitions)

    def setting(self, topic, key):
        resource = self.library.admin.ConfigResource("topic", topic)
        return self.admin.describe_configs([resource])[resource].result()[key].value

    def write(self, topic, records):
        """Writes records and waits for their acknowledgements. A record has the arguments of `Producer.produce`."""
        errors = []
        for record in records:
            self._producer.produce(topic, on_delivery=lambda error, _: error and errors.append(error), **record)
        expect_equal(self._producer.flush(TIMEOUT), 0, f"unacknowledged records of {topic}")
        expect_equal(errors, [], f"errors of writes to {topic}")

    def delete_records(self, topic):
        """Deletes all records of a topic. Later records continue with the next offset."""
        for deleted in self.admin.delete_records(self._positions(topic, self.library.OFFSET_END)).values():
            deleted.result()

    def commit(self, group, topic, offset):
        """Commits the same offset for every partition."""
        committed = self._consumer(group).commit(offsets=self._positions(topic, offset), asynchronous=False)
        expect_equal([position.error for position in committed if position.error], [], f"errors of {group}'s commit")

    def committed(self, group, topic):
        """Returns a group's offsets by partition; none while its coordinator is moving."""
        # The admin client can crash in this lookup if the coordinator moves (librdkafka issue 5040).
        with contextlib.closing(self.library.Consumer(self.settings | {"group.id": group})) as consumer:
            try:
                positions = consumer.committed(self._positions(topic, self.library.OFFSET_INVALID), TIMEOUT)
            except self.library.KafkaException as error:
                if "COORDINATOR" not in error.args[0].name():
                    raise
                positions = []
        return {position.partition: position.offset for position in positions}

    def reader(self, topic, isolation="read_committed"):
        """Returns a `Reader` of the whole topic."""
        consumer = self._consumer("reader", {"isolation.level": isolation})
        consumer.assign(self._positions(topic, self.library.OFFSET_BEGINNING))
        return Reader(consumer)

    def member(self, group, topic):
        """Returns a `Reader` that joins a group and continues at its offsets."""
        consumer = self._consumer(group, {"auto.offset.reset": "error"})
        consumer.subscribe([topic])
        return Reader(consumer)

    def _positions(self, topic, offset):
        return [self.library.TopicPartition(topic, partition, offset) for partition in self.partitions(topic)]

    def _consumer(self, group, settings=None):
        settings = self.settings | {"group.id": group, "enable.auto.commit": False} | (settings or {})
        consumer = self.library.Consumer(settings)
        self._context.callback(consumer.close)
        return consumer


class Reader:
    """Follows a topic."""

    def __init__(self, consumer):
        self._consumer = consumer
        self._records = []

    def records(self):
        """Returns all records that have arrived so far."""
        while (record := self._consumer.poll(0)) is not None:
            expect_equal(record.error(), None, f"error of a read from {record.topic()}")
            self._records.append(record)
        return list(self._records)

    def values(self):
        """Returns the values of `records` as text, with `None` for a tombstone."""
        return [record.value() and record.value().decode() for record in self.records()]

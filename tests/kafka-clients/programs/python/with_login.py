"""Runs one call of confluent-kafka for each input line, and prints its result or the name of its error.

The argument is a JSON object with the client's settings. Its key `token` is a fixed token for OAUTHBEARER.
"""

import functools
import json
import sys
import time

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

settings = json.loads(sys.argv[1]) | {"reconnect.backoff.max.ms": 1000}
if token := settings.pop("token", None):
    settings["oauth_cb"] = lambda _: (token, time.time() + 3600)


@functools.cache
def producer(transactional_id=None):
    return Producer(settings | ({"transactional.id": transactional_id} if transactional_id else {}))


@functools.cache
def consumer(group, topic):
    member = Consumer(settings | {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    member.subscribe([topic])
    return member


@functools.cache
def admin():
    return AdminClient(settings)


def send(topic, value):
    errors = []
    producer().produce(topic, value, on_delivery=lambda error, _: errors.append(error))
    producer().flush()
    if errors[0]:
        raise KafkaException(errors[0])


def transact(id, topic, value):
    producer(id).init_transactions()
    producer(id).begin_transaction()
    producer(id).produce(topic, value)
    producer(id).commit_transaction()


def receive(group, topic):
    message = consumer(group, topic).poll()
    if message.error():
        raise KafkaException(message.error())
    consumer(group, topic).commit(message, asynchronous=False)
    return message.value().decode()


def leave(group, topic):
    consumer(group, topic).close()


def create(topic):
    admin().create_topics([NewTopic(topic, 1)])[topic].result()


def delete(topic):
    admin().delete_topics([topic])[topic].result()


CALLS = {call.__name__: call for call in (send, transact, receive, leave, create, delete)}
for line in sys.stdin:
    name, *arguments = line.split()
    try:
        print(CALLS[name](*arguments) or "ok", flush=True)
    except KafkaException as exception:
        print(exception.args[0].name(), flush=True)

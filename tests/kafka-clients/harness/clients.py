"""The Kafka clients under test: their pinned versions, their features, and how their programs start."""

import functools
import sys
from dataclasses import dataclass
from typing import Callable

from . import packages
from .driver import Driver
from .paths import SUITE
from .registry import check

PROGRAMS = SUITE / "programs"
# Version of the current Java client and of Kafka's tools. The versions of the Go clients are in `programs/go/*.mod`.
KAFKA = "4.4.0"
CONFLUENT_KAFKA = ["confluent-kafka==2.17.0"]
KAFKA_PYTHON = ["kafka-python==3.0.13", "lz4==4.4.5", "zstandard==0.26.0", "python-snappy==0.7.3", "cramjam==2.16.0"]
AIOKAFKA = ["aiokafka==0.15.0", "cramjam==2.16.0"]
KAFKAJS = "kafkajs@2.2.4"
# These and the other old clients in `CLIENTS` stay old on purpose: users still run them.
OLD_JAVA = "2.1.1"
OLD_SARAMA = "sarama-1.45.mod"
# The API is named too, since Kafka brings an older one that would not find this logger.
LOGGING = ("org.slf4j:slf4j-simple:2.0.20", "org.slf4j:slf4j-api:2.0.20")


def python(requirements, script):
    return ["env", f"PYTHONPATH={packages.pip(*requirements)}", sys.executable, "-B", script]


def node(script):
    return ["env", f"NODE_PATH={packages.npm(KAFKAJS)}", packages.tool("node"), script]


def java_class_path(version):
    return packages.maven(f"org.apache.kafka:kafka-clients:{version}", *LOGGING)


def java(version, main, *sources):
    class_path = packages.javac(java_class_path(version), main, *sources)
    # The codecs unpack native libraries into the temporary directory, and a killed JVM leaves them there.
    return packages.java(class_path, "-Djava.io.tmpdir=.", "-Dorg.slf4j.simpleLogger.showDateTime=true", main.stem)


def _java_client(version, calls="current"):
    return java(version, PROGRAMS / "java/Client.java", PROGRAMS / f"java/{calls}/Calls.java")


def _kcat():
    packages.tool("kcat")
    return ["bash", PROGRAMS / "kcat.sh"]


@dataclass(frozen=True)
class Client:
    name: str
    # Installs the client and returns the command line of its program.
    install: Callable
    # `sent`: prints where each record was stored. `read`, `copy`: has that mode. `kip-848`: has that group protocol.
    # `pipelines`: keeps several batches of a partition in flight, even with few records.
    # `stream`: has that mode, since its `produce` sends only a few records at a time.
    features: set
    codecs: tuple = ("none", "gzip", "snappy", "lz4", "zstd")
    # What most clients have, and this one has not: `idempotence`, `read_committed`, `retries` that succeed.
    lacks: tuple = ()


CLIENTS = [
    Client("kcat", _kcat, {"read"}),
    Client(
        "confluent-kafka",
        lambda: python(CONFLUENT_KAFKA, PROGRAMS / "python/with_confluent_kafka.py"),
        {"sent", "stream", "read", "copy", "kip-848", "pipelines"},
    ),
    Client(
        "kafka-python", lambda: python(KAFKA_PYTHON, PROGRAMS / "python/with_kafka_python.py"), {"sent", "read", "copy"}
    ),
    Client("aiokafka", lambda: python(AIOKAFKA, PROGRAMS / "python/with_aiokafka.py"), {"sent", "read", "copy"}),
    Client("franz-go", lambda: [packages.go_build(PROGRAMS / "go", "franz-go")], {"sent", "copy", "kip-848"}),
    Client("kafkajs", lambda: node(PROGRAMS / "with-kafkajs.js"), {"sent", "stream", "copy"}, ("none", "gzip")),
    Client("java-4", lambda: _java_client(KAFKA), {"sent", "read", "copy", "kip-848"}),
    Client("java-3.9", lambda: _java_client("3.9.1"), {"sent", "read", "copy"}),
    Client("java-2.1", lambda: _java_client(OLD_JAVA, calls="2017"), {"sent", "read", "copy"}),
    Client(
        "java-0.11",
        lambda: _java_client("0.11.0.2", calls="2017"),
        {"sent", "read", "copy"},
        ("none", "gzip", "snappy", "lz4"),
    ),
    Client("sarama", lambda: [packages.go_build(PROGRAMS / "go", "sarama")], {"sent", "stream", "copy"}),
    # The asynchronous producer regroups the records that it retries, and gives no sequence numbers to those that waited
    # meanwhile (`flushRetryBuffers`). Kafka refuses such batches too, or takes them for retries of others.
    Client(
        "sarama-1.45",
        lambda: [packages.go_build(PROGRAMS / "go", "sarama", OLD_SARAMA)],
        {"sent", "stream", "copy"},
        lacks=("retries",),
    ),
    # The writer always sends the producer id -1. The reader discards the list of aborted transactions in a response.
    Client(
        "kafka-go",
        lambda: [packages.go_build(PROGRAMS / "go", "kafka-go")],
        {"sent"},
        lacks=("idempotence", "read_committed"),
    ),
]

# Their programs have the modes `accept`, `work` and `end`. `renew`: can renew a lock.
SHARE_CONSUMERS = [
    Client("confluent-kafka", lambda: python(CONFLUENT_KAFKA, PROGRAMS / "python/with_share_consumer.py"), set()),
    Client("franz-go", lambda: [packages.go_build(PROGRAMS / "go", "franz-go")], {"renew"}),
    Client("java-4", lambda: java(KAFKA, PROGRAMS / "java/ShareClient.java"), {"renew"}),
]


def check_each_client(name, needs=None, among=CLIENTS, **options):
    """Registers `function(context, driver)` as `CLIENT/name` for each client of `among` with the feature `needs`.

    A client that `lacks` something of that name has no such check. `options` go to every start of the client's program.
    """

    def register(function):
        def run(client, context):
            return function(context, Driver(context, client, options))

        for client in among:
            if (needs is None or needs in client.features) and name not in client.lacks:
                check(f"{client.name}/{name}")(functools.partial(run, client))
        return function

    return register

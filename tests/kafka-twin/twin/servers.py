"""Starts Apache Kafka and Flowstone with matching settings, and waits for their background work."""

import itertools
import time
from collections.abc import Callable
from typing import Any

from harness import packages
from harness.clients import KAFKA as KAFKA_VERSION
from harness.clients import LOGGING
from harness.outcome import TIMEOUT, expect
from harness.paths import FLOWSTONE as PROGRAM
from systems.support import apache_kafka

from .connection import Connection, repeat
from .schemas import Schemas
from .values import FLOWSTONE, KAFKA, SIDES, Struct, fields_named

KAFKA_SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "share.coordinator.state.topic.min.isr": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    # Without a lifetime of logins, Kafka lets no client log in again on its connection.
    "listener.name.sasl_plaintext.scram-sha-512.connections.max.reauth.ms": 3_600_000,
    # Flowstone's defaults.
    "group.min.session.timeout.ms": 1000,
    "group.consumer.min.heartbeat.interval.ms": 1000,
    "group.consumer.heartbeat.interval.ms": 3000,
    "group.share.min.heartbeat.interval.ms": 1000,
    "group.share.heartbeat.interval.ms": 3000,
    "errors.deadletterqueue.topic.name.prefix": "",
    "group.share.min.record.lock.duration.ms": 1000,
    "group.share.max.record.lock.duration.ms": 3_600_000,
    # These only make Kafka act sooner.
    "connection.failed.authentication.delay.ms": 0,
    "group.consumer.assignment.interval.ms": 0,
    "group.consumer.assignor.offload.enable": "false",
    "group.coordinator.append.linger.ms": 0,
    "group.share.assignment.interval.ms": 0,
    "group.share.assignor.offload.enable": "false",
    "share.coordinator.append.linger.ms": 0,
    "controller.quorum.append.linger.ms": 0,
    "log.cleaner.backoff.ms": 200,
    "log.initial.task.delay.ms": 0,
    "log.retention.check.interval.ms": 1000,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 200,
}
# Kafka's default.
FLOWSTONE_SETTINGS = {"kafka.auto_create_topics": "true"}
# The last release that serves the oldest versions of requests.
KAFKA_3_VERSION = "3.9.1"
# The name has the form of a scenario's names, so that no comparison sees it.
OWN_NAME = "tw00000000-harness"
SOFTWARE = {"client_software_name": "twin", "client_software_version": "1"}


def class_path(version: str = KAFKA_VERSION) -> str:
    packages.tool("java")
    return str(packages.maven(*LOGGING, f"org.apache.kafka:kafka_2.13:{version}"))


def start_kafka(context: Any, version: str = KAFKA_VERSION) -> list[str]:
    """Returns the addresses of the listeners without and with SASL."""
    # Flowstone has no eligible leader replicas. With them, Kafka always has a setting of the whole cluster.
    features = [] if version == KAFKA_3_VERSION else ["eligible.leader.replicas.version=0"]
    return list(apache_kafka.start_with_sasl(context, class_path(version), KAFKA_SETTINGS, features))


class Servers:
    """Starts Flowstone next to a running Kafka. `versions` has the versions that both serve, by API."""

    def __init__(self, context: Any, kafka_addresses: list[str], version: str = KAFKA_VERSION) -> None:
        self.schemas = Schemas(class_path(version))
        self._context = context
        self.flowstone = context.cluster(1, FLOWSTONE_SETTINGS)
        self._addresses = {KAFKA: kafka_addresses, FLOWSTONE: [self.flowstone.bootstrap] * 2}
        self._own = {side: self.connect(side) for side in SIDES}
        self._barriers = itertools.count(int(time.time() * 1000))
        kafka, flowstone = (self._served(side) for side in SIDES)
        self.versions = {
            api: range(max(it.start, flowstone[api].start), min(it.stop, flowstone[api].stop))
            for api, it in kafka.items()
            if api in flowstone
        }
        topic = {"name": OWN_NAME, "num_partitions": 1, "replication_factor": 1}
        self._own[KAFKA].call("CreateTopics", 7, topics=[topic], timeout_ms=TIMEOUT * 1000)
        for side in SIDES:
            self._wait_for_coordinators(side)
        if version != KAFKA_3_VERSION:
            # This creates `__share_group_state`. The key is a group, a topic id and a partition.
            key = f"{OWN_NAME}:{'A' * 21}Q:0"
            self.wait_for(KAFKA, "FindCoordinator", 6, succeeded, coordinator_keys=[key], key_type=2)

    def connect(self, side: str, sasl: bool = False) -> Connection:
        return Connection(self.schemas, side, self._addresses[side][sasl])

    def administer(self, *arguments: str) -> str:
        """Runs the command `flowstone` on the local socket, whose clients are administrators."""
        socket = f"unix:{self.flowstone.broker(1).data}/admin.sock"
        return str(self._context.run([PROGRAM, *arguments, "--server", socket]))

    def wait_for(self, side: str, api: str, version: int, is_final: Callable[[Struct], Any], **fields: Any) -> Struct:
        """Repeats a request to one server until its response is final."""

        def call() -> Struct:
            return self._own[side].call(api, version, **fields)

        response = repeat(call(), call, is_final, TIMEOUT)
        expect(is_final(response), f"waited {TIMEOUT} s for {side}; its last response to {api} was {response}")
        return response

    def settle(self) -> None:
        """Waits until Kafka's broker has applied all that its controller has decided.

        The broker applies changes in order, but shows a setting before it has applied the changes that came with it.
        So this changes a setting twice, and waits for it each time.
        """
        resource = {"resource_type": 2, "resource_name": OWN_NAME}
        for _ in range(2):
            value = str(next(self._barriers))
            change = {**resource, "configs": [{"name": "retention.ms", "value": value}]}
            self.wait_for(KAFKA, "IncrementalAlterConfigs", 1, succeeded, resources=[change])
            query = {**resource, "configuration_keys": ["retention.ms"]}

            def shows_value(response: Struct, value: str = value) -> bool:
                return value in fields_named(response, "value")

            self.wait_for(KAFKA, "DescribeConfigs", 4, shows_value, resources=[query])

    def delete_kafka_topics(self, prefix: str) -> None:
        """Keeps a Kafka that serves many runs small."""
        names = [topic.name for topic in self._own[KAFKA].call("Metadata", 12, topics=None).topics]
        if names := [name for name in names if name.startswith(prefix)]:
            self._own[KAFKA].call("DeleteTopics", 5, topic_names=names, timeout_ms=TIMEOUT * 1000)

    def _served(self, side: str) -> dict[str, range]:
        listed = self._own[side].call("ApiVersions", 3, **SOFTWARE).api_keys
        # Kafka 3 has no definitions of the newest APIs.
        served = {self.schemas.apis[it.api_key]: it for it in listed if it.api_key in self.schemas.apis}
        versions = {api: range(it.min_version, it.max_version + 1) for api, it in served.items()}
        # Both list the versions 0 to 2 of `Produce` for librdkafka's sake, and refuse them.
        return {**versions, "Produce": range(3, versions["Produce"].stop)}

    def _wait_for_coordinators(self, side: str) -> None:
        """Both servers create their internal topics on first use. The names reach every partition of those."""
        for name in (f"{OWN_NAME}-{number}" for number in range(12)):
            for key_type in (0, 1):
                self.wait_for(side, "FindCoordinator", 3, succeeded, key=name, key_type=key_type)
            self.wait_for(side, "OffsetFetch", 7, succeeded, group_id=name, topics=None)
            self.wait_for(side, "InitProducerId", 4, succeeded, transactional_id=name, transaction_timeout_ms=1000)


def succeeded(response: Struct) -> bool:
    """Returns whether a response has no error at any depth."""
    return all(code == "NONE" for code in fields_named(response, "error_code"))

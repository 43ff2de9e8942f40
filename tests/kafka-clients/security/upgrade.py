"""A secured cluster of the last release is upgraded broker by broker, under Kafka clients."""

from __future__ import annotations

import contextlib
import os
import shutil
from pathlib import Path

from checks.transactions import order, wait_for_committed
from harness import Context, Skipped, check, expect, expect_equal, expect_in, numbered, wait_for
from harness.clients import CLIENTS
from harness.driver import Driver, leave
from harness.feeder import Feeder
from harness.paths import FLOWSTONE
from harness.process import Process

from .support.logins import Java, Librdkafka
from .support.secured import SecuredCluster

PARTITIONS = 6
# A transaction of ten records is open during each of the four restarts.
COPIED = 40
# Number of records that each group must read after each step.
PROGRESS = 30


class Application:
    """One client's producer, a group of two that reads its records, and a copier that uses transactions."""

    def __init__(self, context: Context, cluster: SecuredCluster, name: str, login: dict[str, str]) -> None:
        self._cluster = cluster
        self._events, self._input, self._output = (f"{name}-{topic}" for topic in ("events", "input", "output"))
        self._readers, self._copiers = f"{name}-readers", f"{name}-copiers"
        for topic, partitions in ((self._events, PARTITIONS), (self._input, 1), (self._output, 3)):
            cluster.create_topic(topic, partitions)
        numbered.write(cluster, self._input, range(COPIED))
        driver = Driver(context, next(client for client in CLIENTS if client.name == name), login)
        self.feeder = Feeder(driver.start("produce", cluster, self._events))
        self._members = [driver.start("consume", cluster, self._events, group=self._readers) for _ in range(2)]
        self._driver = driver
        self._copier = self._start_copier()

    def begin(self) -> None:
        order(self._copier, "begin")

    def commit(self) -> None:
        order(self._copier, "commit")
        # librdkafka's next transaction can hang if the group's coordinator has stopped meanwhile (its issue 5511).
        if self._driver.client.name == "confluent-kafka":
            self._copier.finish()
            self._copier = self._start_copier()

    def wait_for_records(self) -> None:
        goal = self.feeder.count + PROGRESS

        def has_read() -> bool:
            for process in (self.feeder.producer, *self._members):
                process.expect_running()
            return any(record.number >= goal for record in numbered.received(*self._members))

        wait_for(f"record {goal} of {self._events}", has_read)

    def finish(self) -> int:
        """Compares what was written and read with the log, and returns the number of records."""
        cluster, producer = self._cluster, self.feeder.producer
        producer.finish()
        log = numbered.stored(cluster, self._events)
        numbered.expect_numbers(log, range(self.feeder.count), "log")
        numbered.expect_same(numbered.acknowledged(producer), log, "acknowledgements")
        ends = {record.partition: record.offset + 1 for record in log}
        wait_for("the group to commit the end of the log", lambda: cluster.committed(self._readers) == ends)
        leave(*self._members)
        numbered.expect_same(set(numbered.received(*self._members)), log, "records of the group")
        wait_for_committed(cluster, self._output, range(COPIED))
        wait_for("the copier's offset", lambda: cluster.committed(self._copiers) == {0: COPIED})
        return len(log)

    def _start_copier(self) -> Process:
        options = {"to": self._output, "group": self._copiers, "id": self._driver.client.name}
        return self._driver.start("copy", self._cluster, self._input, **options)


@check("security/upgrade")
def upgrade(context: Context) -> str:
    earlier = shutil.which(os.environ.get("FLOWSTONE_EARLIER", ""))
    if not earlier:
        raise Skipped("$FLOWSTONE_EARLIER is not the program of the last release")
    cluster = SecuredCluster(context, 3, program=Path(earlier).absolute())
    cluster.create_user("billing")
    cluster.create_user("guest")
    cluster.cli("role", "grant", "accounting", "billing")
    cluster.allow("Role:accounting", "produce", "consume", "--topic=*", "--group=*", "--transactional-id=*")
    applications = [
        Application(context, cluster, "java-4", Java(context, cluster).password("billing")),
        Application(context, cluster, "confluent-kafka", Librdkafka(cluster).password("billing")),
    ]
    level_before = feature_level(cluster)

    with contextlib.ExitStack() as feeding:
        for application in applications:
            feeding.enter_context(application.feeder)
        # The last step restarts a broker whose data is at the new feature level.
        for broker in [*cluster.brokers, cluster.broker(1)]:
            for application in applications:
                application.wait_for_records()
                application.begin()
            expect_equal(broker.process.stop(), 0, f"status of broker {broker.id}")
            for application in applications:
                application.wait_for_records()
            broker.program = FLOWSTONE
            broker.start()
            broker.wait_until_ready()
            cluster.wait_until_healthy()
            if all(it.program == FLOWSTONE for it in cluster.brokers):
                wait_for("the next feature level", lambda: feature_level(cluster) > level_before)
            else:
                expect_equal(feature_level(cluster), level_before, "feature level of a mixed cluster")
            for application in applications:
                application.commit()
    records = sum(application.finish() for application in applications)

    guest = [FLOWSTONE, "consume", "java-4-events", "-e", "--ca", cluster.ca, "--server", cluster.servers]
    denied = context.start([*guest, *cluster.login("guest")])
    expect(denied.wait() != 0, "a user without permissions has read records")
    expect_in("User:guest", denied.errors())
    return f"feature level {level_before} to {feature_level(cluster)}, {records} records, each stored once"


def feature_level(cluster: SecuredCluster) -> int:
    return int(cluster.json("cluster", "info")["feature_level"])

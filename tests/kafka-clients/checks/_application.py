"""What the checks of upgrades share: the last release's program, and an application that runs meanwhile."""

import os
import shutil
from pathlib import Path

from checks.transactions import order, wait_for_committed
from harness import Context, Skipped, numbered, wait_for
from harness.clients import CLIENTS
from harness.cluster import Cluster
from harness.driver import Driver, leave
from harness.feeder import Feeder
from harness.process import Process

PARTITIONS = 6
RECORDS_PER_TRANSACTION = 10
# Number of records that each group must read after each step.
PROGRESS = 30


class Application:
    """One client's producer, a group of two that reads its records, and a copier that uses transactions."""

    def __init__(
        self,
        context: Context,
        cluster: Cluster,
        name: str,
        login: dict[str, str],
        transactions: int,
        partitions: int = PARTITIONS,
    ) -> None:
        self._cluster = cluster
        self._copied = transactions * RECORDS_PER_TRANSACTION
        self._events, self._input, self._output = (f"{name}-{topic}" for topic in ("events", "input", "output"))
        self._readers, self._copiers = f"{name}-readers", f"{name}-copiers"
        for topic, count in ((self._events, partitions), (self._input, 1), (self._output, 3)):
            cluster.create_topic(topic, count)
        numbered.write(cluster, self._input, range(self._copied))
        driver = Driver(context, next(client for client in CLIENTS if client.name == name), login)
        self.feeder = Feeder(driver.start("produce", cluster, self._events))
        self._members = [driver.start("consume", cluster, self._events, group=self._readers) for _ in range(2)]
        self.driver = driver
        self._copier = self._start_copier()

    def begin(self) -> None:
        order(self._copier, "begin")

    def commit(self) -> None:
        order(self._copier, "commit")
        # librdkafka's next transaction can hang if the group's coordinator has stopped meanwhile (its issue 5511).
        if self.driver.client.name == "confluent-kafka":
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
        numbered.expect_same(numbered.acknowledged(producer, log), log, "acknowledgements")
        ends = {record.partition: record.offset + 1 for record in log}
        wait_for("the group to commit the end of the log", lambda: cluster.committed(self._readers) == ends)
        leave(*self._members)
        numbered.expect_same(set(numbered.received(*self._members)), log, "records of the group")
        wait_for_committed(cluster, self._output, range(self._copied))
        wait_for("the copier's offset", lambda: cluster.committed(self._copiers) == {0: self._copied})
        return len(log)

    def _start_copier(self) -> Process:
        options = {"to": self._output, "group": self._copiers, "id": self.driver.client.name}
        # A transaction stays open during several restarts, which may take longer than the clients' default of a minute.
        options["transaction.timeout.ms"] = "900000"
        return self.driver.start("copy", self._cluster, self._input, **options)


def earlier_program() -> Path:
    earlier = shutil.which(os.environ.get("FLOWSTONE_EARLIER", ""))
    if not earlier:
        raise Skipped("$FLOWSTONE_EARLIER is not the program of the last release")
    return Path(earlier).absolute()


def feature_level(cluster: Cluster) -> int:
    return int(cluster.json("cluster", "info")["feature_level"])

"""All clients write to one partition while its leader is stopped, killed or frozen.

Every acknowledged record must be in the log at the acknowledged offset, and in the order in which it was sent. Only a
client without idempotence may store a record twice. A client whose own retries are faulty may report records as failed,
and then store others twice or late. No client may lose an acknowledged record.
"""

import collections
import contextlib
import functools
import json
import signal
from collections.abc import Callable

from harness import Context, Failed, check, expect, expect_equal, numbered, table, wait_for
from harness.cluster import Broker, Cluster
from harness.driver import Driver
from harness.feeder import Feeder
from harness.numbered import Record
from harness.paths import FLOWSTONE

TOPIC = "events"
# Each client has a range of numbers of this size.
NUMBERS_PER_CLIENT = 1_000_000

Fault = Callable[["Load", Broker], None]


def fault(name: str, rounds: int) -> Callable[[Fault], Fault]:
    """Registers a function that disturbs the leader, and returns when that broker runs again."""

    def register(disturb: Fault) -> Fault:
        check_name = f"all-clients/writing/{name}"
        check(check_name)(lambda context: write_with_all_clients(check_name, disturb, rounds, context))
        return disturb

    return register


@fault("stopped", rounds=3)
def stopped(load: Load, leader: Broker) -> None:
    expect_equal(leader.process.stop(), 0, "status of the broker after SIGTERM")
    leader.process = None
    load.wait_for_all_clients(without=leader)
    leader.restart()


@fault("killed", rounds=2)
def killed(load: Load, leader: Broker) -> None:
    leader.kill()
    load.wait_for_all_clients(without=leader)
    leader.restart()


@fault("frozen", rounds=2)
def frozen(load: Load, leader: Broker) -> None:
    """The leader wakes up after its successor has taken a write. Clients still wait for it to answer."""
    leader.process.signal(signal.SIGSTOP)
    load.write_to_successor(of=leader)
    leader.process.signal(signal.SIGCONT)


@fault("frozen-long", rounds=1)
def frozen_long(load: Load, leader: Broker) -> None:
    """The leader wakes up after all clients have timed out and moved on. It then finds their old requests."""
    leader.process.signal(signal.SIGSTOP)
    load.write_to_successor(of=leader)
    load.wait_for_all_clients(without=leader)
    leader.process.signal(signal.SIGCONT)


def write_with_all_clients(name: str, disturb: Fault, rounds: int, context: Context) -> None:
    column = table.Column(context, name)
    cluster = context.cluster(3, {"cluster.preferred_leaders": "false"})
    cluster.create_topic(TOPIC)
    # sarama reports offset 0 if an answer has no offset. That offset must not belong to a client.
    numbered.write(cluster, TOPIC, [0])
    with table.turn:
        with contextlib.ExitStack() as feeding:
            writers = [Writer(driver, cluster, index) for index, driver in enumerate(column.drivers, 1)]
            for writer in writers:
                feeding.enter_context(writer.feeder)
            load = Load(context, cluster, writers)
            load.wait_for_all_clients()
            for _ in range(rounds):
                disturb(load, cluster.leader(TOPIC))
                cluster.wait_until_healthy()
                load.wait_for_all_clients()
        for writer in writers:
            writer.producer.close_input()
        for writer in writers:
            writer.finish()
    log = numbered.stored(cluster, TOPIC)
    for writer in writers:
        column.judge(writer.driver, functools.partial(writer.verdict, log))
    column.finish()


class Load:
    """The writers of a check, as seen in the log."""

    def __init__(self, context: Context, cluster: Cluster, writers: list[Writer]) -> None:
        self._context, self._cluster, self._writers = context, cluster, writers

    def write_to_successor(self, of: Broker) -> None:
        """Waits until the other brokers have elected a leader, and writes a record that belongs to no client."""
        self._context.run(self._command(of, "produce", TOPIC, "-k", " "), input=numbered.lines([0]))

    def wait_for_all_clients(self, without: Broker | None = None) -> None:
        """Waits until the log has a record from each client that the client got after this call.

        A client that does not get there is killed, so that the others go on.
        """
        goals = {writer: writer.feeder.count for writer in self._writers}
        tail = self._context.start(self._command(without, "consume", TOPIC, "--from", "end", "-o", "json"))
        seen = 0

        def all_have_written() -> bool:
            nonlocal seen, goals
            lines = tail.lines()[seen:]
            seen += len(lines)
            numbers = [int(json.loads(line)["key"]) for line in lines]
            goals = {
                writer: goal
                for writer, goal in goals.items()
                if writer.producer.is_running() and not any(goal <= number < writer.numbers.stop for number in numbers)
            }
            return not goals or not tail.is_running()

        with contextlib.suppress(Failed):
            wait_for("all clients", all_have_written)
        tail.expect_running()
        tail.kill()
        for writer in goals:
            writer.failure = writer.producer.failure("stored no new record")
            writer.producer.signal(signal.SIGKILL)

    def _command(self, avoided: Broker | None, *arguments: str) -> list[object]:
        servers = ",".join(broker.client for broker in self._cluster.brokers if broker is not avoided)
        return [FLOWSTONE, *arguments, "--server", servers, "--timeout", "60s"]


class Writer:
    """One client's producer, which gets 40 records per second."""

    def __init__(self, driver: Driver, cluster: Cluster, index: int) -> None:
        self.driver = driver
        self.numbers = range(index * NUMBERS_PER_CLIENT, (index + 1) * NUMBERS_PER_CLIENT)
        self.producer = driver.start("stream" if "stream" in driver.client.features else "produce", cluster, TOPIC)
        self.feeder = Feeder(self.producer, burst=3, pause=0.075, first=self.numbers.start)
        self.failure: Failed | None = None

    def finish(self) -> None:
        try:
            self.producer.finish()
        except Failed as failure:
            self.failure = self.failure or failure

    def verdict(self, whole_log: list[Record]) -> str:
        if self.failure:
            raise self.failure
        client = self.driver.client
        log = [record for record in whole_log if record.number in self.numbers]
        sent = range(self.numbers.start, self.feeder.count)
        acknowledged = [Record(*map(int, words)) for words in self._reports("sent")]
        failed = {int(words[0]) for words in self._reports("failed")}
        # A client without the feature `sent` acknowledges all records by its exit status.
        if "sent" in client.features:
            numbered.expect_same([*(record.number for record in acknowledged), *failed], sent, "reported records")

        once = [record.number for record in numbered.without_repeats(log)]
        in_order = [number for number in once if number not in failed]
        faults = {
            "failed": sorted(failed),
            "lost": sorted(set(sent) - failed - set(once)),
            "twice": list(collections.Counter(record.number for record in log) - collections.Counter(once)),
            "late": [in_order[at] for at in range(1, len(in_order)) if in_order[at] < in_order[at - 1]],
        }
        misplaced = set(acknowledged) - set(log)
        allowed = ["twice"] if "idempotence" in client.lacks else []
        if failed and "retries" in client.lacks:
            # After a failure the client starts a new epoch, in which no broker can recognize its earlier records.
            allowed = ["failed", "twice", "late"]

        for what, numbers in faults.items():
            expect(not numbers or what in allowed, f"{len(numbers)} of {len(sent)} records {what}: {numbers[:10]}")
        expect(not misplaced, f"{len(misplaced)} records are not at the acknowledged offset: {sorted(misplaced)[:10]}")
        return ", ".join(["ok", *(f"{len(numbers)} {what}" for what, numbers in faults.items() if numbers)])

    def _reports(self, kind: str) -> list[list[str]]:
        return [words[1:] for words in map(str.split, self.producer.lines()) if words[0] == kind]

"""A cluster of the last release is upgraded, taken back, upgraded again and finished, under a Kafka client."""

import contextlib
import json
from pathlib import Path
from typing import Any

from checks._application import Application, earlier_program, feature_level
from harness import Context, check, expect, expect_equal, expect_in, numbered, wait_for
from harness.cluster import Broker, Cluster
from harness.feeder import Feeder
from harness.paths import FLOWSTONE

# Each has one partition, because librdkafka places keys in another way than the index expects.
TOPICS = {
    "compacted": {"cleanup.policy": "compact", "segment.ms": "1s", "min.cleanable.dirty.ratio": "0.01"},
    "indexed": {"flowstone.key.index": "true", "retention.ms": "-1", "segment.ms": "5s"},
    "archived": {"remote.storage.enable": "true", "segment.ms": "1s", "local.retention.ms": "1s"},
}
# The only key that is written more than once, so that compaction has something to remove.
REPEATED = -1
REPEATS = 20


@check("upgrade/way-back")
def way_back(context: Context) -> str:
    return Upgrade(context).run(kills=False)


@check("upgrade/way-back-after-kill")
def way_back_after_kill(context: Context) -> str:
    return Upgrade(context).run(kills=True)


@check("upgrade/way-back-during-moves")
def way_back_during_moves(context: Context) -> str:
    return MovingUpgrade(context, size=4).run(kills=False)


class Upgrade:
    """Commands run with the earlier program, apart from `cluster upgrade`."""

    def __init__(self, context: Context, size: int = 3) -> None:
        self.context, self.earlier = context, earlier_program()
        archive = context.path("archive")
        archive.mkdir()
        self.cluster = cluster = Cluster(context, size, {"archive.url": archive}, relayed=False, program=self.earlier)
        context.clusters.append(cluster)
        cluster.cli("archive", "enable")
        cluster.cli("cluster", "config", "set", "backup.interval=5s")
        self.level = feature_level(cluster)
        self.application = Application(context, cluster, "confluent-kafka", {}, transactions=3)
        self.feeders = {}
        for topic, config in TOPICS.items():
            cluster.create_topic(topic, 1, config)
            self.feeders[topic] = Feeder(self.application.driver.start("produce", cluster, topic))
        self.repeated = 0

    def run(self, kills: bool) -> str:
        cluster = self.cluster
        with contextlib.ExitStack() as feeding:
            for feeder in (self.application.feeder, *self.feeders.values()):
                feeding.enter_context(feeder)
            self.roll(FLOWSTONE, holds=True)
            self.expect_held()
            backup = self.back_up()
            self.roll(self.earlier, kills=kills)
            self.restore(backup)
            self.back_up()
            self.roll(FLOWSTONE)
            self.expect_held()
            if kills:
                # An earlier broker then becomes the controller before any broker has registered again.
                self.kill_all_and_start(self.earlier)
                self.kill_all_and_start(FLOWSTONE)
                self.expect_held()
            self.before_step()
            level = self.upgrade("finish")["feature_level"]
            expect(level > self.level, f"the finished upgrade has feature level {level}")
            self.expect_refusal(cluster.broker(1))
            self.application.wait_for_records()
        records = self.application.finish() + sum(self.compare(topic) for topic in TOPICS)
        self.back_up()
        return f"feature level {self.level} to {level}, {records} records, each stored once"

    def upgrade(self, *arguments: str) -> Any:
        return json.loads(self.context.run(self.upgrade_command(*arguments)))

    def upgrade_command(self, *arguments: str) -> list[object]:
        return [FLOWSTONE, *self.cluster.command("cluster", "upgrade", *arguments, "-o", "json")[1:]]

    def roll(self, program: Path, kills: bool = False, holds: bool = False) -> None:
        """Restarts each broker with `program`, the controller last, while a transaction is open."""
        cluster = self.cluster
        controller = self.controller()
        self.application.begin()
        for number, broker in enumerate(sorted(cluster.brokers, key=lambda it: it is controller)):
            numbered.write(cluster, "compacted", [REPEATED] * REPEATS)
            self.repeated += REPEATS
            self.before_step()
            if kills:
                broker.kill()
            else:
                expect_equal(broker.process.stop(), 0, f"status of broker {broker.id}")
            self.application.wait_for_records()
            self.start([broker], program)
            if holds and number == 0:
                self.hold()
        self.application.commit()

    def before_step(self) -> None:
        """Runs before each stop of a broker, and before the feature level rises."""

    def controller(self) -> Broker:
        return self.cluster.broker(wait_for("a controller", lambda: self.cluster.json("cluster", "info")["controller"]))

    def hold(self) -> None:
        """Holds the upgrade through the only new broker, while an earlier one is the controller."""
        if self.controller().program == FLOWSTONE:
            rows = self.cluster.json("partition", "list", "--internal")
            metadata = next(row for row in rows if row["topic"] == "__cluster_metadata")
            voters = [self.cluster.broker(id) for id in metadata["replicas"] if id in metadata["in_sync"]]
            other = next(broker for broker in voters if broker.program != FLOWSTONE)
            self.cluster.cli("partition", "transfer-leader", "__cluster_metadata", "0", "--to", other.id)
        expect_equal(self.upgrade("hold")["state"], "mixed", "the state after the hold")
        refused = self.context.start(self.upgrade_command("finish"))
        expect(refused.wait() != 0, "an upgrade with earlier brokers was finished")
        expect_in("is not supported by brokers", refused.errors())

    def expect_held(self) -> None:
        expect_equal(self.upgrade()["state"], "held", "the state of the upgrade")

    def kill_all_and_start(self, program: Path) -> None:
        for broker in self.cluster.brokers:
            broker.kill()
        self.start(self.cluster.brokers, program)
        self.application.wait_for_records()

    def start(self, brokers: list[Broker], program: Path) -> None:
        """Starts brokers before the upgrade is finished."""
        for broker in brokers:
            broker.program = program
            broker.start()
        for broker in brokers:
            broker.wait_until_ready()
        self.cluster.wait_until_healthy()
        expect_equal(feature_level(self.cluster), self.level, "the feature level before the end of the upgrade")
        self.expect_indexed(0)

    def expect_indexed(self, number: int) -> None:
        self.feeders["indexed"].producer.wait_until("a record", self.feeders["indexed"].producer.lines)
        expect_equal(self.cluster.cli("key", "get", "indexed", number).strip(), numbered.value(number), "a key's value")

    def back_up(self) -> int:
        def complete() -> int:
            # A backup is partial if a leadership returns to a restarted broker meanwhile.
            backup = self.context.start(self.cluster.command("backup", "create", "-o", "json"))
            return 0 if backup.wait() else int(json.loads(backup.output())["number"])

        number = wait_for("a complete backup", complete)
        self.cluster.cli("backup", "verify", number, "--read")
        return number

    def restore(self, backup: int) -> None:
        """The earlier release restores a backup of the new one."""
        self.cluster.cli("topic", "restore", "archived", "--backup", backup, "--as", "restored")
        self.cluster.wait_until_healthy()
        restored = numbered.stored(self.cluster, "restored")
        expect(bool(restored), "the restored topic is empty")
        numbered.expect_numbers(restored, range(len(restored)), "restored records")

    def expect_refusal(self, broker: Broker) -> None:
        expect_equal(broker.process.stop(), 0, f"status of broker {broker.id}")
        broker.program = self.earlier
        broker.start()
        expect(broker.process.wait() != 0, "the earlier release runs after the end of the upgrade")
        expect_in("newer release", broker.process.errors())
        broker.program = FLOWSTONE
        broker.start()
        broker.wait_until_ready()
        self.cluster.wait_until_healthy()

    def compare(self, topic: str) -> int:
        """Compares what was written and acknowledged with the log, and returns the number of records."""
        feeder = self.feeders[topic]
        feeder.producer.finish()
        if topic == "compacted":
            wait_for("compaction", lambda: len(numbered.stored(self.cluster, topic)) < feeder.count + self.repeated)
        log = [record for record in numbered.stored(self.cluster, topic) if record.number != REPEATED]
        numbered.expect_numbers(log, range(feeder.count), topic)
        numbered.expect_same(numbered.acknowledged(feeder.producer, log), log, f"acknowledgements of {topic}")
        if topic == "indexed":
            for number in range(0, feeder.count, max(1, feeder.count // 10)):
                self.expect_indexed(number)
        return len(log)


class MovingUpgrade(Upgrade):
    """Each step begins while partitions are being moved."""

    def before_step(self) -> None:
        cluster = self.cluster
        wait_for("the end of the earlier moves", lambda: not self.moves())
        rows = cluster.json("partition", "list", "--internal")
        for row in rows:
            free = [broker.id for broker in cluster.brokers if broker.id not in row["replicas"]]
            to = ",".join(map(str, [*row["replicas"][1:], free[0]]))
            self.context.start(cluster.command("partition", "move", row["topic"], row["partition"], "--to", to, "--no-wait"))
        wait_for("moves", self.moves)

    def moves(self) -> list[Any]:
        return list(self.cluster.json("partition", "list", "--moving"))

    def expect_refusal(self, broker: Broker) -> None:
        super().expect_refusal(broker)
        wait_for("the end of the moves", lambda: not self.moves())

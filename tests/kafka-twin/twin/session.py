"""The object that a scenario receives: a client, with names, topics and further clients."""

from dataclasses import dataclass
from typing import Any

from harness.outcome import TIMEOUT

from .client import Client, Run
from .servers import succeeded
from .values import SIDES, Struct, pair


@dataclass(frozen=True)
class Topic:
    name: str
    id: Any
    # Epoch of the leader of partition 0.
    leader_epoch: Any


class Twin(Client):
    """`random` is seeded for this scenario. `is_short` is true in the short run."""

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self.random = run.random
        self.is_short = run.is_short
        self._topics = 0
        self._unknown_before = sum(run.report.unknown.values())

    def name(self, suffix: str) -> str:
        """Returns a name that no other scenario or run uses. Arrays are compared without the names of others."""
        return self._run.mapping.prefix + suffix

    def has_differed(self) -> bool:
        """Returns whether this scenario has found an unknown difference. A random sequence should end there."""
        return sum(self._run.report.unknown.values()) > self._unknown_before

    def case(self, text: str) -> None:
        """Names the case of a loop that the next requests belong to. Each case reports its own differences."""
        self._run.case = f" ({text:.200})"

    def connect(self, sasl: bool = False) -> Client:
        """Returns a client with connections of its own. With `sasl`, it uses Kafka's listener for logins."""
        return Client(self._run, sasl)

    def topic(self, partitions: int = 1, configs: dict[str, str] | None = None) -> Topic:
        """Creates a topic on both servers, and waits until its partitions have leaders. Compares nothing."""
        self._topics += 1
        name = self.name(f"topic-{self._topics}")
        settings = [{"name": key, "value": value} for key, value in (configs or {}).items()]
        topic = {"name": name, "num_partitions": partitions, "replication_factor": 1, "configs": settings}
        ids = []
        for side in SIDES:
            response = self.connections[side].call("CreateTopics", 7, topics=[topic], timeout_ms=TIMEOUT * 1000)
            assert succeeded(response), f"{side} did not create the topic: {response}"
            ids.append(response.topics[0].topic_id)
        self._run.mapping.admits("topic id", *ids)
        return Topic(name, pair(*ids), self.wait_for_leaders(name, partitions))

    def wait_for_leaders(self, topic: str, partitions: int = 1) -> Any:
        """Waits until both servers lead the partitions of a topic. Returns the leader epoch of partition 0."""

        def has_leaders(response: Struct) -> bool:
            return succeeded(response) and len(response.topics[0].partitions) >= partitions

        wait_for, epochs = self._run.servers.wait_for, []
        ends = [{"partition_index": index, "timestamp": -1} for index in range(partitions)]
        for side in SIDES:
            wait_for(side, "ListOffsets", 5, succeeded, replica_id=-1, topics=[{"name": topic, "partitions": ends}])
            metadata = wait_for(side, "Metadata", 9, has_leaders, topics=[{"name": topic}])
            epochs += [it.leader_epoch for it in metadata.topics[0].partitions if it.partition_index == 0]
        return pair(*epochs)

    def settle(self) -> None:
        """Waits until Kafka's broker has applied its controller's decisions. `send` does so after a change."""
        self._run.servers.settle()

    def flowstone_log(self) -> str:
        return str(self._run.servers.flowstone.broker(1).log())

    def flowstone(self, *arguments: str) -> str:
        """Runs the command `flowstone` as an administrator, and returns its output."""
        return str(self._run.servers.administer(*arguments))

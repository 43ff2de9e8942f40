"""Starts the servers that the comparisons with small writers set side by side, on the machine's disk or a volume."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass, field
from pathlib import Path
from unittest import mock

from harness import Context, Skipped, wait_for
from harness.cluster import Broker, Cluster
from harness.paths import FLOWSTONE
from systems.support import apache_kafka

from . import flowstone
from .cores import children

# Each server's name in options, and in the table.
NAMES = {"flowstone": "Flowstone", "earlier": "earlier", "relaxed": "`relaxed`", "kafka": "Kafka"}
# Feature level from which a cluster uses its journals.
JOURNAL_LEVEL = 3


@dataclass
class Server:
    """Running brokers. `brokers` is empty for Kafka."""

    bootstrap: str
    size: int
    pids: list[str]
    topic_setting: str = ""
    program: Path = FLOWSTONE
    brokers: list[Broker] = field(default_factory=list)

    def journal_bytes(self) -> int:
        """Returns the size of the largest journal."""
        return max((_folder_bytes(broker.data / "journal") for broker in self.brokers), default=0)

    def journal_counters(self) -> dict[str, float]:
        """Returns the flushes, entries and refusals of all journals so far."""
        metrics = "".join(broker.metrics() for broker in self.brokers)
        names = ("flushes", "entries", "refusals")
        return {name: flowstone.metric(metrics, f"flowstone_journal_{name}_total") for name in names}

    def kill(self) -> None:
        for broker in self.brokers:
            broker.kill()

    def start_again(self) -> None:
        """Starts the brokers on the machine's disk, and does not wait for them."""
        with _running(self.program):
            for broker in self.brokers:
                broker.start()


@dataclass
class Servers:
    """`chosen` has the names of the servers to measure. `settings` are for the brokers of $FLOWSTONE."""

    chosen: list[str]
    earlier: Path | None
    settings: dict[str, str]

    def start(self, context: Context, name: str, size: int = 1, on_volume: bool = False) -> Server:
        """Raises `Skipped` if the server is not chosen or not available."""
        program, others = self._program(name), set(children())
        with flowstone.volume() if on_volume else contextlib.nullcontext():
            if name == "kafka":
                bootstrap = apache_kafka.start(context, for_speed=True, size=size)
                return Server(bootstrap, size, sorted(set(children()) - others))
            cluster = self.cluster(context, name, size)
        pids = [str(broker.process.pid) for broker in cluster.brokers]
        topic_setting = flowstone.RELAXED[1] if name == "relaxed" else ""
        return Server(cluster.bootstrap, size, pids, topic_setting, program, cluster.brokers)

    def cluster(self, context: Context, name: str, size: int) -> Cluster:
        """Starts brokers of Flowstone. Those of $FLOWSTONE are ready to use their journals."""
        if name == "earlier":
            with self.running(name):
                return context.cluster(size)
        cluster = context.cluster(size, self.settings)
        wait_for("the journal's level", lambda: cluster.json("cluster", "info")["feature_level"] >= JOURNAL_LEVEL)
        return cluster

    def running(self, name: str) -> contextlib.AbstractContextManager[object]:
        """Within the result, new brokers and `flowstone` commands are the program of this server."""
        return _running(self._program(name))

    def _program(self, name: str) -> Path:
        if name not in self.chosen:
            raise Skipped("it is not among --servers")
        if name != "earlier":
            return FLOWSTONE
        if not self.earlier:
            raise Skipped("name its program with --earlier")
        return self.earlier


def _running(program: Path) -> contextlib.AbstractContextManager[object]:
    return mock.patch("harness.cluster.FLOWSTONE", program)


def _folder_bytes(folder: Path) -> int:
    total = 0
    for file in folder.glob("*"):
        # A running broker may rename or remove a file.
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_size
    return total

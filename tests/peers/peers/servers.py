"""Starts the servers that are compared through Kafka's protocol, on the machine's disk or on a volume."""

import contextlib
import os
import signal
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from harness import Context, Skipped, tools
from harness.cluster import Broker, Cluster
from systems.support import apache_kafka

from . import flowstone
from .cores import children

Settings = Mapping[str, object]

# Each server's name in options, and in the table.
NAMES = {"flowstone": "Flowstone", "earlier": "earlier", "relaxed": "`relaxed`", "kafka": "Kafka"}


@dataclass
class Server:
    """Running brokers. `brokers` is empty for Kafka."""

    bootstrap: str
    size: int
    pids: list[str]
    topic_setting: str = ""
    brokers: list[Broker] = field(default_factory=list)
    # Options of `tests/peers/fleet`, such as its login.
    client_options: list[object] = field(default_factory=list)

    @staticmethod
    def of(cluster: Cluster, topic_setting: str = "") -> Server:
        pids = [str(broker.process.pid) for broker in cluster.brokers]
        return Server(cluster.bootstrap, len(pids), pids, topic_setting, cluster.brokers)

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
        for broker in self.brokers:
            broker.start()


@dataclass
class Servers:
    """`chosen` has the names of the servers to measure. `settings` are for the brokers of $FLOWSTONE."""

    chosen: list[str]
    earlier: Path | None
    settings: dict[str, str]

    def start(
        self, context: Context, name: str, size: int = 1, on_volume: bool = False, settings: Settings | None = None
    ) -> Server:
        """Raises `Skipped` if the server is not chosen or not available. `settings` are further ones of this server."""
        self._expect_chosen(name)
        others = set(children())
        with flowstone.volume() if on_volume else contextlib.nullcontext():
            if name == "kafka":
                bootstrap = start_kafka(context, size, settings)
                return Server(bootstrap, size, sorted(set(children()) - others))
            cluster = self.cluster(context, name, size, settings)
        return Server.of(cluster, flowstone.RELAXED[1] if name == "relaxed" else "")

    def cluster(self, context: Context, name: str, size: int, settings: Settings | None = None) -> Cluster:
        """Starts brokers of Flowstone, whose program also runs the cluster's commands."""
        self._expect_chosen(name)
        if name == "earlier":
            return Cluster(context, size, dict(settings or {}), relayed=False, program=self.earlier)
        return context.cluster(size, {**(settings or {}), **self.settings})

    def _expect_chosen(self, name: str) -> None:
        if name not in self.chosen:
            raise Skipped("it is not among --servers")
        if name == "earlier" and not self.earlier:
            raise Skipped("name its program with --earlier")


def start_kafka(context: Context, size: int = 1, settings: Settings | None = None) -> str:
    """Starts brokers of the Kafka whose tools the checks use, and returns their addresses."""
    class_path = tools.class_path()
    return str(apache_kafka.start(context, for_speed=True, size=size, settings=settings, class_path=class_path))


def suspend(pids: list[str]) -> None:
    _signal(pids, signal.SIGSTOP)


@contextlib.contextmanager
def while_resumed(pids: list[str]) -> Iterator[None]:
    """Lets processes run within the context, and suspends them when it is left."""
    _signal(pids, signal.SIGCONT)
    try:
        yield
    finally:
        suspend(pids)


def _signal(pids: list[str], number: int) -> None:
    for pid in pids:
        # The measurement reports a process that has ended.
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(pid), number)


def _folder_bytes(folder: Path) -> int:
    total = 0
    for file in folder.glob("*"):
        # A running broker may rename or remove a file.
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_size
    return total

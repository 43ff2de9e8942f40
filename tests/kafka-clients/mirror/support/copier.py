"""Writes a copier's file, runs the copier, and compares a mirror with its source."""

import contextlib
import json
from pathlib import Path
from typing import Any

from harness import Context, Failed, expect, expect_equal, wait_for
from harness.cluster import Cluster
from harness.outcome import TIMEOUT
from harness.paths import FLOWSTONE
from harness.process import Process
from systems.support.client import Client

# Partition, offset, key, value, headers and timestamp.
Stored = tuple[Any, ...]


class Mirror:
    """A mirror into `destination`. `keys` are the keys of its file; `source` is the table `from`."""

    # Runs the copier and the other commands that take the file.
    program: Path = FLOWSTONE

    def __init__(self, context: Context, source: dict[str, Any], destination: Cluster, **keys: Any) -> None:
        self._context = context
        self.destination = destination
        keys = {"name": "copy", "topics": [".*"], "from": source, "to": {"server": destination.servers}} | keys
        self.name: str = keys["name"]
        self.file: Path = context.path(f"{self.name}.toml")
        self.file.write_text("".join(f"{key} = {_toml(value)}\n" for key, value in keys.items()))

    def start(self, *options: str, command: str = "run") -> Process:
        return self._context.start([self.program, "mirror", command, self.file, *options], name=f"mirror-{command}")

    def promote(self, *options: str) -> None:
        self.start("--yes", *options, command="promote").finish()

    def synced_at(self) -> float:
        """Returns the recovery point in seconds since 1970; 0 if there is none yet."""
        mirrors = [mirror for mirror in self.destination.json("mirror", "list") if mirror["name"] == self.name]
        return ((mirrors and mirrors[0]["synced_at_ms"]) or 0) / 1000

    def wait_until_synced(self, moment: float) -> None:
        """Waits until the mirror has all that the source had at `moment`, in seconds since 1970."""
        try:
            wait_for(f"a recovery point of {self.name}", lambda: self.synced_at() > moment)
        except Failed as failure:
            raise Failed(f"{failure}: {self.destination.json('mirror', 'list')}") from None


def _toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{json.dumps(key)} = {_toml(inner)}" for key, inner in value.items()) + " }"
    return json.dumps(value, default=str)


def committed_records(client: Client, topic: str) -> list[Stored]:
    """Reads a topic to its end with `read_committed`, and returns the records sorted by partition and offset."""
    library, partitions, records = client.library, set(client.partitions(topic)), []
    settings = {"group.id": "comparison", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
    with contextlib.closing(library.Consumer(client.settings | settings)) as consumer:
        consumer.assign([library.TopicPartition(topic, index, library.OFFSET_BEGINNING) for index in partitions])
        while partitions:
            record = consumer.poll(TIMEOUT)
            expect(record is not None, f"waited {TIMEOUT} s for the end of {topic}")
            if record.error():
                expect_equal(record.error().name(), "_PARTITION_EOF", f"error of a read from {topic}")
                partitions.discard(record.partition())
            else:
                content = (record.key(), record.value(), tuple(record.headers() or ()), record.timestamp())
                records.append((record.partition(), record.offset(), *content))
    return sorted(records, key=lambda record: record[:2])


def expect_mirrored(source: Client, destination: Client, topic: str, prefix: str = "") -> list[Stored]:
    """Expects equal records at equal offsets, and returns them."""
    original, copy = committed_records(source, topic), committed_records(destination, prefix + topic)
    expect(original, f"{topic} has no records")
    for ours, theirs in zip(copy, original):
        expect_equal(ours, theirs, f"a record of {topic}")
    expect_equal(len(copy), len(original), f"number of records in {topic}")
    return copy


def peak_mib(process: Process) -> float:
    """Returns the most memory that has been resident in a running process."""
    status = Path(f"/proc/{process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) / 1024

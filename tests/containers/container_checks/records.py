"""Writes records with a client, and compares what a client reads."""

from collections.abc import Sequence

from .workspace import Workspace, expect


def numbered(prefix: str, count: int = 60) -> list[str]:
    return [f"{prefix}-{number}" for number in range(count)]


def keyed(records: Sequence[str]) -> str:
    """Returns lines of `KEY:VALUE`. The keys spread the records over all partitions, and so over all brokers."""
    return "".join(f"{record}:{record}\n" for record in records)


def kafka_producer(kcat: Sequence[str], topic: str) -> list[str]:
    """Returns a command that takes keyed lines. It succeeds only if all were acknowledged."""
    return [*kcat, "-P", "-t", topic, "-K", ":", "-E", "-X", "enable.idempotence=true"]


def expect_read(workspace: Workspace, consumer: Sequence[str], expected: Sequence[str]) -> None:
    read = workspace.run(*consumer).splitlines()
    missing = sorted(set(expected) - set(read))
    expect(sorted(read) == sorted(expected), f"read {len(read)} of {len(expected)} records; missing: {missing[:5]}")


def expect_kafka_round_trip(workspace: Workspace, kcat: Sequence[str], topic: str) -> None:
    """Writes to an empty topic, and reads it as a member of a group."""
    records = numbered(topic)
    workspace.run(*kafka_producer(kcat, topic), stdin=keyed(records))
    expect_read(workspace, [*kcat, "-e", "-X", "auto.offset.reset=earliest", "-G", topic, topic], records)


def expect_round_trip(workspace: Workspace, flowstone: Sequence[str], topic: str) -> None:
    """Creates a topic with the command `flowstone`, writes to each partition, and reads as a member of a group."""
    workspace.run(*flowstone, "topic", "create", topic, "--partitions", "3")
    for partition in "012":
        workspace.run(*flowstone, "produce", topic, "--partition", partition, stdin=f"{partition}\n")
    expect_read(workspace, [*flowstone, "consume", topic, "-e", "--group", topic], ["0", "1", "2"])

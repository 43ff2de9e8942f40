"""Measures the archive. Each row is a ratio of medians; its two sides run in turns. A directory archive is in memory."""

import json
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from archive.support.bucket import Bucket, archiving, wait_until_offloaded
from archive.support.clients import teller
from archive.support.delay import delayed
from harness import Context, check, wait_for
from harness.cluster import Cluster

TURNS = 3
MIB = 1 << 20
RECORD_BYTES = 1024
RECORDS_PER_GIB = MIB
OFF = {"remote.storage.enable": "false"}
# The last segment is closed, uploaded and offloaded soon after the writing ends.
TIERED = {"segment.bytes": "64MiB", "segment.ms": "5s", "local.retention.ms": "1s"}


def row(what: str, unit: str, ours: Callable[[], float], other: Callable[[], float], turns: int = TURNS) -> str:
    pairs = [(ours(), other()) for _ in range(turns)]
    first, second = (statistics.median(side) for side in zip(*pairs))
    ratios = sorted(a / b for a, b in pairs)
    return (
        f"{what}: {first:.4g} against {second:.4g} {unit} = {first / second:.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
    )


def directory(context: Context) -> dict[str, object]:
    return {"archive.url": context.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))}


def bench(cluster: Cluster, mode: str, topic: str, records: int, *options: object) -> dict[str, Any]:
    return cluster.json("bench", mode, "--topic", topic, "--records", records, "--size", RECORD_BYTES, *options)


def produce(cluster: Cluster, settings: dict[str, str], records: int, *options: object) -> dict[str, Any]:
    cluster.create_topic("load", 1, settings)
    report = bench(cluster, "produce", "load", records, *options)
    cluster.cli("topic", "delete", "load", "--yes", "--now")
    os.sync()
    return report


def filled(cluster: Cluster, topic: str, settings: dict[str, str], records: int, *options: str) -> None:
    words = [word for key, value in settings.items() for word in ("-c", f"{key}={value}")]
    cluster.cli("topic", "create", topic, "-p", 1, *words, *options)
    bench(cluster, "produce", topic, records)
    if "local.retention.ms" in settings:
        wait_until_offloaded(cluster, topic, records)


def seconds(work: Callable[[], object]) -> float:
    began = time.monotonic()
    work()
    return time.monotonic() - began


def segments(cluster: Cluster, topic: str) -> list[Path]:
    return sorted(
        (cluster.leader(topic).data / "topics" / cluster.json("topic", "describe", topic)["topic_id"]).rglob("*.log")
    )


def reading(cluster: Cluster, topic: str) -> float:
    """Returns the MB/s of reading a GiB. A restart empties the broker's cache and its maps of files."""
    cluster.broker(1).restart()
    cluster.wait_until_healthy()
    for segment in segments(cluster, topic):
        with segment.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return bench(cluster, "consume", topic, RECORDS_PER_GIB)["mb_per_second"]


@check("archive-speed/hanging", default=False)
def hanging(context: Context) -> str:
    bucket = Bucket(context)
    cluster = archiving(context, 1, bucket.settings())

    def rate(settings: dict[str, str]) -> Callable[[], float]:
        return lambda: produce(cluster, settings, RECORDS_PER_GIB)["mb_per_second"]

    with bucket.frozen():
        return row("producing while S3 hangs, against no archive", "MB/s", rate({}), rate(OFF))


@check("archive-speed/latency", default=False)
def latency(context: Context) -> str:
    cluster = archiving(context, 1, directory(context))

    def p99(settings: dict[str, str]) -> Callable[[], float]:
        return lambda: produce(cluster, settings, 500_000, "--rate", 10**8 // RECORD_BYTES)["latency_ms"]["p99"]

    return row("p99 at 100 MB/s during uploads, against no archive", "ms", p99({}), p99(OFF))


@check("archive-speed/directory", default=False)
def in_directory(context: Context) -> str:
    cluster, copies = archiving(context, 1, directory(context)), Path(str(directory(context)["archive.url"]))
    filled(cluster, "local", OFF, RECORDS_PER_GIB)

    def upload() -> float:
        filled(cluster, "backlog", OFF, RECORDS_PER_GIB)
        began = time.monotonic()
        cluster.cli("topic", "alter", "backlog", "-c", "remote.storage.enable=true")
        # A partition with a large backlog misses a backup, and the command fails.
        wait_for("a complete backup", lambda: context.start(cluster.command("backup", "create")).wait() == 0)
        took = time.monotonic() - began
        cluster.cli("topic", "delete", "backlog", "--yes", "--now")
        return RECORDS_PER_GIB * RECORD_BYTES / took / 1e6

    def copy() -> float:
        command = ["sh", "-c", 'cp "$@" "$0" && sync "$0"/*', copies, *segments(cluster, "local")]
        took = seconds(lambda: context.run(command))
        for file in copies.iterdir():
            file.unlink()
        return RECORDS_PER_GIB * RECORD_BYTES / took / 1e6

    uploads = row("uploading a backlog, against cp and sync", "MB/s", upload, copy)
    filled(cluster, "tiered", TIERED, RECORDS_PER_GIB)
    archived, local = (lambda: reading(cluster, "tiered")), (lambda: reading(cluster, "local"))
    return f"{uploads}\n{row('reading from a directory, against old local segments', 'MB/s', archived, local)}"


@check("archive-speed/bucket", default=False)
def in_bucket(context: Context) -> str:
    bucket = Bucket(context)
    cluster = archiving(context, 1, bucket.settings())
    filled(cluster, "tiered", TIERED, RECORDS_PER_GIB)
    objects = {key: size for key, size in bucket.files().items() if "/objects/" in key}

    def bare(endpoint: str) -> float:
        """Returns the MB/s of gets of 4 MiB, four at a time: as many bytes as the broker reads ahead."""
        same = "".join(
            f"{word}\n" if number % 2 else f"{word} " for number, word in enumerate(map(quoted, bucket.curl[4:]))
        )
        gets = [
            f'{same}--fail\n--url "{endpoint}/flowstone/{key}"\n--range {at}-{min(at + 4 * MIB, size) - 1}\n-o /dev/null\n'
            for key, size in objects.items()
            for at in range(0, size, 4 * MIB)
        ]
        file = context.path("gets")
        file.write_text("--next\n".join(gets))
        command = [bucket.curl[0], "--silent", "--parallel", "--parallel-immediate", "--parallel-max", 4, "-K", file]
        return sum(objects.values()) / seconds(lambda: context.run(command)) / 1e6

    def against_bare(what: str, endpoint: str) -> str:
        cluster.broker(1).settings |= bucket.settings(endpoint)
        return row(f"{what}, against bare gets", "MB/s", lambda: reading(cluster, "tiered"), lambda: bare(endpoint))

    near = against_bare("reading from S3", bucket.endpoint)
    return f"{near}\n{against_bare('the same with 30 ms per request', delayed(context, bucket.endpoint, 0.03))}"


def quoted(word: str) -> str:
    return word if word.startswith("-") else json.dumps(word)


@check("archive-speed/four-gib", default=False)
def four_gib(context: Context) -> str:
    keys = directory(context)
    cluster = archiving(context, 2, keys)
    for topic, settings, mib in (("local", OFF, 4096), ("large", TIERED, 4096), ("small", TIERED, 64)):
        filled(cluster, topic, settings, mib * MIB // RECORD_BYTES, "-r", "1")
    cluster.cli("backup", "create")

    def add_replica(topic: str) -> float:
        leader = cluster.leader(topic).id
        took = seconds(lambda: cluster.cli("partition", "move", topic, 0, "--to", f"{leader},{3 - leader}"))
        cluster.cli("partition", "move", topic, 0, "--to", leader, "--yes")
        wait_for("the removal of the replica", lambda: not cluster.json("partition", "list", "--moving"))
        return took

    def restore(topic: str) -> float:
        began = time.monotonic()
        cluster.cli("topic", "restore", topic, "--as", "restored")
        cluster.cli("consume", "restored", "-n", 1)
        took = time.monotonic() - began
        cluster.cli("topic", "delete", "restored", "--yes", "--now")
        return took

    tiered, local = (lambda: add_replica("large")), (lambda: add_replica("local"))
    replicas = row("adding a replica of 4 GiB with a local limit, against none", "s", tiered, local, turns=1)
    restores = row(
        "restoring 4 GiB until the first read, against 64 MiB", "s", lambda: restore("large"), lambda: restore("small")
    )
    return f"{replicas}\n{restores}"


@check("archive-speed/transactions", default=False)
def transactions(context: Context) -> str:
    cluster, duration = archiving(context, 3, directory(context)), 10
    cluster.create_topic("load", 3)

    def rate(interval: str) -> float:
        cluster.cli("cluster", "config", "set", f"backup.interval={interval}")
        return int(teller(context, cluster, "commit", "topic=load", f"seconds={duration}").finish()) / duration

    return row("transactions with a backup every 5 s, against none", "per s", lambda: rate("5s"), lambda: rate("1h"))

"""Copies of records: archives, mirrors, tables and parcels."""

import functools
import os
import re
import shutil
import sys
import time
from collections.abc import Callable
from pathlib import Path

from .broker import Broker, bare_read, register
from .inputs import BEGAN_MS, RARE, SCHEMAS, order, orders, written
from .kafka import Kafka, batch
from .measuring import ONLY, PORT, SITE, Line, Work, command, expect, line, output, prints, row, start, stop, until
from .peers import kcat_peer, python_peer
from .web import console


def archive_rows(count: int, kind: str, settings: list[str], partitions: int = 8) -> None:
    b = Broker(*settings, name=f"{kind}-original")
    b("archive", "enable")
    b.topic("t", partitions)
    b("produce", "t", "--input", "json", stdin=orders(count, "json"))
    floor = bare_read(b, "t")
    line(f"backup create, {kind}", lambda: b("backup", "create"), b, floor=floor, needed=True)
    line(f"backup create, unchanged, {kind}", lambda: b("backup", "create"), b)
    line(f"backup verify, {kind}", lambda: b("backup", "verify"), b)
    line(f"topic restore, {kind}", lambda: b("topic", "restore", "t", "--as", "back"), b, check=b.has("back", count))
    b("archive", "status", "-o", "name", exits=(0, 1))
    cluster = output().strip()
    stop(b.process)
    shutil.rmtree(SITE.folder / f"{kind}-original")
    b = Broker(*settings, name=f"{kind}-restored")
    line(
        f"cluster restore, {kind}",
        lambda: b("cluster", "restore", cluster, "--yes"),
        b,
        check=b.has("t", count),
        needed=True,
    )
    for name, work in [
        ("bare read", lambda: b("consume", "t", "-e", "-f", "%o\\n") or prints(count)()),
        ("kcat -C", lambda: b.kcat("-C", "-t", "t", "-e", "-f", "%o\\n") or prints(count)()),
        ("console search", lambda: console(b, "t", count // RARE, filter="declined")),
        ("console's first page", lambda: console(b, "t", 200)),
        (
            "offsets by time",
            lambda: expect(sum(Kafka(b).offset_at("t", partitions, BEGAN_MS + 36_000_000)), count // 2, "offsets"),
        ),
    ]:
        if ONLY.search(f"{name}, {kind}") and (shutil.which("kcat") or "kcat" not in name):
            stop(b.process)  # This empties its cache.
            b = Broker(*settings, name=f"{kind}-restored")
            line(f"{name}, {kind}", work, b, floor=floor)
    stop(b.process)


@row(100_000)
def archive(count: int) -> None:
    (SITE.folder / "archive").mkdir()
    archive_rows(count, "directory", [f"archive.url={SITE.folder / 'archive'}"])


def far_bucket() -> list[str]:
    """Starts a bucket that is 30 ms away, and returns a broker's settings for it."""
    start(sys.executable, Path(__file__).with_name("bucket.py"), PORT + 25, stdout="bucket.out", stderr="bucket.err")
    until(lambda: (SITE.folder / "bucket.out").read_text(), "the bucket's start")
    keys = written("keys", "AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=test-secret\n")
    return ["archive.url=s3://backups", f"archive.endpoint=http://127.0.0.1:{PORT + 25}", f"archive.credentials={keys}"]


@row(50_000)
def bucket(count: int) -> None:
    archive_rows(count, "bucket", far_bucket())


@row(30)
def bucket_wide(partitions: int) -> None:
    archive_rows(100_000, "bucket", far_bucket(), partitions)


def mirror_rows(source: Broker, floor: Line | None, has_copied: Callable[[Broker], bool], rest: bool = True) -> None:
    copy = Broker(number=1)
    file = written(
        "m.toml",
        f'name = "m"\ntopics = [".*"]\ngroups = [".*"]\nfrom = {{ kafka = "{source.kafka}" }}\nto = {{ server = "{copy.server}" }}\n',
    )

    def run(condition: Work) -> None:
        copier = start(SITE.program, "mirror", "run", file, stdout="copier.out", stderr="copier.err")
        condition()
        stop(copier)

    line(
        "mirror run",
        lambda: run(lambda: until(lambda: has_copied(copy), "the copy", pause=0.25)),
        source,
        copy,
        floor=floor,
        needed=True,
    )
    if rest:
        idle = line("both brokers, 10 s at rest", lambda: time.sleep(10), source, copy)
        line("mirror run, 10 s at rest", lambda: run(lambda: time.sleep(10)), source, copy, floor=idle)
    for name, flags in ("", []), (" --records", ["--records"]):

        def compare() -> None:
            command(SITE.program, "cluster", "compare", source.server, copy.server, *flags, exits=(0, 1))
            expect(bool(re.search(r"^records +equal", output(), re.MULTILINE)), True, "whether the records are equal")

        line(f"cluster compare{name}", compare, source, copy, floor=floor)


@row(100_000)
def mirror(count: int) -> None:
    source = Broker()
    source.topic("t")
    source.fill("t", count)
    mirror_rows(
        source, bare_read(source, "t"), lambda copy: copy.metric('partition_high_watermark{topic="t".*}') >= count
    )


@row(20_000)
def single_batches(count: int) -> None:
    b, one = Broker(), batch(order(1, 10)[1].encode())
    b.topic("large", 1)
    b("produce", "large", stdin=orders(count))
    floor, kafka = bare_read(b, "large"), Kafka(b)
    b.topic("t", 1)
    for _ in range(count // 1000):
        kafka.produce("t", [one] * 1000)
    b.has("t", count)()
    line("bare read, a batch for each record", lambda: b("consume", "t", "-e", "-f", ""), b, floor=floor)
    kcat = kcat_peer("kcat -C", b, "-C", "-t", "t", "-e", check=prints(count))
    line("consume", lambda: b("consume", "t", "-e"), b, floor=kcat, check=prints(count))
    line("console search", lambda: console(b, "t", 0, filter="declined"), b, floor=floor)
    line("HTTP export", lambda: b.download("/topics/t/records", format="jsonl"), b, floor=floor, check=prints(count))
    line("key erase --dry-run", lambda: b("key", "erase", "t", "k", "--dry-run"), b, floor=floor)
    b("topic", "delete", "large", "--yes")
    mirror_rows(b, floor, lambda copy: copy.metric('partition_high_watermark{topic="t".*}') >= count, rest=False)


@row(30_000)
def tables(count: int) -> None:
    b, plain = Broker(), orders(count)
    peer = python_peer(
        "pyarrow, JSON to Parquet",
        "pyarrow",
        "import pyarrow, pyarrow.json as j, pyarrow.parquet as p\npyarrow.set_cpu_count(1); began()\n"
        "p.write_table(j.read_json(sys.argv[1]), sys.argv[2], compression='zstd')",
        plain,
        SITE.folder / "arrow.parquet",
    )
    python_peer(
        "DuckDB, JSON to Parquet",
        "duckdb",
        "import duckdb\ndb = duckdb.connect(config={'threads': 1, 'autoinstall_known_extensions': False}); began()\n"
        "db.execute(f\"copy (from read_ndjson('{sys.argv[1]}')) to '{sys.argv[2]}' (compression zstd)\")",
        plain,
        SITE.folder / "duck.parquet",
    )
    lake = SITE.folder / "lake"
    for kind in "text", *SCHEMAS:
        b.topic(kind)
        if kind in SCHEMAS:
            register(b, kind, kind)
        b("produce", kind, "--input", "json", *["--schema", "latest"] * (kind in SCHEMAS), stdin=orders(count, "json"))
        has_rows = lambda table: lambda: expect(b.json("table", "describe", table, "--in", lake)["rows"], count, "rows")
        line(
            f"table run, {kind}",
            lambda: b("table", "run", kind, "--to", lake, "--once"),
            b,
            floor=peer,
            by="client",
            check=has_rows(kind),
            needed=kind == "avro",
        )
    line(
        "table run, avro, by hour",
        lambda: b("table", "run", "avro", "--table", "hours", "--partition-by", "hour", "--to", lake, "--once"),
        b,
        floor=peer,
        by="client",
        check=has_rows("hours"),
    )
    line("table verify, avro", lambda: b("table", "verify", "avro", "--in", lake), b, floor=peer, by="client")
    b("key", "erase", "avro", order(1, count)[0], "--yes")
    line(
        "table erase, avro",
        lambda: b("table", "erase", "avro", order(1, count)[0], "--in", lake, "--yes"),
        b,
        floor=peer,
        by="client",
    )


@row(30)
def many_topics(count: int) -> None:
    b, names = Broker(), [f"topic-{it:04}" for it in range(count)]
    b("apply", "-f", written("state.toml", (f"[topics.{it}]\npartitions = 3\n" for it in names)))
    kafka = Kafka(b)
    kafka.populate(names, 3)
    floor = line("consume PATTERN", lambda: b("consume", "topic-.*", "-e"), b, check=prints(3 * count))
    line(
        "table run PATTERN",
        lambda: b("table", "run", "topic-.*", "--to", SITE.folder / "lake", "--once"),
        b,
        floor=floor,
        check=lambda: expect(len(os.listdir(SITE.folder / "lake")), count, "tables"),
    )
    mirror_rows(b, floor, lambda copy: copy.metric('partition_high_watermark{topic="topic-.*}') >= 3 * count)


# With fewer records, the load can be over before the brokers find that parcels pay.
@row(300_000)
def parcels(count: int) -> None:
    (SITE.folder / "parcels").mkdir()
    seeds = ",".join(f"127.0.0.1:{PORT + 10 * it + 1}" for it in range(3))
    shared = [f"cluster.seeds={seeds}", f"parcels.url={SITE.folder / 'parcels'}"]
    brokers = [Broker(f"node.id={it + 1}", f"node.rack=zone-{it}", *shared, number=it, waits=False) for it in range(3)]
    for broker in brokers:
        broker.await_start()
    b, direct = brokers[0], None
    until(lambda: len(b.http("/brokers")["items"]) == 3, "the cluster's forming")
    orders(count, "keyed")

    def used() -> float:
        return sum(it.metric("parcel_used_bytes_total") for it in brokers)

    def is_through_parcels(before: float) -> None:
        b.has("t", count)()
        expect(used() > before, True, "whether batches have come from parcels")

    for partitions in 8, 100:
        b.topic("t", partitions)
        direct = line(
            f"produce, direct, {partitions} partitions", lambda: b.fill("t", count), *brokers, check=b.has("t", count)
        )
        b.topic("t", partitions, "flowstone.replication=bucket")
        line(
            f"produce, parcels, {partitions} partitions",
            lambda: b.fill("t", count),
            *brokers,
            floor=direct,
            check=functools.partial(is_through_parcels, used()),
        )
    line("cluster traffic", lambda: b("cluster", "traffic", "--for", "1s"), *brokers)
    line("1 s at rest", lambda: time.sleep(1), *brokers, times=3)

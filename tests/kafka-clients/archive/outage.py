"""S3 hangs for a minute under load. Afterwards the backups continue, and deleted topics leave no objects."""

import json

from archive.support.bucket import Bucket, archiving, wait_until_offloaded
from harness import Context, check, expect, expect_equal, expect_in, numbered, wait_for

OUTAGE_SECONDS = 60
RECORDS_PER_SECOND = 5_000
OLD_RECORDS = 1_000


@check("archive/outage", default=False)
def outage(context: Context) -> str:
    bucket = Bucket(context)
    cluster = archiving(
        context, 3, bucket.settings(), "backup.interval=2s", "backup.retention=5s", "archive.sweep_interval=3s"
    )
    tiered = {"segment.bytes": "2MiB", "segment.ms": "2s", "local.retention.ms": "1s"}
    cluster.create_topic("old", 1, tiered)
    cluster.create_topic("load", 3, tiered)
    numbered.write(cluster, "old", range(OLD_RECORDS))
    wait_until_offloaded(cluster, "old", OLD_RECORDS)

    records = OUTAGE_SECONDS * RECORDS_PER_SECOND
    with bucket.frozen():
        reader = context.start([*cluster.command("consume", "old", "-e")[:-1], "10m"], name="reader")
        load = ["bench", "produce", "--topic", "load", "--records", records, "--rate", RECORDS_PER_SECOND, "-o", "json"]
        produced = json.loads(context.run(cluster.command(*load), timeout=3 * OUTAGE_SECONDS))
        health = context.start(cluster.command("cluster", "health"))
        health.wait()
        expect_in("archive", health.output() + health.errors())
        expect(not reader.lines(), "records were read while the archive hung")
    expect_equal((produced["records"], produced["errors"]), (records, 0), "records and errors of the producer")
    expect_equal(len(reader.finish().splitlines()), OLD_RECORDS, "records of the reader that has waited")
    cluster.cli("backup", "create")
    cluster.cli("backup", "verify", "--read")
    wait_until_offloaded(cluster, "load", 1)
    expect_equal(len(cluster.cli("consume", "load", "-e", "-o", "json").splitlines()), records, "records")

    expect(any("/objects/" in key for key in bucket.files()), "the bucket has no objects")
    for topic in ("old", "load"):
        cluster.cli("topic", "delete", topic, "--yes", "--now")
    wait_for("a bucket without objects", lambda: not any("/objects/" in key for key in bucket.files()))
    left = bucket.files()
    latency = produced["latency_ms"]
    return (
        f"the producer's p99 was {latency['p99']:.0f} ms, its maximum {latency['max']:.0f} ms; "
        f"{len(left)} files of {sum(left.values())} bytes are left: the id and the newest backups of the metadata"
    )

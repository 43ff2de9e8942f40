"""An S3 server refuses 2 % of all requests, and loses three objects. Then all disks are lost, too."""

import re
import time

from archive.support.bucket import Bucket, archiving, lose_all_disks, wait_until_offloaded
from archive.support.refusing import Refusing
from harness import Context, check, expect, expect_equal, expect_in, numbered, wait_for
from harness.cluster import Cluster

REFUSED_SHARE = 0.02
ROUNDS = 12
RECORDS_PER_ROUND = 2_000
RECORDS = ROUNDS * RECORDS_PER_ROUND
SMALL_OBJECTS = {"segment.bytes": "1MiB"}


@check("archive/drill", default=False)
def drill(context: Context) -> str:
    bucket = Bucket(context)
    proxy = Refusing(context, bucket.endpoint, REFUSED_SHARE)
    keys = bucket.settings(proxy.endpoint)
    old = archiving(context, 3, keys)
    back_up_in_rounds(old)
    swept = sweep(bucket, old)
    retries = sum(metric(broker.metrics(), "flowstone_archive_retries_total") for broker in old.brokers)
    expect(retries > 0, "no request was retried")
    written = {topic: numbered.stored(old, topic) for topic in ("orders", "clicks")}

    # The disks still have all of `orders`, and nothing of the second object of `clicks`.
    clicks = bucket.objects(old, "clicks")
    gone = range(first_offset(clicks[1]), first_offset(clicks[2]))
    wait_until_offloaded(old, "clicks", gone.stop)
    repairable = bucket.objects(old, "orders")[:2]
    for key in [*repairable, clicks[1]]:
        bucket.request("DELETE", f"/{key}")
    began = time.monotonic()
    found = failure(context, old, "backup", "verify")
    for key in [*repairable, clicks[1]]:
        expect_in(key, found)
    wait_for("the repair", lambda: is_repaired(context, old, repairable))
    repaired_in = time.monotonic() - began
    expect_in("clicks", failure(context, old, "archive", "status"))

    old_id = lose_all_disks(old)
    new = context.cluster(2, keys)
    expect_in("--skip-lost", failure(context, new, "cluster", "restore", old_id, "--yes"))
    began = time.monotonic()
    restore = context.start(new.command("cluster", "restore", old_id, "--yes", "--skip-lost"))
    said = restore.finish() + restore.errors()
    restored_in = time.monotonic() - began
    expect(re.search(rf"clicks.*\b{gone.start}\b.*\b{gone[-1]}\b", said), f"{gone} is not named in:\n{said}")
    numbered.expect_same(numbered.stored(new, "orders"), written["orders"], "orders")
    left = [record for record in written["clicks"] if record.offset not in gone]
    numbered.expect_same(numbered.stored(new, "clicks"), left, "clicks")
    expect_equal(sum(new.committed("billing").values()), RECORDS, "offsets of the group")
    new.cli("backup", "create")
    new.cli("backup", "verify", "--read")

    return (
        f"{sum(proxy.refused.values())} of {sum(proxy.requests.values())} requests were refused, {dict(proxy.refused)}; "
        f"{ROUNDS} backups were complete; sweeps deleted {swept} objects; 2 lost objects were uploaded again in "
        f"{repaired_in:.1f} s; the restore took {restored_in:.1f} s, and lacks only the {len(gone)} of {2 * RECORDS} "
        "records that it has named"
    )


def back_up_in_rounds(cluster: Cluster) -> None:
    """Fills three topics. Each backup must succeed at its first attempt."""
    cluster.create_topic("orders", 2, SMALL_OBJECTS)
    cluster.create_topic("clicks", 1, SMALL_OBJECTS | {"local.retention.ms": "1s"})
    cluster.create_topic("scratch", 30)
    for first in range(0, RECORDS, RECORDS_PER_ROUND):
        for topic in ("orders", "clicks", "scratch"):
            numbered.write(cluster, topic, range(first, first + RECORDS_PER_ROUND))
        cluster.cli("backup", "create")
    cluster.cli("consume", "orders", "-g", "billing", "-e", "--from", "earliest")
    cluster.cli("backup", "verify", "--read")


def sweep(bucket: Bucket, cluster: Cluster) -> int:
    """Deletes a topic, and waits until sweeps have deleted its objects. Returns their number."""
    objects = set(bucket.objects(cluster, "scratch"))
    cluster.cli("topic", "delete", "scratch", "--yes", "--now")
    cluster.cli("cluster", "config", "set", "backup.retention=1s", "archive.sweep_interval=2s", "--yes")
    wait_for("the sweeps", lambda: not objects & bucket.files().keys())
    cluster.cli("cluster", "config", "set", "backup.retention=1d", "archive.sweep_interval=1h")
    cluster.cli("backup", "create")
    cluster.cli("archive", "status")
    for broker in cluster.brokers:
        expect("a sweep of the archive has failed" not in broker.log(), f"a sweep of broker {broker.id} has failed")
    return len(objects)


def is_repaired(context: Context, cluster: Cluster, keys: list[str]) -> bool:
    """Returns whether a new backup lacks none of `keys`. It still lacks the object that no disk has."""
    failure(context, cluster, "backup", "create")
    found = failure(context, cluster, "backup", "verify", "--read")
    return not any(key in found for key in keys)


def failure(context: Context, cluster: Cluster, *words: str) -> str:
    """Runs a command that must fail, and returns all that it has printed."""
    process = context.start(cluster.command(*words))
    expect(process.wait() != 0, f"`{' '.join(words)}` has succeeded:\n{process.output()}{process.errors()}")
    return process.output() + process.errors()


def first_offset(key: str) -> int:
    return int(key.rsplit("/", 1)[1].split("-")[0])


def metric(text: str, name: str) -> int:
    [value] = re.findall(rf"^{name} (\d+)$", text, re.MULTILINE)
    return int(value)

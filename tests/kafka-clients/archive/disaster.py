"""All disks of a cluster are lost during transfers between accounts, and a smaller cluster is restored from S3."""

import collections
import time

from archive.support.bucket import Bucket, archiving, lose_all_disks
from archive.support.clients import driver, teller
from harness import Context, check, expect, expect_equal, expect_in, numbered
from harness.cluster import Cluster
from harness.driver import leave
from harness.paths import FLOWSTONE
from harness.process import Process

REQUESTS = 20_000
PASSWORD = "correct horse battery staple"
SMALL_OBJECTS = {"segment.bytes": "1MiB", "segment.ms": "2s"}


@check("archive/disaster", default=False)
def disaster(context: Context) -> str:
    bucket, java = Bucket(context), driver(context, "java-4")
    old = archiving(
        context, 3, bucket.settings(), "backup.interval=1s", "backup.retention=10s", "archive.sweep_interval=3s"
    )
    fill(context, old)
    access = access_rules(old)
    reader = java.start("consume", old, "news")
    numbered.expect_to_receive(reader, numbered.stored(old, "news"))
    leave(reader)
    numbered.write(old, "news", range(100, 150))

    working = teller(context, old, "transfer", "topic=requests")
    working.wait_until("transfers", lambda: transferred(working) > 1000)
    before_backup = transferred(working)
    old.cli("backup", "create")
    working.wait_until("further transfers", lambda: transferred(working) > before_backup + 1500)
    old_id = lose_all_disks(old)
    working.kill()

    new = context.cluster(2, bucket.settings())
    began = time.monotonic()
    new.cli("cluster", "restore", old_id, "--yes")
    took = time.monotonic() - began
    restored = expect_balanced(new)
    expect(before_backup <= restored < REQUESTS, f"{restored} transfers are restored, {before_backup} were backed up")
    expect_equal(access_rules(new), access, "users, ACLs and quotas")
    login = [FLOWSTONE, "whoami", "--user", "billing", "--server", new.servers]
    expect_in("billing", context.run(login, env={"FLOWSTONE_PASSWORD": PASSWORD}))
    numbered.expect_to_receive(java.start("consume", new, "news"), numbered.stored(new, "news")[100:])

    continuing = teller(context, new, "transfer", "topic=requests")
    continuing.wait_until("transfers after the restore", lambda: transferred(continuing) > restored + 500)
    leave(continuing)
    expect_equal(expect_balanced(new), transferred(continuing), "transfers in the end")
    return f"{restored} of {transferred(working)} transfers were restored, in {took:.1f} s"


def fill(context: Context, cluster: Cluster) -> None:
    password_file = context.path("password")
    password_file.write_text(PASSWORD)
    cluster.cli("user", "create", "billing", "--new-password-file", password_file, "--role", "viewer")
    cluster.cli("acl", "allow", "billing", "consume", "--topic", "ledger", "--group", "billing")
    cluster.cli("quota", "set", "billing", "--in", "10MB")
    cluster.create_topic("requests")
    cluster.create_topic("news")
    cluster.create_topic("ledger", 3, SMALL_OBJECTS | {"local.retention.ms": "1s"})
    cluster.create_topic("balances", 1, SMALL_OBJECTS | {"cleanup.policy": "compact", "local.retention.ms": "1s"})
    numbered.write(cluster, "requests", range(REQUESTS))
    numbered.write(cluster, "news", range(100))


def access_rules(cluster: Cluster) -> list[object]:
    return [cluster.json(subject, "list") for subject in ("user", "acl", "quota")]


def transferred(process: Process) -> int:
    lines = process.lines()
    return int(lines[-1].split()[1]) + 1 if lines else 0


def expect_balanced(cluster: Cluster) -> int:
    """Expects that ledger, balances and the tellers' offset agree. Returns the number of transfers."""
    sums: collections.Counter[str] = collections.Counter()
    numbers = []
    for record in cluster.records("ledger"):
        number, change = map(int, record["value"].split())
        sums[record["key"]] += change
        numbers.append(number)
    count = cluster.committed("tellers")[0]
    numbered.expect_same(numbers, [*range(count), *range(count)], "debits and credits below the group's offset")
    expect_equal(sum(sums.values()), 0, "sum of the ledger")
    expect_equal({row["key"]: int(row["value"]) for row in cluster.records("balances")}, dict(sums), "balances")
    return count

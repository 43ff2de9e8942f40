"""Lag and seeks cover the partitions in which a group has no commit, and a stopped static member can be removed."""

import functools
from collections.abc import Callable

from harness import Context, check, expect, expect_equal, wait_for
from harness.clients import CONFLUENT_KAFKA, KAFKA, PROGRAMS, java, python

GROUP = "billing"
# The values of each partition's records.
VALUES = [[f"{partition}-{offset}" for offset in range(10)] for partition in range(3)]
# The session outlasts the check, so only a command can remove the member.
STATIC = ("group.instance.id=billing-0", "session.timeout.ms=300000")
CONSUMERS = {
    "confluent-kafka": lambda: python(CONFLUENT_KAFKA, PROGRAMS / "python/with_defaults.py"),
    "java-4": lambda: java(KAFKA, PROGRAMS / "java/Defaults.java"),
}


def count_and_seek(install: Callable[[], list[str]], context: Context) -> None:
    program = install()
    cluster = context.cluster(1)
    cluster.create_topic("orders", len(VALUES))
    for partition, values in enumerate(VALUES):
        cluster.cli("produce", "orders", "-p", partition, input="\n".join(values) + "\n")
    everything = [value for values in VALUES for value in values]

    def expect_read(mode: str, wanted: list[str], *settings: str) -> None:
        command = [*program, mode, len(wanted), f"bootstrap.servers={cluster.bootstrap}", f"group.id={GROUP}"]
        expect_equal(sorted(context.run([*command, *settings], name=mode).split()), wanted, "values")

    def expect_lag(lags: list[int]) -> None:
        rows = cluster.json("group", "lag", GROUP)
        expect_equal({row["partition"]: row["lag"] for row in rows}, dict(enumerate(lags)), "lag by partition")
        # The broker counts these two every few seconds.
        total = sum(lags)
        wait_for(f"a listed lag of {total}", lambda: [row["lag"] for row in cluster.json("group", "list")] == [total])
        metric = f'flowstone_group_lag{{group="{GROUP}",topic="orders"}} {total}'
        wait_for(metric, lambda: metric in cluster.broker(1).metrics().splitlines())

    expect_read("first", VALUES[0])
    expect_equal(cluster.committed(GROUP), {0: 10}, "commits")
    expect_lag([0, 10, 10])

    # By default, a consumer starts at the end of each partition that the seek has skipped.
    seek = ("group", "seek", GROUP, "--to", "start", "--yes")
    cluster.cli(*seek)
    expect_read("all", everything, *STATIC)
    expect_lag([0, 0, 0])

    expect_equal(len(cluster.json("group", "describe", GROUP)["members"]), 1, "members after a static one has closed")
    expect(context.start(cluster.command(*seek)).wait() != 0, "a group with a member was moved")
    cluster.cli("group", "remove-member", GROUP, "billing-0", "--yes")
    expect_equal(cluster.json("group", "describe", GROUP)["members"], [], "members after the removal")
    cluster.cli(*seek)
    expect_lag([10, 10, 10])
    expect_read("all", everything)


for name, install in CONSUMERS.items():
    check(f"{name}/lag")(functools.partial(count_and_seek, install))

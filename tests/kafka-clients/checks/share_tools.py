"""Kafka's tools for share groups. Their effects are compared with what the `flowstone` command shows."""

import re

from harness import Context, check, expect_equal, expect_in, numbered, wait_for
from harness.tools import Tools

GROUP = "share-groups --group mail"
OFFSETS = ("TOPIC", "PARTITION", "START-OFFSET", "LAG")


def lag(tools: Tools) -> object:
    return tools.cluster.json("queue", "describe", "mail")["figures"]["lag"]


@check("tools/queues/share-groups")
def share_groups(context: Context) -> None:
    tools = Tools(context, 3)
    cluster = tools.cluster
    cluster.create_topic("jobs")
    numbered.write(cluster, "jobs", range(10))
    tools.run("configs --alter --group mail --add-config share.auto.offset.reset=earliest")

    member = tools.start("console-share-consumer --topic jobs --group mail --command-property client.id=first")
    member.wait_until("ten accepted records", lambda: len(member.lines()) == 10 and lag(tools) == 0)
    expect_equal(member.lines(), [numbered.value(number) for number in range(10)], "records")
    expect_equal(tools.table("share-groups --list --state", "GROUP", "STATE"), ["mail Stable"], "groups")
    expect_equal(tools.run("consumer-groups --list"), "", "consumer groups")
    members = tools.table(f"{GROUP} --describe --members", "CLIENT-ID", "#PARTITIONS", "ASSIGNMENT")
    expect_equal(members, ["first 1 jobs:0"], "members")
    expect_equal(tools.table(f"{GROUP} --describe", *OFFSETS), ["jobs 0 10 0"], "offsets")
    expect_in("not EMPTY", tools.run(f"{GROUP} --delete"))
    member.stop()

    reset = f"{GROUP} --reset-offsets --topic jobs --to-earliest --execute"
    expect_equal(tools.table(reset, "NEW-OFFSET"), ["0"], "offset after the reset")
    # A worker that uses Flowstone's own protocol continues there.
    expect_equal(len(cluster.cli("queue", "take", "mail", "-n", 4).splitlines()), 4, "taken records")
    expect_equal(tools.table(f"{GROUP} --describe", *OFFSETS), ["jobs 0 4 6"], "offsets after the reset")

    expect_in("Successful", tools.run(f"{GROUP} --delete-offsets --topic jobs"))
    expect_equal([it["queue"]["topics"] for it in cluster.json("queue", "list")], [[]], "topics after their deletion")
    expect_in("was successful", tools.run(f"{GROUP} --delete"))
    expect_equal(cluster.json("queue", "list"), [], "queues after the deletion")


@check("tools/queues/configs")
def configs(context: Context) -> None:
    tools = Tools(context)
    cluster = tools.cluster
    cluster.create_topic("jobs")
    cluster.cli("queue", "create", "mail", "--topic", "jobs", "--attempts", 7)
    # Kafka needs this setting on a topic for dead letters.
    tools.run("topics --create --topic dlq.jobs --config errors.deadletterqueue.group.enable=true")
    added = {"errors.deadletterqueue.topic.name": "dlq.jobs", "share.record.lock.duration.ms": "20000"}
    pairs = ",".join(f"{key}={value}" for key, value in added.items())
    tools.run(f"configs --alter --group mail --add-config {pairs} --delete-config flowstone.backoff.ms")
    shown = dict(re.findall(r"^ +(\S+)=(\S*) sensitive=", tools.run("configs --describe --group mail"), re.MULTILINE))
    expected = added | {"share.delivery.count.limit": "7", "flowstone.backoff.ms": None}
    expect_equal({key: shown.get(key) for key in expected}, expected, "settings of the group")
    refusal = tools.refusal("configs --alter --group mail --add-config share.delivery.count.limit=0")
    expect_in("InvalidConfigurationException", refusal)

    numbered.write(cluster, "jobs", range(3))
    tools.run("console-share-consumer --topic jobs --group mail --reject --max-messages 3")
    wait_for("the dead letters", lambda: lag(tools) == 0)
    numbered.expect_numbers(numbered.stored(cluster, "dlq.jobs"), range(3), "dead letters")


@check("tools/queues/perf-test")
def perf_test(context: Context) -> None:
    tools = Tools(context)
    cluster = tools.cluster
    cluster.create_topic("jobs", 3)
    cluster.cli("queue", "create", "mail", "--topic", "jobs")
    numbered.write(cluster, "jobs", range(5000))
    output = tools.run("share-consumer-perf-test --topic jobs --group mail --num-records 5000 --timeout 60000")
    headings, row = (line.split(", ") for line in output.splitlines() if line.count(", ") > 4)
    expect_equal(dict(zip(headings, row))["data.consumed.in.nMsg"], "5000", "consumed records")
    expect_equal(lag(tools), 0, "lag")

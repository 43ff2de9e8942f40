"""Kafka's command-line tools. Their output and their effects are compared with what the `flowstone` command shows."""

import json
import re

from harness import check, expect, expect_equal, expect_in, numbered, wait_for
from harness.tools import Tools

# Keeps the cluster from moving leaders while a check looks at them.
FIXED_LEADERS = {"cluster.preferred_leaders": "false"}


@check("tools/topics")
def topics(context):
    tools = Tools(context, 3, FIXED_LEADERS)
    create = "topics --create --topic orders --partitions 2 --replication-factor 3 --config retention.ms=3600000"
    expect_in("Created topic orders.", tools.run(create))
    expect_in("TopicExistsException", tools.refusal(create))
    tools.run("topics --alter --topic orders --partitions 3")
    tools.cluster.wait_until_healthy()
    expect_equal(tools.run("topics --list"), "orders\n", "topics")

    output = tools.run("topics --describe --topic orders")
    expect_in("PartitionCount: 3\tReplicationFactor: 3", output)
    expect_in("retention.ms=3600000", output)
    for row in tools.cluster.json("partition", "list", "orders"):
        replicas = ",".join(map(str, row["replicas"]))
        expect_in(f"Partition: {row['partition']}\tLeader: {row['leader']}\tReplicas: {replicas}\t", output)

    tools.run("topics --delete --topic orders")
    wait_for("the deletion", lambda: tools.cluster.json("topic", "list") == [])


@check("tools/configs")
def configs(context):
    tools = Tools(context)
    tools.cluster.create_topic("orders", config={"segment.ms": 600000})

    def settings(options):
        return dict(re.findall(r"^ +(\S+)=(\S*) sensitive=", tools.run(f"configs --describe {options}"), re.M))

    added = "retention.bytes=123456789,cleanup.policy=[compact,delete]"
    tools.run(f"configs --alter --topic orders --add-config {added} --delete-config segment.ms")
    expected = {"retention.bytes": "123456789", "cleanup.policy": "compact,delete"}
    expect_equal(settings("--topic orders"), expected, "settings of the topic")
    expect_in("123456789", tools.cluster.cli("topic", "describe", "orders", "-o", "json"))
    refusal = tools.refusal("configs --alter --topic orders --add-config no.such.key=1")
    expect_in("InvalidConfigurationException", refusal)

    tools.run("configs --alter --broker-defaults --add-config log.retention.ms=7200001")
    expect_in("7200001", tools.cluster.cli("topic", "describe", "orders", "-o", "json"))
    expect_equal(settings("--broker 1 --all").get("log.retention.ms"), "7200001", "retention on the broker")


@check("tools/consumer-groups")
def consumer_groups(context):
    tools = Tools(context)
    cluster = tools.cluster
    cluster.create_topic("orders")
    numbered.write(cluster, "orders", range(10))
    group = "consumer-groups --group billing"
    offsets = ("TOPIC", "PARTITION", "CURRENT-OFFSET", "LOG-END-OFFSET", "LAG", "CLIENT-ID")

    properties = "--command-property client.id=first --command-property auto.commit.interval.ms=200"
    member = tools.start(f"console-consumer --topic orders --group billing --from-beginning {properties}")
    member.wait_until("its commit", lambda: member.lines() and cluster.committed("billing") == {0: 10})
    expect_equal(tools.table("consumer-groups --list --state", "GROUP", "STATE"), ["billing Stable"], "groups")
    expect_equal(tools.table(f"{group} --describe", *offsets), ["orders 0 10 10 0 first"], "offsets")
    member.stop()

    reset = f"{group} --reset-offsets --topic orders --shift-by -3 --execute"
    expect_equal(tools.table(reset, "NEW-OFFSET"), ["7"], "offset after the reset")
    expect_equal(tools.table(f"{group} --describe", *offsets), ["orders 0 7 10 3 -"], "offsets after the reset")

    # A member that uses Flowstone's own protocol continues there, and the tool shows it too.
    member = context.start(cluster.command("consume", "orders", "-g", "billing", "-f", "%k\\n"))
    member.wait_until("three records", lambda: member.lines() == ["7", "8", "9"])
    expect_equal(tools.table(f"{group} --describe --members", "#PARTITIONS"), ["1"], "partitions of the member")
    member.stop()

    expect_in("was successful", tools.run(f"{group} --delete"))
    expect_equal(cluster.json("group", "list"), [], "groups after the deletion")


@check("tools/get-offsets")
def get_offsets(context):
    tools = Tools(context)
    tools.cluster.create_topic("orders", 2, {"retention.ms": -1})
    records = "".join(json.dumps({"value": "x", "timestamp": time}) + "\n" for time in (1000, 2000, 4000, 3000))
    tools.cluster.cli("produce", "orders", "-p", 0, "--input", "json", input=records)
    cases = {"latest": "orders:0:4\norders:1:0\n", "1500": "orders:0:1\n", "max-timestamp": "orders:0:2\n"}
    for time, expected in cases.items():
        expect_equal(tools.run(f"get-offsets --topic orders --time {time}"), expected, f"offsets at {time}")


@check("tools/delete-records")
def delete_records(context):
    tools = Tools(context)
    tools.cluster.create_topic("orders")
    numbered.write(tools.cluster, "orders", range(10))
    plan = tools.json_file({"version": 1, "partitions": [{"topic": "orders", "partition": 0, "offset": 4}]})
    expect_in("partition: orders-0\tlow_watermark: 4", tools.run(f"delete-records --offset-json-file {plan}"))
    expect_equal(tools.run("get-offsets --topic orders --time earliest"), "orders:0:4\n", "start of the log")
    numbered.expect_numbers(numbered.stored(tools.cluster, "orders"), range(4, 10), "remaining records")


@check("tools/transactions")
def transactions(context):
    tools = Tools(context)
    cluster = tools.cluster
    cluster.create_topic("orders")
    numbered.write(cluster, "orders", range(3))
    producer = context.start(cluster.command("produce", "orders", "--transactional-id", "import"))
    producer.send("unfinished\n")
    producer.wait_until("its record", lambda: len(cluster.records("orders", "--isolation", "read_uncommitted")) == 4)

    [row] = tools.table("transactions list", "ProducerId", "TransactionalId", "Coordinator", "TransactionState")
    id = row.split()[0]
    expect_equal(row, f"{id} import 1 Ongoing", "listed transaction")
    described = tools.table("transactions describe --transactional-id import", "ProducerId", "TopicPartitions")
    expect_equal(described, [f"{id} orders-0"], "described transaction")
    producers = "transactions describe-producers --topic orders --partition 0"
    expect_in(f"{id} 3", tools.table(producers, "ProducerId", "CurrentTransactionStartOffset"))

    tools.run("transactions forceTerminateTransaction --transactionalId import")
    expect_equal(producer.wait(), 1, "status of the fenced producer")
    numbered.write(cluster, "orders", [3])
    wait_for("the record after the aborted one", lambda: len(cluster.records("orders")) > 3)
    numbered.expect_numbers(numbered.stored(cluster, "orders"), range(4), "committed records")


@check("tools/log-dirs")
def log_dirs(context):
    tools = Tools(context, 3)
    tools.cluster.cli("topic", "create", "orders", "-r", 1)
    numbered.write(tools.cluster, "orders", range(100), "--compression", "none")
    brokers = json.loads(tools.run("log-dirs --describe --topic-list orders").splitlines()[-1])["brokers"]
    expect_equal(sorted(broker["broker"] for broker in brokers), [1, 2, 3], "brokers")
    owner = tools.cluster.leader("orders").id
    for broker in brokers:
        [directory] = broker["logDirs"]
        expect_equal(directory["logDir"], str(tools.cluster.broker(broker["broker"]).data), "directory")
        sizes = {replica["partition"]: replica["size"] for replica in directory["partitions"]}
        expect_equal(list(sizes), ["orders-0"] if broker["broker"] == owner else [], "replicas")
        written = len(numbered.lines(range(100)))
        expect(all(written < size < 2 * written for size in sizes.values()), f"{sizes} for {written} bytes")


@check("tools/reassign-partitions")
def reassign_partitions(context):
    tools = Tools(context, 3)
    cluster = tools.cluster
    cluster.cli("topic", "create", "orders", "-r", 1)
    numbered.write(cluster, "orders", range(100))
    source = cluster.leader("orders")
    targets = [id for id in (3, 2, 1) if id != source.id]
    plan = tools.json_file({"version": 1, "partitions": [{"topic": "orders", "partition": 0, "replicas": targets}]})
    reassign = f"reassign-partitions --reassignment-json-file {plan}"

    expect_in("Successfully started partition reassignment for orders-0", tools.run(f"{reassign} --execute"))
    wait_for("the move", lambda: cluster.partition("orders")["replicas"] == targets)
    wait_for("the tool to see the move", lambda: "orders-0 is completed" in tools.run(f"{reassign} --verify"))
    expect_in("No partition reassignments found", tools.run("reassign-partitions --list"))
    source.kill()
    numbered.expect_numbers(numbered.stored(cluster, "orders"), range(100), "records after the move")


@check("tools/leader-election")
def leader_election(context):
    tools = Tools(context, 3, FIXED_LEADERS)
    cluster = tools.cluster
    cluster.create_topic("orders")
    preferred = cluster.broker(cluster.partition("orders")["replicas"][0])
    numbered.write(cluster, "orders", range(10))
    preferred.kill()
    cluster.leader("orders")
    preferred.restart()
    cluster.wait_until_healthy()

    elect = "leader-election --election-type preferred --topic orders --partition 0"
    expect_in("Successfully completed leader election (PREFERRED) for partitions orders-0", tools.run(elect))
    wait_for("the preferred leader", lambda: cluster.leader("orders") is preferred)
    expect_in("Valid replica already elected for partitions orders-0", tools.run(elect))


@check("tools/console")
def console(context):
    tools = Tools(context)
    tools.cluster.create_topic("orders")
    text = numbered.lines(range(20)).replace(" ", "\t")
    tools.run("console-producer --topic orders --reader-property parse.key=true", input=text)
    numbered.expect_numbers(numbered.stored(tools.cluster, "orders"), range(20), "log")
    consume = "console-consumer --topic orders --from-beginning --max-messages 20 --formatter-property print.key=true"
    expect_equal(tools.run(consume), text, "consumed records")

"""Clients copy a topic in transactions that also commit the offsets of their input."""

from harness import check, expect_equal, numbered, packages, wait_for
from harness.clients import check_each_client

COMMITTED = ("--isolation", "read_committed")
UNCOMMITTED = ("--isolation", "read_uncommitted")
COPIER = {"to": "output", "group": "copiers", "id": "copier", "isolation": "read_committed"}


@check_each_client("transactions", needs="copy")
def transactions(context, driver):
    cluster = context.cluster(3)
    cluster.create_topic("input")
    cluster.create_topic("output", 3)
    numbered.write(cluster, "input", range(30))
    reader = driver.start("consume", cluster, "output", isolation="read_committed")

    def expect_copied(count):
        numbered.expect_to_receive(reader, wait_for_committed(cluster, "output", range(count)))
        wait_for(f"the committed offset {count}", lambda: cluster.committed("copiers") == {0: count})

    copier = driver.start("copy", cluster, "input", **COPIER)
    order(copier, "begin", "commit", "begin")
    expect_copied(10)
    order(copier, "abort", "begin")
    expect_copied(10)
    order(copier, "commit", "begin")
    expect_copied(20)

    # The successor aborts the open transaction, and continues from the last committed offset.
    copier.kill()
    copier = driver.start("copy", cluster, "input", **COPIER)
    order(copier, "begin", "commit")
    copier.finish()
    expect_copied(30)

    everything = numbered.stored(cluster, "output", *UNCOMMITTED)
    numbered.expect_numbers(everything, [*range(30), *range(10, 30)], "log with aborted records")
    numbered.expect_to_receive(driver.start("consume", cluster, "output", group="uncommitted"), everything)
    late_reader = driver.start("consume", cluster, "output", group="late", isolation="read_committed")
    numbered.expect_to_receive(late_reader, numbered.received(reader))


@check_each_client("transaction-failover", needs="copy")
def transaction_failover(context, driver):
    """An open transaction outlasts the deaths of its coordinator, its group's coordinator and its leaders."""
    cluster = context.cluster(3)
    cluster.create_topic("input")
    cluster.create_topic("output", 3)
    numbered.write(cluster, "input", range(20))
    copier = driver.start("copy", cluster, "input", **COPIER)
    order(copier, "begin")
    for broker in cluster.brokers:
        broker.restart()
        cluster.wait_until_healthy()
    order(copier, "commit", "begin", "commit")
    wait_for_committed(cluster, "output", range(20))
    wait_for("the committed offset", lambda: cluster.committed("copiers") == {0: 20})


@check("kcat/transactions")
def kcat_transactions(context):
    """kcat writes its whole input in one transaction, and cannot add offsets to it."""
    program = packages.tool("kcat")
    cluster = context.cluster(1)
    cluster.create_topic("output")
    kcat = [program, "-b", cluster.bootstrap, "-t", "output", "-K", " ", "-m", 60]
    produce, read = [*kcat, "-P", "-X", "transactional.id=import"], [*kcat, "-C", "-e"]

    context.run(produce, input=numbered.lines(range(10)))
    unfinished = context.start(produce)
    unfinished.send(numbered.lines(range(100, 200)))
    unfinished.wait_until("its records", lambda: len(numbered.stored(cluster, "output", *UNCOMMITTED)) > 10)
    expect_equal(context.run(read), numbered.lines(range(10)), "records before the open transaction")

    unfinished.kill()
    context.run(produce, input=numbered.lines(range(10, 20)))
    wait_for_committed(cluster, "output", range(20))
    expect_equal(context.run(read), numbered.lines(range(20)), "records around the aborted transaction")


def order(copier, *commands):
    """Sends commands to a `copy` process, and waits until they are done."""
    done = len(copier.lines()) + len(commands)
    copier.send("".join(f"{command}\n" for command in commands))
    copier.wait_until(", ".join(commands), lambda: len(copier.lines()) == done)


def wait_for_committed(cluster, topic, numbers):
    """Returns the committed records. A commit may be answered before its markers are written, so this waits."""

    def enough():
        log = numbered.stored(cluster, topic, *COMMITTED)
        return len(log) >= len(numbers) and log

    log = wait_for(f"{len(numbers)} committed records", enough)
    numbered.expect_numbers(log, numbers, "committed records")
    return log

"""A client that only has the record formats before Kafka 0.11 is refused, and the broker's log says why."""

from harness import check, clients, expect_equal, expect_in, wait_for


@check("java-0.10/refused")
def refused(context):
    program = clients.java("0.10.2.1", clients.PROGRAMS / "java/SendOne.java")
    cluster = context.cluster(1)
    cluster.create_topic("events")

    producer = context.start([*program, cluster.bootstrap, "events", "old-billing"])
    expect_equal(producer.wait(), 1, "status of the producer")

    def line_about_client():
        return next((line for line in cluster.broker(1).log().splitlines() if "old-billing" in line), None)

    line = wait_for("a log line that names the client", line_about_client)
    expect_in("Produce", line)
    expect_in("0.11", line)
    expect_equal(cluster.records("events"), [], "records")

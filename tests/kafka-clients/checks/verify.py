"""`flowstone verify` finds no anomaly in what librdkafka writes and reads while leaders are killed."""

import json
import shlex
import signal

from harness import check, clients, expect, expect_equal

KILLS = 6
PARTITIONS = 3
# Number of records that a partition must get before and after each kill.
PROGRESS = 500


@check("confluent-kafka/verify")
def verify(context):
    program = clients.python(clients.CONFLUENT_KAFKA, clients.PROGRAMS / "python/for_verify.py")
    cluster = context.cluster(3)
    cluster.create_topic("verified", PARTITIONS)
    options = ["--topic", "verified", "--for", "1h", "--producers", 2, "--rate", 2000, "-o", "json"]
    run = context.start(cluster.command("verify", *options, "--with", shlex.join(map(str, [*program, cluster.bootstrap]))))

    def wait_for_records(partition):
        def end():
            return cluster.json("topic", "describe", "verified")["partitions"][partition]["high_watermark"] or 0

        goal = run.wait_until("an end offset", lambda: max(end(), 0)) + PROGRESS
        run.wait_until("more records", lambda: end() >= goal)

    for kill in range(KILLS):
        partition = kill % PARTITIONS
        wait_for_records(partition)
        leader = cluster.leader("verified", partition)
        leader.kill()
        wait_for_records(partition)
        leader.restart()
    run.signal(signal.SIGINT)
    report = json.loads(run.finish())
    expect_equal(report["anomalies"], [], "anomalies")
    expect(report["acknowledged"] >= KILLS * PROGRESS, f"too few records: {report}")
    return f"{KILLS} kills, {report}"

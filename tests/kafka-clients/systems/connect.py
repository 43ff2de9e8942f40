"""Two Kafka Connect workers copy a file through a topic while each broker is killed in turn."""

from harness import check, expect_equal

from .support import jvm
from .support.client import Client
from .support.connect_worker import Worker


@check("systems/connect", default=False)
def file_is_copied_through_restarts(context):
    class_path = jvm.kafka("connect-runtime", "connect-file")
    cluster = context.cluster()
    client = Client(context, cluster.bootstrap)
    client.create_topic("lines")
    source, sink = context.path("source.txt"), context.path("sink.txt")
    sink.touch()
    lines = []

    def append():
        new = [f"line {len(lines) + number}" for number in range(500)]
        lines.extend(new)
        with source.open("a") as file:
            file.write("\n".join(new) + "\n")

    def wait_for_copy(worker):
        worker.wait_until(f"{lines[-1]} in the sink's file", lambda: f"{lines[-1]}\n" in sink.read_text())

    append()
    workers = [Worker(context, class_path, cluster) for _ in range(2)]
    for worker in workers:
        worker.wait_until_ready()
    worker.add_connector("source", {"connector.class": "FileStreamSource", "file": str(source), "topic": "lines"})
    worker.add_connector("sink", {"connector.class": "FileStreamSink", "file": str(sink), "topics": "lines"})
    wait_for_copy(worker)

    # This reaches the leaders of all topics, Connect's own too, and the coordinators of both groups.
    for broker in cluster.brokers:
        append()
        broker.kill()
        append()
        wait_for_copy(worker)
        broker.restart()
        cluster.wait_until_healthy()
    worker.wait_until("the source's offset", lambda: worker.offsets("source") == [{"position": source.stat().st_size}])
    worker.wait_until("the sink's offset", lambda: worker.offsets("sink") == [{"kafka_offset": len(lines)}])
    for worker in workers:
        worker.process.stop()
    # The file sink writes at least once: a rebalance may repeat lines.
    copied = sink.read_text().splitlines()
    expect_equal(list(dict.fromkeys(copied)), lines, "lines of the sink's file")

    # A new worker finds the connectors and their offsets in the cluster.
    committed = len(lines)
    append()
    worker = Worker(context, class_path, cluster)
    worker.wait_until_ready()
    wait_for_copy(worker)
    expect_equal(sink.read_text().splitlines()[len(copied) :], lines[committed:], "lines of the new worker")
    return f"{len(lines)} lines copied in order, {len(copied) - committed} repeated"

"""Flink counts words into an exactly-once sink, and is restored from checkpoints after kills."""

from harness import check, packages

from .support import jvm
from .support.client import Client
from .support.word_count import WordCount

# Flink's Kafka connector has no release for a Flink after 2.2.
MODULES = ["clients:2.2.1", "streaming-java:2.2.1", "connector-base:2.2.1", "connector-kafka:5.0.0-2.2"]


@check("systems/flink", default=False)
def restored_word_count_equals_plain_count(context):
    flink = packages.maven(*(f"org.apache.flink:flink-{module}" for module in MODULES), *jvm.LOGGING)
    class_path = jvm.program("FlinkWordCount", flink)
    cluster = context.cluster()
    words = WordCount(Client(context, cluster.bootstrap))
    directory = context.path("checkpoints")

    def checkpoints():
        return {int(file.parent.name.removeprefix("chk-")): file for file in directory.glob("*/chk-*/_metadata")}

    def start(*options):
        if complete := checkpoints():
            options += (f"-Drestore={complete[max(complete)].as_uri()}",)
        arguments = ["FlinkWordCount", cluster.bootstrap, directory.as_uri()]
        return jvm.start(context, "flink", class_path, *options, *arguments)

    # This run ends between a checkpoint and the commit of its transaction. The next run must commit it.
    program = start("-Dfreeze=true")
    words.feed_until(program, "the last checkpoint to begin", program.lines)
    program.wait_until("the last checkpoint", lambda: int(program.lines()[0]) in checkpoints())
    program.kill()

    # These runs end in a transaction that is in no checkpoint. The next run must abort it.
    for _ in range(2):
        program = start()
        words.feed_until_committed(program)
        words.feed_until_transaction_is_open(program)
        program.kill()

    return f"3 kills: {words.expect_exact(start())}"

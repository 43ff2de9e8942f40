"""Kafka Streams counts words exactly once while it is killed every few seconds."""

from harness import check

from .support import jvm
from .support.client import Client
from .support.word_count import WordCount

KILLS = 5


@check("systems/streams", default=False)
def killed_word_count_equals_plain_count(context):
    class_path = jvm.program("StreamsWordCount", jvm.kafka("kafka-streams"))
    cluster = context.cluster()
    words = WordCount(Client(context, cluster.bootstrap))
    state = context.path("state")

    def start():
        return jvm.start(context, "streams", class_path, "StreamsWordCount", cluster.bootstrap, state)

    for _ in range(KILLS):
        program = start()
        words.feed_until_committed(program)
        words.feed_until_transaction_is_open(program)
        program.kill()

    program = start()
    words.feed_until_committed(program)
    leader = cluster.leader("counts")
    words.feed_until_transaction_is_open(program)
    leader.restart()
    return f"{KILLS} kills of the program and one of a broker: {words.expect_exact(program)}"

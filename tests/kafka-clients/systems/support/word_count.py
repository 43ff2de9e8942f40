"""Feeds a program that counts words exactly once, and judges its output.

The program reads the topic `lines`. For each word it writes the count so far to `counts`. So the committed counts of
a word must be 1, 2, 3 and so on: a lost or repeated record shows, and so does wrongly restored state.
"""

import collections
import random

from harness import expect, expect_equal

from .jvm import START_TIMEOUT

WORDS = [f"word{number}" for number in range(30)]
PARTITIONS = 2


class WordCount:
    def __init__(self, client):
        self._client = client
        self._random = random.Random(0)
        self._expected = collections.Counter()
        client.create_topic("lines", PARTITIONS)
        client.create_topic("counts", PARTITIONS)
        self._committed = client.reader("counts")
        self._written = client.reader("counts", "read_uncommitted")

    def feed_until(self, program, what, condition):
        """Writes lines until the condition holds."""

        def holds():
            self._write(self._random.choices(WORDS, k=10))
            return condition()

        program.wait_until(what, holds, START_TIMEOUT)

    def feed_until_committed(self, program):
        """Writes lines until this run of the program has committed a transaction."""
        word = self._write_new_word()
        self.feed_until(program, "a commit", lambda: word in _counts(self._committed))

    def feed_until_transaction_is_open(self, program):
        """Writes lines until the newest output is not committed."""

        def is_open():
            newest = [(record.partition(), record.offset()) for record in self._written.records()[-1:]]
            return set(newest) - {(record.partition(), record.offset()) for record in self._committed.records()}

        self.feed_until(program, "an open transaction", is_open)

    def expect_exact(self, program):
        """Waits until the program has counted all input, compares, and returns a line for the report."""
        # Each output partition must end with a committed record, for the comparison of the readers below.
        self._write(WORDS)

        def is_complete():
            counts = _counts(self._committed)
            return all(max(counts[word], default=0) >= count for word, count in self._expected.items())

        program.wait_until("the counts of all words", is_complete, START_TIMEOUT)
        program.wait_until("the commit of all output", lambda: _ends(self._committed) == _ends(self._written))
        for word, counts in _counts(self._committed).items():
            expect_equal(counts, list(range(1, self._expected[word] + 1)), f"counts of {word}")
        total = sum(self._expected.values())
        aborted = len(self._written.records()) - total
        expect(aborted > 0, "no kill interrupted a transaction")
        return f"{total} words counted once, {aborted} aborted records skipped"

    def _write_new_word(self):
        word = f"new{len(self._expected)}"
        self._write([word])
        return word

    def _write(self, words):
        self._client.write("lines", [{"partition": number, "value": " ".join(words)} for number in range(PARTITIONS)])
        self._expected.update(words * PARTITIONS)


def _counts(reader):
    counts = collections.defaultdict(list)
    for record in reader.records():
        counts[record.key().decode()].append(int(record.value()))
    return counts


def _ends(reader):
    return {record.partition(): record.offset() for record in reader.records()}

"""Numbered records: writes them, and compares what clients print with what the log has.

The log is read with the `flowstone` command, which does not use Kafka's protocol.
"""

import collections

from .outcome import expect, expect_equal

Record = collections.namedtuple("Record", "partition offset number")


def value(number):
    """Returns a value that compresses well. Clients send a batch uncompressed if compression does not shrink it."""
    return f"value-{number}." * 20


def lines(numbers):
    return "".join(f"{number} {value(number)}\n" for number in numbers)


def write(cluster, topic, numbers, *options):
    cluster.cli("produce", topic, "-k", " ", *options, input=lines(numbers))


def stored(cluster, topic, *options):
    """Returns the records in the log, sorted by partition and offset."""
    rows = cluster.records(topic, *options)
    return sorted(_checked(row["partition"], row["offset"], row["key"], row["value"]) for row in rows)


def received(*consumers):
    """Returns the records that consumers have printed so far."""
    return [_checked(*line.split()[1:]) for consumer in consumers for line in consumer.lines()]


def acknowledged(producer, log):
    """Returns the records that the producer has reported as stored.

    If a request fails and the next one succeeds, librdkafka concludes that the first was stored, and reports its
    records without an offset. Those get theirs from `log`, or -1 if it lacks them.
    """
    offsets = {(record.partition, record.number): record.offset for record in log}
    records = []
    for line in producer.lines():
        _, partition, offset, number = line.split()
        known = offsets.get((int(partition), int(number)), -1) if offset == "None" else int(offset)
        records.append(Record(int(partition), known, int(number)))
    return records


def without_repeats(records):
    """Returns the first record of each number."""
    firsts = {}
    for record in records:
        firsts.setdefault(record.number, record)
    return list(firsts.values())


def expect_same(actual, expected, what):
    """Expects the same items equally often, in any order."""
    actual, expected = collections.Counter(actual), collections.Counter(expected)
    missing, extra = sorted((expected - actual).elements()), sorted((actual - expected).elements())
    expect(actual == expected, f"{what}: {len(missing)} missing {missing[:10]}, {len(extra)} too many {extra[:10]}")


def expect_numbers(records, numbers, what):
    expect_same((record.number for record in records), numbers, what)


def expect_to_receive(consumer, records):
    """Waits until the consumer has printed the records, and expects that it printed nothing else."""
    consumer.wait_until(f"{len(records)} records", lambda: len(consumer.lines()) >= len(records))
    expect_same(received(consumer), records, f"records of {consumer.name}")


def _checked(partition, offset, key, text):
    expect_equal(text, value(key), f"value at offset {offset} of partition {partition}")
    return Record(int(partition), int(offset), int(key))

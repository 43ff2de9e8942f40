"""Reads a cluster's records, its groups' offsets and its queues' progress."""

import contextlib
import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, TopicPartition
from harness import expect, wait_for
from harness.outcome import TIMEOUT

from . import log
from .ledger import Ledger, Place, Record
from .site import Site

# The HTTP API adds these headers to recognize a repeated request.
REQUEST_HEADERS = ("flowstone-request", "flowstone-append-id")


def entry(message: Message) -> tuple[Place, Record]:
    headers = tuple(header for header in message.headers() or () if header[0] not in REQUEST_HEADERS)
    place = Place(message.topic(), message.partition(), message.offset())
    return place, Record((message.key() or b"").decode(), message.value(), headers)


def records(ledger: Ledger, site: Site, topics: Iterable[str]) -> dict[Place, Record]:
    """Reads the committed records of some topics with a Kafka consumer."""
    left = {(topic, index) for topic in topics for index in range(ledger.topics[topic].partitions)}
    settings = {"group.id": "auditor", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
    settings |= {"fetch.wait.max.ms": 100, "auto.offset.reset": "earliest"}
    found: dict[Place, Record] = {}
    deadline, error = time.monotonic() + TIMEOUT, None
    with contextlib.closing(Consumer(site.kafka("ops") | settings)) as consumer:
        consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING) for partition in left])
        while left:
            expect(time.monotonic() < deadline, f"waited {TIMEOUT} s for the ends of {left}; last error: {error}")
            if (message := consumer.poll(1)) is None:
                continue
            if not message.error():
                place, record = entry(message)
                expect(place not in found, f"{place} was read twice")
                found[place] = record
            elif message.error().code() == KafkaError._PARTITION_EOF:
                left.discard((message.topic(), message.partition()))
            else:
                error = message.error()
    return found


def offsets(site: Site, group: str) -> dict[tuple[str, int], int]:
    rows = site.api.call("GET", f"groups/{group}", also=[404]).body.get("offsets", [])
    return {(row["topic"], row["partition"]): row["offset"] for row in rows if row["offset"] is not None}


@dataclass
class Progress:
    # The first offset of each partition that the queue has not read.
    unread: dict[tuple[str, int], int]
    open: dict[Place, dict[str, Any]]

    def is_finished(self, job: Place) -> bool:
        return job.offset < self.unread.get(job[:2], 0) and job not in self.open


def progress(site: Site, queue: str) -> Progress:
    """Waits until every partition answers, and no dead letter is being written."""

    def read() -> Progress | None:
        found = Progress({}, {})
        for row in site.api.get(f"queues/{queue}?open=1000")["partitions"]:
            if not row["progress"] or row["progress"]["open"]["dying"]:
                log.info("not yet: %s at %s: %s", queue, site.name, row)
                return None
            partition = row["topic"], row["partition"]
            found.unread[partition] = row["progress"]["next"]
            found.open |= {Place(*partition, job["offset"]): job for job in row["progress"]["open_jobs"]}
        return found

    return wait_for(f"the progress of the queue {queue}", read)

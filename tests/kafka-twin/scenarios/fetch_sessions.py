"""Fetch sessions (KIP-227)."""

from collections.abc import Sequence
from typing import Any

from twin import Batch, Known, Topic, Twin, scenario

from .records import fetch, produce

DELETED_ID = Known("fetch sessions", "Fetch.*.error_code", "UNKNOWN_TOPIC_OR_PARTITION", "UNKNOWN_TOPIC_ID")


class Session:
    """A session on one topic. Its first request opens it."""

    def __init__(self, twin: Twin, topic: Topic, version: int) -> None:
        self._twin, self._version = twin, version
        self._topic = {"topic": topic.name, "topic_id": topic.id}
        self.id: Any = 0
        self.epoch = 0

    def fetch(self, offsets: dict[int, int] | None = None, forget: Sequence[int] = (), **more: Any) -> None:
        """Sends the session's next request, with the `offsets` of some partitions."""
        moved = [
            {"partition": partition, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
            for partition, offset in (offsets or {}).items()
        ]
        response = self._twin.send(
            "Fetch",
            self._version,
            session_id=self.id,
            session_epoch=self.epoch,
            topics=[{**self._topic, "partitions": moved}] if moved else [],
            forgotten_topics_data=[{**self._topic, "partitions": list(forget)}] if forget else [],
            retry=(),
            **more,
        )
        self.id, self.epoch = response.session_id, self.epoch + 1


@scenario(mapped=["session_id"])
def only_news_are_sent(twin: Twin) -> None:
    for version in twin.versions("Fetch", 7):
        topic = twin.topic(3)
        session = Session(twin, topic, version)
        session.fetch({0: 0, 1: 0})
        session.fetch()
        produce(twin, topic, Batch())
        for offsets in (None, None, {0: 1}, {2: 0}, {1: 7}, None, {1: 0}, {9: 0}):
            session.fetch(offsets)
        session.fetch(forget=[1, 8, 9])
        produce(twin, topic, Batch(), index=1)
        trim = {"name": topic.name, "partitions": [{"partition_index": 0, "offset": 1}]}
        twin.send("DeleteRecords", topics=[trim], timeout_ms=30_000)
        session.fetch(min_bytes=1, max_wait_ms=20)
        session.fetch(forget=[0, 2])


@scenario(mapped=["session_id"])
def partitions_take_turns(twin: Twin) -> None:
    topic = twin.topic(3)
    for index in (0, 1, 2) * 2:
        produce(twin, topic, Batch(), index=index)
    for version in twin.versions("Fetch", 7):
        session = Session(twin, topic, version)
        for offsets in ({2: 0, 0: 0, 1: 0}, {2: 1}, {2: 2}, {0: 1}, {1: 1}, {0: 2}, {1: 2}):
            session.fetch(offsets, max_bytes=1)


@scenario(mapped=["session_id"])
def ids_and_epochs(twin: Twin) -> None:
    topic = twin.topic()
    produce(twin, topic, Batch())
    for version in twin.versions("Fetch", 7):
        for session_id, epoch in ((5, 1), (0, 1), (5, -1), (5, -2), (5, 0)):
            fetch(twin, topic, version, session_id=session_id, session_epoch=epoch)
        twin.send("Fetch", version, topics=[], session_epoch=0)
        for closing in (0, -1):
            opened = fetch(twin, topic, version, session_epoch=0).session_id
            fetch(twin, topic, 12 if version > 12 else 13, session_id=opened, session_epoch=1)
            for epoch in (2, -2, 1, 1, 2, closing, 3):
                fetch(twin, topic, version, session_id=opened, session_epoch=epoch)


@scenario(known=[DELETED_ID], mapped=["session_id"])
def deleted_topic(twin: Twin) -> None:
    for version in (12, 13):
        topic = twin.topic()
        session = Session(twin, topic, version)
        session.fetch({0: 0})
        session.fetch()
        twin.send("DeleteTopics", 5, topic_names=[topic.name], timeout_ms=30_000)
        session.fetch({0: 0})
        session.fetch()

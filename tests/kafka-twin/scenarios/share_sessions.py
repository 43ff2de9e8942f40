"""Share sessions: their epochs, their partitions, and what becomes of their records when they end."""

from typing import Any

from twin import Known, Twin, scenario

from .group_requests import missing_topic
from .share_requests import ACCEPT, Worker, delivers, new_group, only_deliveries, write

SESSIONS = "share sessions"
LOCKS_LOST = delivers(SESSIONS, "3x2")
NOT_IN_GROUP = Known(SESSIONS, "ShareFetch.*.error_code", "UNKNOWN_SERVER_ERROR", "UNKNOWN_TOPIC_OR_PARTITION")
# Kafka fails the whole request. Flowstone reports the partition.
UNKNOWN_ID = Known(SESSIONS, "Share*.error_code", "UNKNOWN_SERVER_ERROR", "NONE")
BLANK_NAME = Known(SESSIONS, "Share*.error_code", "NONE", "INVALID_REQUEST")
NEGATIVE_LIMIT = Known("malformed requests", "ShareFetch.responses", flowstone="(missing)")
UNKNOWN_MODE = Known("malformed requests", "ShareFetch.error_code", "UNKNOWN_SERVER_ERROR", "INVALID_REQUEST")


@scenario()
def epochs(twin: Twin) -> None:
    for version in twin.versions("ShareFetch"):
        topic = twin.topic()
        worker = Worker(twin, new_group(twin, topic).group, topic, version=version)
        for epoch in (1, -1, -2):
            twin.case(f"epoch {epoch} without a session")
            worker.fetch_nothing(share_session_epoch=epoch)
            worker.acknowledge(share_session_epoch=epoch)
        twin.case("")
        worker.acknowledge()
        worker.fetch_nothing([(0, 0, ACCEPT)])
        write(twin, topic, 3)
        worker.fetch()
        for epoch in (2, -2, 2**31 - 1):
            twin.case(f"epoch {epoch} instead of 1")
            worker.fetch_nothing([(0, 0, ACCEPT)], share_session_epoch=epoch)
            worker.acknowledge([(0, 0, ACCEPT)], share_session_epoch=epoch)
        twin.case("")
        worker.acknowledge([(0, 0, ACCEPT)], share_session_epoch=0)
        worker.acknowledge([(0, 0, ACCEPT)])
        worker.acknowledge([(1, 1, ACCEPT)], share_session_epoch=1)
        worker.acknowledge()
        worker.fetch_nothing([(1, 1, ACCEPT)])
        worker.fetch_nothing()
        worker.close()
        worker.close()
        worker.fetch_nothing(share_session_epoch=5)


@scenario()
def ends(twin: Twin) -> None:
    for end in ("ShareAcknowledge", "ShareFetch", "connection"):
        twin.case(end)
        topic = twin.topic()
        group = new_group(twin, topic).group
        first, second = Worker(twin, group, topic), Worker(twin, group, topic, "b")
        write(twin, topic, 4)
        first.fetch()
        second.fetch_nothing()
        if end == "ShareAcknowledge":
            first.close([(0, 0, ACCEPT)])
        elif end == "ShareFetch":
            first.fetch_nothing([(0, 0, ACCEPT)], share_session_epoch=-1)
        else:
            first.acknowledge([(0, 0, ACCEPT)])
            first.disconnect()
        second.poll()
        first.acknowledge([(1, 1, ACCEPT)], share_session_epoch=2)


@scenario(slow=True)
def opened_again(twin: Twin) -> None:
    topic = twin.topic()
    member = new_group(twin, topic)
    worker = Worker(twin, member.group, topic)
    write(twin, topic, 4)
    worker.fetch()
    twin.case("on the same connection")
    worker.fetch_nothing(share_session_epoch=0)
    worker.acknowledge([(0, 0, ACCEPT)])
    twin.case("used from another connection")
    moved = Worker(twin, member.group, topic)
    moved.acknowledge([(1, 1, ACCEPT)], share_session_epoch=worker.epoch)
    twin.case("after the member has left")
    member.leave()
    worker.acknowledge([(2, 2, ACCEPT)], share_session_epoch=moved.epoch)
    twin.case("on another connection")
    moved.fetch(share_session_epoch=0, max_wait_ms=2000, view=only_deliveries, known=[LOCKS_LOST])
    moved.acknowledge([(3, 3, ACCEPT)])


@scenario()
def partitions(twin: Twin) -> None:
    topic = twin.topic(3)
    worker = Worker(twin, new_group(twin, topic, partitions=3).group, topic, partitions=(0, 1))
    worker.fetch_nothing()
    write(twin, topic, 2, partition=2)
    worker.fetch_nothing()
    twin.case("added")
    worker.fetch({2: ()})
    write(twin, topic, 2, partition=1)
    worker.fetch({2: [(0, 0, ACCEPT)]})
    twin.case("forgotten")
    worker.fetch_nothing(forgotten_topics_data=[{"topic_id": topic.id, "partitions": [1, 7]}])
    write(twin, topic, 1, partition=1)
    worker.fetch_nothing()
    worker.acknowledge({1: [(0, 0, ACCEPT)], 2: [(0, 0, ACCEPT)]})
    worker.fetch_nothing()
    twin.case("added by an acknowledgement")
    worker.fetch({1: [(1, 1, ACCEPT)]})


@scenario(known=[NOT_IN_GROUP])
def unknown_partitions(twin: Twin) -> None:
    topic, unread = twin.topic(), twin.topic()
    group = new_group(twin, topic).group
    write(twin, unread, 1)
    cases = {
        "partition": (group, topic, 1),
        "negative partition": (group, topic, -1),
        "topic without a subscription": (group, unread, 0),
        "group": (twin.name("missing"), unread, 0),
    }
    for name, (of_group, of_topic, index) in cases.items():
        twin.case(name)
        worker = Worker(twin, of_group, of_topic, partitions=[index])
        worker.fetch_nothing()
        worker.acknowledge({index: [(0, 0, ACCEPT)]})
        worker.fetch_nothing({index: [(0, 0, ACCEPT)]})
        worker.close()
    twin.case("topic")
    Worker(twin, group, missing_topic(twin)).fetch_nothing(known=[UNKNOWN_ID])


@scenario()
def deleted_topic(twin: Twin) -> None:
    topic = twin.topic()
    worker = Worker(twin, new_group(twin, topic).group, topic)
    write(twin, topic, 2)
    worker.fetch()
    twin.send("DeleteTopics", 5, topic_names=[topic.name], timeout_ms=30_000)
    worker.acknowledge([(0, 0, ACCEPT)], known=[UNKNOWN_ID])
    worker.close()


@scenario(slow=True)
def odd_fields(twin: Twin) -> None:
    topic = twin.topic()
    group = new_group(twin, topic).group
    mistakes: list[dict[str, Any]] = [{name: it} for name in ("group_id", "member_id") for it in (None, "", " ")]
    mistakes += [{"member_id": "m" * 37}, {"topics": []}]
    for mistake in mistakes:
        twin.case(str(mistake))
        worker = Worker(twin, group, topic)
        worker.fetch_nothing(known=[BLANK_NAME, NOT_IN_GROUP], **mistake)
        worker.close(known=[BLANK_NAME], **mistake)
    write(twin, topic, 2, 2)
    limits: list[dict[str, Any]] = [{name: it} for name in ("max_records", "batch_size", "max_bytes") for it in (0, -1)]
    limits += [{"share_acquire_mode": 2}, {"min_bytes": -1}, {"min_bytes": 1 << 20}]
    for limit in limits:
        twin.case(str(limit))
        worker = Worker(twin, new_group(twin, topic).group, topic)
        known = [NEGATIVE_LIMIT] if -1 in (limit.get("max_records"), limit.get("max_bytes")) else [UNKNOWN_MODE]
        worker.fetch(**{"max_wait_ms": 2000, "max_records": 2, **limit}, known=known)

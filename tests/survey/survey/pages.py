"""The requests with which the console's pages open, in a cluster with many topics."""

import struct
import time
from typing import Any

from .broker import Broker
from .kafka import Kafka
from .measuring import expect, line, row

type Request = tuple[str, dict[str, Any]]
# What the pages in web/console/src/pages ask for when they open. The row `search` has the page of records.
PAGES: dict[str, list[Request]] = {
    "frame": [("/session", {}), ("/cluster", {}), ("/brokers", {})],
    "search box": [("/topics", {"match": "0001", "limit": 20}), ("/groups", {"match": "0001", "limit": 20})],
    "overview": [
        ("/cluster/health", {}),
        ("/history", {"span": "hour"}),
        ("/groups", {"sort": "-lag_seconds", "limit": 25}),
        ("/topics", {"sort": "-bytes_in", "limit": 6}),
        ("/transactions", {"hanging": "60s", "sort": "started_at", "limit": 3}),
        ("/queues", {"sort": "-stalled_partitions"}),
    ],
    "topics": [("/topics", {"sort": "name", "limit": 50})],
    "a topic": [
        ("/topics/topic-00001", {}),
        ("/groups", {"topic": "topic-00001", "sort": "-lag"}),
        ("/queues", {"topic": "topic-00001"}),
        ("/history", {"topic": "topic-00001", "span": "hour"}),
    ],
    "a topic's clients": [("/topics/topic-00001/clients", {"days": 7, "partial": "true"})],
    "schemas": [("/subjects", {"sort": "subject", "limit": 50})],
    "groups": [
        ("/groups", {"sort": "-lag_seconds", "limit": 50}),
        ("/history", {"group": [f"group-topic-{it:05}" for it in range(50)]}),
    ],
    "a group": [("/groups/group-topic-00001", {}), ("/history", {"group": "group-topic-00001"})],
    "queues": [("/queues", {"sort": "name", "limit": 50})],
    "transactions": [("/transactions", {"sort": "started_at", "limit": 50})],
    "erasures": [("/erasures", {})],
    "deleted": [(f"/deleted/{it}", {"sort": "-deleted_at_ms", "limit": 50}) for it in ("topics", "queues")],
    "brokers": [("/brokers", {}), ("/history", {"brokers": "true", "span": "hour"}), ("/cluster/health", {})],
    "a broker": [("/cluster/replicas", {"broker": 1, "sort": "-problems", "limit": 40})],
    "replicas": [("/cluster/replicas", {"sort": "-problems", "limit": 500}), ("/cluster/health", {}), ("/moves", {})],
    "autopilot": [("/autopilot", {})],
    "backups": [("/archive", {})],
    "mirrors": [("/mirrors", {"sort": "name", "limit": 50})],
    "settings": [("/cluster/config", {})],
    "spaces": [("/spaces", {"sort": "name", "limit": 50})],
    "users": [("/users", {"sort": "user", "limit": 50})],
    "permissions": [("/acls", {"sort": "principal", "limit": 50}), ("/denials", {"lacking": "true", "limit": 1})],
}


@row(1000)
def console_pages(count: int) -> None:
    b, names = Broker(f"limits.topics={2 * count}"), [f"topic-{it:05}" for it in range(count)]
    kafka = Kafka(b)
    for first in range(0, count, 1000):
        kafka.create(names[first : first + 1000], 1)
    kafka.populate(names[: max(2, count // 10)], 1)
    expect(b.http("/topics", limit=1)["total"], count, "topics")
    floor = line("Kafka's Metadata", lambda: kafka.call(3, 4, struct.pack(">i?", -1, False)), b, times=3)
    line("1 s at rest", lambda: time.sleep(1), b, times=3)
    for page, requests in PAGES.items():
        line(f"page: {page}", lambda: [b.http(path, **query) for path, query in requests], b, floor=floor, times=3)

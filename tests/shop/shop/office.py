"""Administers the primary, and books each change."""

import json
from typing import Any

from harness import expect, wait_for

from .api import Api
from .business import Shop
from .ledger import Acl, Queue, Subject, Topic
from .site import Site

ATTEMPTS = 3
INDEXED = {"flowstone.key.index": "true", "retention.ms": "-1"}


def allow(shop: Shop, resource: str, name: str, *operations: str) -> None:
    """Gives the shop's programs a right."""
    add_acls(shop, [Acl("Role:staff", "allow", operation, resource, name) for operation in operations])


def add_acls(shop: Shop, acls: list[Acl]) -> None:
    shop.primary.api.post("acls", {"acls": [acl._asdict() for acl in acls]})
    shop.ledger.acls.update(acls)


def create_topic(shop: Shop, name: str, partitions: int = 1, settings: dict[str, str] | None = None) -> None:
    topic = shop.ledger.topics[name] = Topic(partitions, dict(settings or {}))
    shop.primary.api.post("topics", {"name": name, "partitions": partitions, "configs": topic.settings})
    allow(shop, "topic", name, "read", "write")


def create_queue(shop: Shop, name: str, *topics: str) -> None:
    settings = {"share.delivery.count.limit": str(ATTEMPTS), "flowstone.backoff.ms": "100"}
    queue = Queue(set(topics), settings | {"errors.deadletterqueue.topic.name": f"{name}.dead"})
    if queue.dead_letters not in shop.ledger.topics:
        create_topic(shop, queue.dead_letters)
    shop.primary.api.post("queues", {"name": name, "topics": topics, "configs": queue.settings})
    shop.ledger.queues[name] = queue
    allow(shop, "group", name, "read")


def register(shop: Shop, subject: str, schema: dict[str, Any] | str) -> None:
    body = {"schema": json.dumps(schema)}
    id = shop.primary.api.post(f"/subjects/{subject}/versions", body)["id"]
    known = dict(version for it in shop.ledger.subjects.values() for version in it.versions.values())
    expect(known.get(id, schema) == schema, f"a new schema of {subject} got the id {id} of another one")
    version = shop.primary.api.post(f"/subjects/{subject}", body)["version"]
    shop.ledger.subjects.setdefault(subject, Subject()).versions[version] = id, schema


def back_up(api: Api) -> dict[str, Any]:
    """Takes backups until one is complete, and returns it."""
    return wait_for("a complete backup", lambda: not (backup := api.post("backups"))["partial"] and backup)


def release_holds(original: Site, restored: Site) -> None:
    """Releases the backups that a restored cluster has held."""
    for hold in original.api.get("backups")["holds"]:
        if hold["holder_id"] == restored.id:
            original.cli("backup", "release", hold["name"], "--force", "--yes")

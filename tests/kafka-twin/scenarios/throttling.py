"""Which quota applies to a client, and which clients share it."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from harness.outcome import expect

from twin import Batch, Known, Record, Topic, Twin, scenario
from twin.values import FLOWSTONE, KAFKA, SIDES

from .access_rules import ALL, TOPIC, Entity, acl, set_quotas
from .connections import NO_LIFETIME, NO_VERSION_5, create_user, log_in

MECHANISM = "SCRAM-SHA-256"
RATE, TIGHT, LOOSE = "producer_byte_rate", 1e3, 1e9
# Bytes of a record that exceeds the tight quota for many seconds, and of one that fits.
LARGE, SMALL = 100_000, 1

NOT_A_USER = Known("quotas", "paused", kafka=True, flowstone=False)


def by_precedence(user: str, app: str) -> list[Entity]:
    users: list[Entity] = [[("user", user)], [("user", None)], []]
    ids: list[Entity] = [[("client-id", app)], [("client-id", None)], []]
    return [first + second for first in users for second in ids if first or second]


@contextlib.contextmanager
def limited(twin: Twin, entities: list[Entity], rate: float) -> Iterator[None]:
    try:
        for entity in entities:
            set_quotas(twin, entity, [(RATE, rate)])
        yield
    finally:
        for entity in entities:
            set_quotas(twin, entity, [(RATE, None)])


def is_paused(twin: Twin, topic: Topic, user: str | None, app: str, size: int, **more: Any) -> bool:
    """Writes a record on a new connection, and compares whether the servers ask for a pause. Returns Kafka's answer."""
    client = twin.connect(sasl=user is not None)
    if user:
        log_in(client, MECHANISM, f"n,,n={user},r=nonce")
    data = {"name": topic.name, "partition_data": [{"index": 0, "records": Batch([Record(bytes(size))])}]}
    paused = {}
    for side in SIDES:
        client.connections[side].client_id = app.encode()
        response = client.connections[side].call("Produce", 9, acks=-1, timeout_ms=30_000, topic_data=[data])
        expect(response.responses[0].partition_responses[0].error_code == "NONE", f"{side} answered {response}")
        paused[side] = bool(response.throttle_time_ms)
    twin.compare("paused", paused[KAFKA], paused[FLOWSTONE], **more)
    return paused[KAFKA]


@scenario(known=[NO_VERSION_5, NO_LIFETIME], loose=["auth_bytes"], slow=True)
def precedence_and_sharing(twin: Twin) -> None:
    topic = twin.topic()
    for rank in range(8):
        ada, bob = (create_user(twin, [MECHANISM], f"{name}-{rank}") for name in ("ada", "bob"))
        twin.send("CreateAcls", creations=[acl(f"User:{it}", TOPIC, topic.name, operation=ALL) for it in (ada, bob)])
        app = twin.name(f"app-{rank}")
        first, *later = by_precedence(ada, app)[rank:]
        twin.case(str(first))
        with limited(twin, [first], TIGHT), limited(twin, later, LOOSE):
            expect(is_paused(twin, topic, ada, app, LARGE), "the first quota does not apply in Kafka")
            is_paused(twin, topic, ada, f"{app}-other", SMALL)
            is_paused(twin, topic, bob, app, SMALL)
            is_paused(twin, topic, ada, "", LARGE)
        with limited(twin, [first], LOOSE), limited(twin, later, TIGHT):
            expect(not is_paused(twin, topic, ada, app, LARGE), "a later quota applies in Kafka")


@scenario()
def without_logins(twin: Twin) -> None:
    topic, app = twin.topic(), twin.name("app")
    for entity in by_precedence("ANONYMOUS", app):
        twin.case(str(entity))
        with limited(twin, [entity], TIGHT):
            known = [NOT_A_USER] if ("user", None) in entity else []
            expect(is_paused(twin, topic, None, app, LARGE, known=known), "the quota does not apply in Kafka")

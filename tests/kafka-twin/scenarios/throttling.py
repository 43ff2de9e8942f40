"""Which quota applies to a client, which clients share it, and how a client over it is held back."""

import contextlib
import time
from collections.abc import Iterator
from typing import Any

from harness.outcome import expect

from twin import Batch, Known, Record, Twin, scenario
from twin.client import Client
from twin.values import FLOWSTONE, KAFKA, SIDES, fields_named

from .access_rules import Entity, set_quotas
from .connections import NO_LIFETIME, NO_VERSION_5, create_user, log_in
from .topics import counted

MECHANISM = "SCRAM-SHA-256"
RATE, TIGHT, LOOSE = "producer_byte_rate", 1e3, 1e9
# Bytes of a request that exceeds the tight quota for many seconds, and of one that fits.
LARGE, SMALL = 30_000, 1

NOT_A_USER = Known("quotas", "paused", kafka=True, flowstone=False)
WAITS_FIRST = Known("quotas", "waited", kafka=False, flowstone=True)


def by_precedence(user: str, app: str) -> list[Entity]:
    users: list[Entity] = [[("user", user)], [("user", None)], []]
    ids: list[Entity] = [[("client-id", app)], [("client-id", None)], []]
    return [first + second for first in users for second in ids if first or second]


@contextlib.contextmanager
def limited(twin: Twin, entities: list[Entity], rate: float, key: str = RATE) -> Iterator[None]:
    try:
        for entity in entities:
            set_quotas(twin, entity, [(key, rate)])
        yield
    finally:
        for entity in entities:
            set_quotas(twin, entity, [(key, None)])


def is_paused(twin: Twin, user: str | None, app: str, size: int, **more: Any) -> bool:
    """Sends `size` bytes on a new connection, and compares whether the servers ask for a pause. Returns Kafka's answer.

    The request has no records, because Flowstone would let those wait for the debt of earlier connections.
    """
    client = twin.connect(sasl=user is not None)
    if user:
        log_in(client, MECHANISM, f"n,,n={user},r=nonce")
    fields = {"transactional_id": "x" * size, "acks": -1, "timeout_ms": 30_000, "topic_data": []}
    paused = {side: bool(call(client, side, app, "Produce", 9, **fields).throttle_time_ms) for side in SIDES}
    twin.compare("paused", paused[KAFKA], paused[FLOWSTONE], **more)
    return paused[KAFKA]


def call(client: Client, side: str, app: str, api: str, version: int, **fields: Any) -> Any:
    """Sends a request with the client id `app` to one server."""
    client.connections[side].client_id = app.encode()
    return client.connections[side].call(api, version, **fields)


@scenario(known=[NO_VERSION_5, NO_LIFETIME], loose=["auth_bytes"], slow=True)
def precedence_and_sharing(twin: Twin) -> None:
    for rank in range(8):
        ada, bob = (create_user(twin, [MECHANISM], f"{name}-{rank}") for name in ("ada", "bob"))
        app = twin.name(f"app-{rank}")
        first, *later = by_precedence(ada, app)[rank:]
        twin.case(str(first))
        with limited(twin, [first], TIGHT), limited(twin, later, LOOSE):
            expect(is_paused(twin, ada, app, LARGE), "the first quota does not apply in Kafka")
            is_paused(twin, ada, f"{app}-other", SMALL)
            is_paused(twin, bob, app, SMALL)
            is_paused(twin, ada, "", LARGE)
        with limited(twin, [first], LOOSE), limited(twin, later, TIGHT):
            expect(not is_paused(twin, ada, app, LARGE), "a later quota applies in Kafka")


@scenario()
def without_logins(twin: Twin) -> None:
    app = twin.name("app")
    for entity in by_precedence("ANONYMOUS", app):
        twin.case(str(entity))
        with limited(twin, [entity], TIGHT):
            known = [NOT_A_USER] if ("user", None) in entity else []
            expect(is_paused(twin, None, app, LARGE, known=known), "the quota does not apply in Kafka")


@scenario(slow=True)
def new_connection_in_debt(twin: Twin) -> None:
    topic, app = twin.topic(), twin.name("app")
    waited = {}
    with limited(twin, [[("client-id", app)]], TIGHT):
        for side in SIDES:
            for size in (15_000, SMALL):
                data = {"name": topic.name, "partition_data": [{"index": 0, "records": Batch([Record(bytes(size))])}]}
                began = time.monotonic()
                response = call(twin.connect(), side, app, "Produce", 9, acks=-1, timeout_ms=30_000, topic_data=[data])
                expect(response.responses[0].partition_responses[0].error_code == "NONE", f"{side}: {response}")
                waited[side] = time.monotonic() - began > 7
    twin.compare("waited", waited[KAFKA], waited[FLOWSTONE], known=[WAITS_FIRST])


@scenario()
def mutations_by_version(twin: Twin) -> None:
    app, large, small = twin.name("app"), twin.name("large"), twin.name("small")

    def change(api: str, version: int, **fields: Any) -> list[str]:
        """Compares the error codes, and whether the servers ask for a pause. Returns Kafka's codes."""
        twin.case(f"{api} {version}")
        client, seen = twin.connect(), {}
        for side in SIDES:
            response = call(client, side, app, api, version, timeout_ms=30_000, **fields)
            seen[side] = list(fields_named(response, "error_code")), bool(response.throttle_time_ms)
        twin.compare("codes", seen[KAFKA][0], seen[FLOWSTONE][0])
        twin.compare("paused", seen[KAFKA][1], seen[FLOWSTONE][1])
        twin.settle()
        return seen[KAFKA][0]

    with limited(twin, [[("client-id", app)]], 1.0, "controller_mutation_rate"):
        # The bucket holds 11 partitions, so this leaves a debt of about a minute.
        change("CreateTopics", 7, topics=[counted(large, 70)])
        refused = change("CreateTopics", 6, topics=[counted(small)])
        expect("THROTTLING_QUOTA_EXCEEDED" in refused, "the quota does not apply in Kafka")
        change("CreateTopics", 6, topics=[counted(large)])
        change("CreateTopics", 5, topics=[counted(small)])
        for version in (3, 2):
            change("CreatePartitions", version, topics=[{"name": small, "count": 2, "assignments": None}])
        for version in (5, 4):
            change("DeleteTopics", version, topic_names=[small, large])

"""The APIs that manage ACLs, quotas and SCRAM credentials."""

import itertools
from typing import Any

from twin import Known, Twin, scenario

from .settings import MALFORMED

ANY, MATCH, LITERAL, PREFIXED = 1, 2, 3, 4
TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID, DELEGATION_TOKEN = range(2, 7)
DENY, ALLOW = 2, 3
ALL, READ, IDEMPOTENT_WRITE, CREATE_TOKENS = 2, 3, 12, 13
EXACT, DEFAULT, ANY_NAME = range(3)
SHA_256, SHA_512 = 1, 2
Entity = list[tuple[str, str | None]]

NEVER_APPLIES = Known("ACLs", "CreateAcls.results.error_code", kafka="NONE", flowstone="INVALID_REQUEST")
CLOSED = Known("malformed requests", "*Acls.error_code", kafka="CONNECTION_CLOSED")
FEWER_QUOTAS = Known("quotas", "AlterClientQuotas.entries.error_code", kafka="NONE", flowstone="INVALID_REQUEST")
MORE_QUOTAS = Known("quotas", "AlterClientQuotas.entries.error_code", kafka="INVALID_REQUEST", flowstone="NONE")
BOTH_KEYS = Known("passwords", "AlterUser*.error_code", kafka="DUPLICATE_RESOURCE", flowstone="NONE")
USELESS_KEY = Known("passwords", "AlterUser*.error_code", kafka="NONE", flowstone="UNACCEPTABLE_CREDENTIAL")


def acl(principal: str, kind: int, name: str, pattern: int = LITERAL, **more: Any) -> dict[str, Any]:
    resource = {"resource_type": kind, "resource_name": name, "resource_pattern_type": pattern}
    return {**resource, "principal": principal, "host": "*", "operation": READ, "permission_type": ALLOW, **more}


def selecting(principal: str, kind: int = ANY, name: str | None = None, pattern: int = ANY, **more: Any) -> Any:
    resource = {"resource_type_filter": kind, "resource_name_filter": name, "pattern_type_filter": pattern}
    return {
        **resource,
        "principal_filter": principal,
        "host_filter": None,
        "operation": ANY,
        "permission_type": ANY,
        **more,
    }


@scenario()
def acl_filters(twin: Twin) -> None:
    user = f"User:{twin.name('ada')}"
    patterns = [("*", LITERAL), ("ord", PREFIXED), ("orders", LITERAL), ("orders", PREFIXED), ("orders-eu", PREFIXED)]
    acls = [acl(user, kind, *pattern) for kind in (TOPIC, GROUP, TRANSACTIONAL_ID) for pattern in patterns]
    acls += [acl(user, CLUSTER, "kafka-cluster", operation=it) for it in range(ALL, IDEMPOTENT_WRITE + 1)]
    acls += [acl(user, GROUP, f"from {it}*", permission_type=DENY, host=it) for it in ("127.0.0.9", "0:0:0:0:0:0:0:1")]
    names = (None, "", "*", "o", "ord", "orders", "orders-eu-1", "kafka-cluster")
    filters = [selecting(user, *it) for it in itertools.product(range(ANY, 8), names, (ANY, MATCH, LITERAL, PREFIXED))]
    by_entry = [selecting(user, operation=it) for it in range(ANY, 16)]
    by_entry += [selecting(user, permission_type=it) for it in (DENY, ALLOW)]
    by_entry += [selecting(user, host_filter=it) for it in ("*", "", "127.0.0.9", "0:0:0:0:0:0:0:1")]
    for version in twin.versions("CreateAcls"):
        twin.send("CreateAcls", version, creations=[*acls, acls[0]])
        twin.send("CreateAcls", version, creations=[])
    for version in twin.versions("DescribeAcls"):
        for selected in twin.random.sample(filters + by_entry, 20) if twin.is_short else filters + by_entry:
            twin.send("DescribeAcls", version, **selected)
    for version in twin.versions("DeleteAcls"):
        twin.send("CreateAcls", creations=acls)
        twin.send("DeleteAcls", version, filters=twin.random.sample(filters, 10))
        twin.send("DescribeAcls", **selecting(user))
        twin.send("DeleteAcls", version, filters=[selecting(user, TOPIC), selecting(user)])
        twin.send("DeleteAcls", version, filters=[])


@scenario()
def odd_acls(twin: Twin) -> None:
    user = f"User:{twin.name('ada')}"
    valid = acl(user, TOPIC, "orders")
    for refused in (
        acl(user, TOPIC, ""),
        acl(user, CLUSTER, "other"),
        acl(user, CLUSTER, "*"),
        {**valid, "principal": "ada"},
    ):
        twin.send("CreateAcls", creations=[refused, valid])
    twin.send("DeleteAcls", filters=[selecting(user), selecting(user, 99), selecting(user, operation=99)])
    for field, value in (("resource_type", ANY), ("resource_pattern_type", MATCH), ("operation", ANY)):
        twin.send("CreateAcls", creations=[{**valid, field: value}], known=[MALFORMED])
    twin.connect().send("DescribeAcls", known=[CLOSED], **selecting(user, 0))
    never_apply = [
        acl(user, TOPIC, "orders*"),
        acl(user, DELEGATION_TOKEN, "token"),
        acl(user, CLUSTER, "kafka-cluster", PREFIXED),
        {**valid, "host": "127.0.0.0/8"},
        {**valid, "operation": CREATE_TOKENS},
    ]
    twin.send("CreateAcls", creations=never_apply, known=[NEVER_APPLIES])
    twin.send("DeleteAcls", filters=[selecting(user)], view=lambda response: response.pop("filter_results"))


def set_quotas(
    twin: Twin, entity: Entity, values: list[tuple[str, float | None]], version: Any = (0, 99), **more: Any
) -> None:
    parts = [{"entity_type": kind, "entity_name": name} for kind, name in entity]
    changes = [{"key": key, "value": value or 0.0, "remove": value is None} for key, value in values]
    twin.send("AlterClientQuotas", version, entries=[{"entity": parts, "ops": changes}], **more)


def find_quotas(twin: Twin, filters: list[tuple[str, int, str | None]], version: Any = (0, 99)) -> None:
    components = [{"entity_type": kind, "match_type": how, "match": name} for kind, how, name in filters]
    for strict in (False, True):
        twin.send("DescribeClientQuotas", version, components=components, strict=strict)


@scenario()
def quotas(twin: Twin) -> None:
    user, address = twin.name("ada"), "127.0.0.9"
    limits: list[tuple[Entity, str]] = [([("user", it)], "producer_byte_rate") for it in (user, None)]
    limits += [([("ip", it)], "connection_creation_rate") for it in (address, None)]
    limits += [([("user", user)], "consumer_byte_rate")]
    limits += [([("user", user)], key) for key in ("request_percentage", "controller_mutation_rate")]
    for app in ("app", None):
        limits += [([("client-id", app)], "producer_byte_rate")]
        limits += [([("user", it), ("client-id", app)], "consumer_byte_rate") for it in (user, None)]
    for version in twin.versions("AlterClientQuotas"):
        try:
            for number, (entity, key) in enumerate(limits):
                set_quotas(twin, entity, [(key, 1e9 + number)], version)
                set_quotas(twin, entity, [(key, 1e8)], version, validate_only=True)
            for described in twin.versions("DescribeClientQuotas"):
                find_quotas(twin, [], described)
                for kind, name in (("user", user), ("ip", address), ("client-id", "app"), ("user", "")):
                    for how, match in ((EXACT, name), (DEFAULT, None), (ANY_NAME, None)):
                        find_quotas(twin, [(kind, how, match)], described)
                find_quotas(twin, [("user", EXACT, user), ("client-id", DEFAULT, None)], described)
        finally:
            for entity, key in limits:
                set_quotas(twin, entity, [(it, None) for it in sorted({key, "request_percentage"})], version)
        find_quotas(twin, [])


@scenario()
def odd_quotas(twin: Twin) -> None:
    user: Entity = [("user", twin.name("ada"))]
    rate = "producer_byte_rate"
    for value in (0.0, -1.0, 0.5, 1.5, 1e19, float("inf")):
        set_quotas(twin, user, [(rate, value)])
    set_quotas(twin, user, [("colour", 1.0)])
    set_quotas(twin, user, [(rate, 1.0), (rate, None)])
    set_quotas(twin, user, [])
    set_quotas(twin, [("client-id", "app")], [("connection_creation_rate", 1.0)])
    odd: list[Entity] = [[], [("user", "")], [("ip", "")], [("colour", "red")], [*user, ("ip", None)]]
    odd += [[("client-id", "")], [*user, ("client-id", "")], [("client-id", "app"), ("ip", None)]]
    for entity in odd:
        set_quotas(twin, entity, [(rate, 1.0)])
        set_quotas(twin, entity, [])
    for kind in ("client-id", "user"):
        set_quotas(twin, [(kind, "*")], [(rate, 1.0)], validate_only=True, known=[FEWER_QUOTAS])
    for key in ("request_percentage", "controller_mutation_rate"):
        set_quotas(twin, user, [(key, 0.0)], validate_only=True)
        set_quotas(twin, user, [(key, 0.5)], validate_only=True, known=[FEWER_QUOTAS])
    for kind, key in (("ip", rate), ("user", "connections")):
        set_quotas(twin, [(kind, None)], [(key, 1.0)], validate_only=True, known=[MORE_QUOTAS])
    for kind, how, name in (
        ("user", EXACT, None),
        ("user", DEFAULT, "a"),
        ("user", 3, None),
        ("", 2, None),
        ("x", 2, None),
    ):
        find_quotas(twin, [(kind, how, name)])
    for other in ("user", "ip"):
        find_quotas(twin, [("user", ANY_NAME, None), (other, ANY_NAME, None)])
    find_quotas(twin, [])


@scenario()
def passwords(twin: Twin) -> None:
    ada, bob = twin.name("ada"), twin.name("bob")

    def key(name: str, mechanism: int = SHA_256, iterations: int = 4096) -> dict[str, Any]:
        secret = {"salt": b"sixteen bytes...", "salted_password": bytes(64 if mechanism == SHA_512 else 32)}
        return {"name": name, "mechanism": mechanism, "iterations": iterations, **secret}

    def alter(keys: list[dict[str, Any]], deleted: Any = (), **more: Any) -> None:
        deletions = [{"name": name, "mechanism": mechanism} for name, mechanism in deleted]
        twin.send("AlterUserScramCredentials", upsertions=keys, deletions=deletions, **more)

    def describe(names: list[str] | None, **more: Any) -> None:
        users = None if names is None else [{"name": name} for name in names]
        twin.send("DescribeUserScramCredentials", users=users, **more)

    alter([key(ada), key(bob, SHA_512, 16_384)])
    alter([key(ada, SHA_512, 8192)])
    for names in (None, [], [ada, bob, ada], [""]):
        describe(names)
    describe([twin.name("eve")], words="Attempt to describe a user credential that does not exist")
    for iterations, words in ((-1, "Too few"), (4095, "Too few"), (16_385, "Too many")):
        alter([key(ada, iterations=iterations)], words=f"{words} iterations")
    alter([key(""), key(ada, 0), key(bob, 3)])
    alter([key(ada), key(ada), key(bob, SHA_512)], [(bob, SHA_512)])
    alter(
        [], [(bob, SHA_256), (ada, 0), ("", SHA_256)], words="Attempt to delete a user credential that does not exist"
    )
    alter([], [(ada, SHA_256), (ada, SHA_256)])
    alter([])
    describe(None)
    alter([key(ada), key(ada, SHA_512, 8192)], known=[BOTH_KEYS])
    alter([{**key(ada), "salted_password": b"short"}], known=[USELESS_KEY])
    alter([], [(ada, SHA_256), (bob, SHA_512)])
    describe([ada, bob])
    alter([], [(ada, SHA_512)])
    describe(None)

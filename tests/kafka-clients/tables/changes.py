"""The view of the present state equals the source, or refuses: with added partitions and with changed keys."""

import json
import random
import sys
from typing import Any

from harness import Context, check, expect, expect_equal
from harness.cluster import Cluster
from harness.paths import REPOSITORY

from .support import readers
from .support.table import Table, directory

FLATTENING = {
    "transforms": "flat",
    "transforms.flat.type": "io.debezium.transforms.ExtractNewRecordState",
    "transforms.flat.delete.tombstone.handling.mode": "rewrite",
}
# For each table of the database: whether its JSON has schemas, further settings, and the path to a row in a value.
FORMS = {
    "envelopes": (True, {}, "$.payload.after"),
    "bare_envelopes": (False, {}, "$.after"),
    "flattened": (True, FLATTENING, "$.payload"),
    "bare_flattened": (False, FLATTENING, "$"),
}
CHANGES = [
    "INSERT INTO {0} VALUES ({1}, '{3}', {2}) ON CONFLICT DO NOTHING;",
    "INSERT INTO {0} VALUES ({1}, '{3}', {2}) ON CONFLICT DO NOTHING;",
    "UPDATE {0} SET n = {2} WHERE id = {1};",
    "UPDATE {0} SET id = 1000 + {2} WHERE id = {1};",
    "DELETE FROM {0} WHERE id = {1} AND zone = '{3}';",
]


def _view(cluster: Cluster, table: Table, columns: str) -> list[Any]:
    """Copies the topic, and returns these columns of the view, in order."""
    table.copy()
    duckdb = readers.duckdb()
    duckdb.sql(cluster.cli(*table.command("describe", "--sql")))
    return sorted(duckdb.sql(f'SELECT {columns} FROM "{table.name}_now"').fetchall(), key=str)


def _expect_refusal(cluster: Cluster, table: Table, words: str) -> None:
    try:
        found = str(_view(cluster, table, "count(*)"))
    except readers.library("duckdb").Error as refusal:
        found = str(refusal)
    expect(words in found, f"the view of {table.name} should refuse with `{words}`: {found}")


@check("tables/changes/debezium", default=False)
def view_equals_the_database_while_partitions_and_keys_change(context: Context) -> str:
    sys.path.append(str(REPOSITORY / "tests/streams"))
    from streams.debezium import SERVER_SETTINGS, Debezium
    from streams.postgres import Postgres

    database, cluster, lake = Postgres(context, SERVER_SETTINGS), context.cluster(), directory(context)
    debezium, choose = Debezium(context, cluster, database), random.Random(1)
    numbers = iter(range(1, 10**6))

    def follow(name: str, with_schemas: bool, settings: dict[str, str], row: str) -> str:
        database.query(f"CREATE TABLE {name} (id int PRIMARY KEY, zone text NOT NULL, n int);")
        database.query(f"INSERT INTO {name} VALUES (0, 'eu', 0);")
        debezium.capture(name, 2, with_schemas, settings | {"producer.override.metadata.max.age.ms": "200"})
        table = Table(context, cluster, lake, f"db.public.{name}")
        columns = ", ".join(f"value->>'{row}.{column}'" for column in ("id", "zone", "n"))

        def change_and_compare(when: str) -> None:
            statements = (choose.choice(CHANGES) for _ in range(300))
            zones = ("eu", "us")
            script = [
                text.format(name, choose.randrange(100), next(numbers), choose.choice(zones)) for text in statements
            ]
            database.query("\n".join(script))
            wanted = sorted(map(tuple, database.query(f"SELECT id, zone, n FROM {name}")), key=str)
            debezium.worker.wait_until(f"a view of {name} {when}", lambda: _view(cluster, table, columns) == wanted)

        def writes_to_new_partitions() -> bool:
            database.query(f"INSERT INTO {name} VALUES (-{next(numbers)}, 'eu', 0);")
            return any(record["partition"] >= 2 for record in cluster.records(table.name))

        change_and_compare("at first")
        cluster.cli("topic", "alter", table.name, "--partitions", 5)
        debezium.worker.wait_until("a record in a new partition", writes_to_new_partitions)
        change_and_compare("with added partitions")
        database.query(f"ALTER TABLE {name} ALTER id TYPE bigint;")
        change_and_compare("with a wider key")
        database.query(f"ALTER TABLE {name} DROP CONSTRAINT {name}_pkey, ADD PRIMARY KEY (id, zone);")
        change_and_compare("with a further field in the key")
        table.json("verify", "--values")
        return f"{name}: {len(_view(cluster, table, columns))} rows from {table.describe()['rows']} changes"

    return "; ".join(follow(name, *form) for name, form in FORMS.items())


def _record(name: str, *fields: dict[str, Any]) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": list(fields)}


def _field(name: str, kind: Any, **more: Any) -> dict[str, Any]:
    return {"name": name, "type": kind, **more}


ROW = [_field("id", "long"), _field("zone", "string"), _field("n", "int")]
IMAGE = ["null", _record("Value", *ROW)]
ENVELOPE = _record("Envelope", _field("before", IMAGE), _field("after", ["null", "Value"]), _field("op", "string"))
FLAT = _record("Value", *ROW, _field("__deleted", "string"))
KEYS = [
    _record("Key", _field("id", "int")),
    _record("Key", _field("id", "long")),
    _record("Key", _field("id", "long"), _field("zone", "string", default="eu")),
]


def _register(cluster: Cluster, subject: str, *schemas: dict[str, Any]) -> None:
    for schema in schemas:
        cluster.cli("schema", "create", subject, "-", "--format", "avro", input=json.dumps(schema))


@check("tables/changes/avro", default=False)
def view_compares_keys_of_avro_by_their_fields(context: Context) -> None:
    cluster, lake = context.cluster(1), directory(context)
    # The version of the key, the partition, the operation, and the row. Each key moves to a lower offset.
    changes = [
        *[(1, 0, "c", (id, "us", 0)) for id in range(1, 6)],
        (2, 1, "u", (5, "us", 1)),
        (2, 0, "d", (4, "us", 0)),
        (3, 1, "u", (3, "us", 2)),
        (3, 1, "c", (2, "eu", 3)),
        (3, 0, "d", (1, "us", 0)),
    ]
    for name, schema, columns in [
        ("envelopes", ENVELOPE, "after.id, after.zone, after.n"),
        ("flat", FLAT, "id, zone, n"),
    ]:
        cluster.create_topic(name, 2)
        _register(cluster, f"{name}-value", schema)
        _register(cluster, f"{name}-key", *KEYS)
        for version, partition, operation, (id, zone, n) in changes:
            row = {"id": id, "zone": zone, "n": n}
            key = {"id": id, "zone": zone} if version == 3 else {"id": id}
            value: dict[str, Any] = row | {"__deleted": json.dumps(operation == "d")}
            if schema is ENVELOPE:
                value = {"before": None, "after": None if operation == "d" else row, "op": operation}
            flags = ["-k", "|", "-p", partition, "--schema", "latest", "--key-schema", version]
            cluster.cli("produce", name, *flags, input=f"{json.dumps(key)}|{json.dumps(value)}\n")
        table = Table(context, cluster, lake, name)
        expect_equal(_view(cluster, table, columns), [(2, "eu", 3), (2, "us", 0), (3, "us", 2), (5, "us", 1)], name)
        table.json("verify", "--values")

    truncate = json.dumps({"before": None, "after": None, "op": "t"})
    cluster.cli("produce", "envelopes", "--schema", "latest", input=f"{truncate}\n")
    expect_equal(_view(cluster, Table(context, cluster, lake, "envelopes"), "_offset"), [], "rows after TRUNCATE")


@check("tables/changes/refusals", default=False)
def view_refuses_what_the_rows_leave_open(context: Context) -> None:
    cluster, lake = context.cluster(1), directory(context)
    cluster.create_topic("tied", 2)
    for partition in (0, 1):
        record = json.dumps({"key": "k", "value": str(partition), "timestamp": 4_000_000_000_000 // 3})
        cluster.cli("produce", "tied", "-p", partition, "--input", "json", input=f"{record}\n")
    tied = Table(context, cluster, lake, "tied")
    _expect_refusal(cluster, tied, "have the same time")
    cluster.cli("produce", "tied", "-p", 0, "-k", "|", input="k|newer\n")
    expect_equal(_view(cluster, tied, "value"), [("newer",)], "the view after a newer record")

    cluster.create_topic("extended")
    # A field without a default is an incompatible change, which a subject of its own allows.
    for subject, schema, key in [
        ("short", KEYS[0], {"id": 1}),
        ("long", _record("Key", *ROW[:2]), {"id": 1, "zone": "eu"}),
    ]:
        _register(cluster, subject, schema)
        flags = ["-k", "|", "--key-schema", "latest", "--key-subject", subject]
        cluster.cli("produce", "extended", *flags, input=f"{json.dumps(key)}|text\n")
    _expect_refusal(cluster, Table(context, cluster, lake, "extended"), "the fields of the keys have changed")


def _change(operation: str, row: dict[str, Any]) -> dict[str, Any]:
    before, after = (row, None) if operation == "d" else (None, row)
    return {"before": before, "after": after, "source": {"table": "t"}, "op": operation}


def _put(cluster: Cluster, topic: str, key: Any, value: Any, *flags: object) -> None:
    """Writes a record of JSON. The value `None` is a tombstone."""
    line = f"{json.dumps(key)}|{'' if value is None else json.dumps(value)}\n"
    cluster.cli("produce", topic, "-k", "|", "-Z", *flags, input=line)


@check("tables/changes/older-keys", default=False)
def view_refuses_keys_that_cannot_be_matched_until_they_are_deleted(context: Context) -> None:
    cluster, lake = context.cluster(1), directory(context)
    serial = [_record("Key", _field(name, "int", default=0)) for name in ("id", "no")]
    # The topic, and then the older and the newer key, each with its schema.
    cases: list[tuple[str, Any, Any, Any, Any]] = [
        ("renamed_json", {"id": 1}, None, {"no": 1}, None),
        ("renamed_avro", {"id": 1}, KEYS[0], {"no": 1}, _record("Key", _field("no", "int"))),
        ("shorter_json", {"id": 1, "zone": "eu"}, None, {"id": 1}, None),
        ("shorter_avro", {"id": 1, "zone": "eu"}, _record("Key", *ROW[:2]), {"id": 1}, KEYS[1]),
        ("to_avro", {"id": 1}, None, {"id": 1}, KEYS[0]),
        ("renamed_serial", {"id": 1}, serial[0], {"no": 1}, serial[1]),
    ]
    for name, old_key, old_schema, new_key, new_schema in cases:
        cluster.create_topic(name, 1)
        flags: dict[str, list[str]] = {"old": [], "new": []}
        for age, schema in ("old", old_schema), ("new", new_schema):
            if schema:
                _register(cluster, f"{name}-{age}", schema)
                flags[age] = ["--key-schema", "latest", "--key-subject", f"{name}-{age}"]

        # A default is set aside only if the columns show that the records are a database's.
        values = ["--schema", "latest"] if name == "renamed_serial" else []
        if values:
            _register(cluster, f"{name}-value", _record("Value", _field("__deleted", "string")))
        old = {"__deleted": "false"} if values else _change("c", {**old_key, "zone": "eu"})
        new = {"__deleted": "false"} if values else _change("u", {**new_key, "zone": "us"})

        table = Table(context, cluster, lake, name)
        _put(cluster, name, old_key, old, *flags["old"], *values)
        _put(cluster, name, new_key, new, *flags["new"], *values)
        _expect_refusal(cluster, table, "the fields of the keys have changed")
        _put(cluster, name, old_key, None, *flags["old"])
        _put(cluster, name, new_key, new, *flags["new"], *values)
        expect_equal(_view(cluster, table, "_offset"), [(3,)], f"the view of {name}")


@check("tables/changes/forms", default=False)
def view_knows_changes_without_nulls_or_keys_and_with_keys_of_json(context: Context) -> None:
    cluster, lake = context.cluster(1), directory(context)
    for name in "sparse", "keyless", "typed":
        cluster.create_topic(name, 1)

    _put(cluster, "sparse", 1, {"after": {"id": 1}, "op": "c"})
    _put(cluster, "sparse", 1, {"before": {"id": 1}, "op": "d"})
    _put(cluster, "sparse", 2, {"op": "d", "text": "no change of a database"})
    expect_equal(_view(cluster, Table(context, cluster, lake, "sparse"), "_offset"), [(2,)], "rows after a deletion")

    keyless = Table(context, cluster, lake, "keyless")
    cluster.cli("produce", "keyless", input=f"{json.dumps(_change('c', {'id': 1}))}\n")
    _expect_refusal(cluster, keyless, "has no key")
    _put(cluster, "keyless", {"id": 1}, _change("r", {"id": 1}))
    expect_equal(_view(cluster, keyless, "_offset"), [(1,)], "rows after a snapshot with keys")

    _register(cluster, "typed-value", FLAT)
    for n, key in enumerate([{"id": 1}, {"id": 1, "zone": "eu"}]):
        _put(cluster, "typed", key, {"id": 1, "zone": "eu", "n": n, "__deleted": "false"}, "--schema", "latest")
    expect_equal(_view(cluster, Table(context, cluster, lake, "typed"), "n"), [(1,)], "rows of an extended key")


@check("tables/changes/alike-keys", default=False)
def view_never_merges_keys_that_differ_in_digits_type_or_namespace(context: Context) -> None:
    cluster, lake = context.cluster(1), directory(context)
    cluster.create_topic("digits", 1)
    # The first key gains a field, which it has in its value.
    for key, at in [('"id":1', 1), ('"id":1,"at":%s', 1), ('"id":1,"at":%s', 2)]:
        line = f'{{{key}}}|{{"after":{{"id":1,"at":%s}},"op":"u"}}\n'.replace("%s", f"20270106070000.00000{at}")
        cluster.cli("produce", "digits", "-k", "|", input=line)
    expect_equal(_view(cluster, Table(context, cluster, lake, "digits"), "_offset"), [(1,), (2,)], "long decimals")

    def wrapped(name: str) -> dict[str, Any]:
        return {"schema": {"name": name}, "payload": {"id": 1}}

    for namespace in "old", "new":
        _register(cluster, namespace, KEYS[0] | {"namespace": namespace})
    avro = [["--key-schema", "latest", "--key-subject", subject] for subject in ("old", "new")]
    cases: list[tuple[str, Any, Any, list[list[str]]]] = [
        ("types", {"id": 1}, {"id": "1"}, [[], []]),
        ("names", wrapped("customers.Key"), wrapped("orders.Key"), [[], []]),
        ("namespaces", {"id": 1}, {"id": 1}, avro),
    ]
    for name, old_key, new_key, (old_flags, new_flags) in cases:
        cluster.create_topic(name, 1)
        table = Table(context, cluster, lake, name)
        _put(cluster, name, old_key, _change("c", {"id": 1}), *old_flags)
        _put(cluster, name, new_key, _change("c", {"id": 1}), *new_flags)
        _expect_refusal(cluster, table, "differs only in a type or in its namespace")
        _put(cluster, name, old_key, None, *old_flags)
        _put(cluster, name, new_key, _change("u", {"id": 1}), *new_flags)
        expect_equal(_view(cluster, table, "_offset"), [(3,)], f"the view of {name}")


@check("tables/changes/large-values", default=False)
def view_takes_an_unchanged_large_value_from_an_earlier_row(context: Context) -> None:
    cluster, lake, absent = context.cluster(1), directory(context), "__debezium_unavailable_value"
    fields = [_field("n", "int"), _field("body", "string"), _field("tags", {"type": "array", "items": "string"})]
    row = _record("Value", *fields)
    envelope = _record(
        "Envelope", _field("before", ["null", row]), _field("after", ["null", "Value"]), _field("op", "string")
    )

    def as_envelope(row: dict[str, Any]) -> dict[str, Any]:
        return {"before": None, "after": row, "op": "u"}

    def in_json(path: str) -> str:
        return f"(value->>'{path}.n')::INT, value->>'{path}.body', value->>'{path}.tags[0]'"

    # The topic, its schema, the value of a row, and the columns of the view.
    forms: list[tuple[str, Any, Any, str]] = [
        ("envelopes", envelope, as_envelope, "after.n, after.body, after.tags[1]"),
        ("flat", row, dict, "n, body, tags[1]"),
        ("json", None, as_envelope, in_json("$.after")),
        ("wrapped", None, lambda row: {"schema": {}, "payload": as_envelope(row)}, in_json("$.payload.after")),
        ("flat_json", None, dict, in_json("$")),
    ]
    for name, schema, value_of, columns in forms:
        cluster.create_topic(name, 1)
        if schema:
            _register(cluster, f"{name}-value", schema)
        flags = ["--schema", "latest"] if schema else []
        changes = [(1, "old", "x"), (1, 'a "new" text', absent), (2, f"not {absent}", "y"), (1, absent, absent)]
        for n, (key, body, tag) in enumerate([*changes, changes[-1]]):
            _put(cluster, name, {"id": key}, value_of({"n": n, "body": body, "tags": [tag]}), *flags)
        table = Table(context, cluster, lake, name)
        expect_equal(_view(cluster, table, columns), [(2, f"not {absent}", "y"), (4, 'a "new" text', "x")], name)

        _put(cluster, name, {"id": 1}, None)
        _put(cluster, name, {"id": 1}, value_of({"n": 5, "body": absent, "tags": []}), *flags)
        _expect_refusal(cluster, table, "leaves out a large value")

"""DuckDB, pyiceberg and polars read tables of each format and in each kind of lake, also after merges and erasures."""

import datetime
import functools
import json
import re
import shlex
from collections.abc import Callable
from decimal import Decimal
from typing import Any

from harness import Context, check, expect, expect_equal
from harness.paths import REPOSITORY

from .support import readers
from .support.orders import TOTALS, Orders
from .support.table import Lake, Table, bucket, catalog, directory

NOON = datetime.datetime(2024, 3, 1, 12, tzinfo=datetime.UTC)
TAGS = [{"key": "a", "value": 1}]


def _record(name: str, **types: Any) -> dict[str, Any]:
    fields = [{"name": field, "type": ["null", kind], "default": None} for field, kind in types.items()]
    return {"type": "record", "name": name, "fields": fields}


def _avro(digits: int, **line: str) -> str:
    price = {"type": "bytes", "logicalType": "decimal", "precision": digits, "scale": 2}
    lines, at = {"type": "array", "items": _record("Line", **line)}, {"type": "long", "logicalType": "timestamp-millis"}
    return json.dumps(_record("Order", price=price, lines=lines, at=at, tags={"type": "map", "values": "int"}))


def _proto(fields: str) -> str:
    return f'syntax = "proto3"; message Order {{ {fields} }} message Line {{ double weight = 1; }}'


def _json(**properties: Any) -> str:
    return json.dumps({"type": "object", "properties": properties, "additionalProperties": False})


# For each format: the versions of a schema, each with a record and with columns of its row.
FORMATS: dict[str, list[tuple[str, dict[str, Any], dict[str, Any]]]] = {
    "avro": [
        (
            _avro(6, n="int"),
            {"price": "-12.50", "lines": [{"n": 1}, {}], "at": NOON.isoformat(), "tags": {"a": 1}},
            {
                "price": Decimal("-12.5"),
                "lines": [{"n": 1, "s": None}, {"n": None, "s": None}],
                "at": NOON,
                "tags": TAGS,
            },
        ),
        (
            _avro(30, n="long", s="string"),
            {"price": f"{10**25}.00", "lines": [{"n": 2**40, "s": "é"}], "tags": {}},
            {"price": Decimal(10**25), "lines": [{"n": 2**40, "s": "é"}], "at": None, "tags": []},
        ),
    ],
    "protobuf": [
        (_proto("int32 n = 1; map<string, int32> tags = 2;"), {"n": 7, "tags": {"a": 1}}, {"n": 7, "tags": TAGS}),
        (
            _proto("int64 renamed = 1; map<string, int32> tags = 2; Line line = 3; uint64 big = 4;"),
            {"renamed": 2**40, "line": {"weight": 0.5}, "big": str(2**64 - 1)},
            {"n": None, "renamed": 2**40, "line": {"weight": 0.5}, "big": 2**64 - 1, "_type": "Order"},
        ),
    ],
    "json": [
        (_json(n={"type": "integer"}), {"n": 1}, {"n": 1, "a b": None}),
        (
            _json(n={"type": "integer"}, **{"a b": {"type": "array", "items": {"type": "boolean"}}}),
            {"a b": [True, False]},
            {"n": None, "a b": [True, False]},
        ),
    ],
}


@check("tables/formats", default=False)
def readers_get_the_values_of_each_format(context: Context) -> None:
    cluster, lake = context.cluster(1), directory(context)
    for name, versions in FORMATS.items():
        cluster.create_topic(name)
        table = Table(context, cluster, lake, name)
        for schema, record, _ in versions:
            cluster.cli("schema", "create", f"{name}-value", "-", "--format", name, input=schema)
            lines = "".join(f"{key}|{json.dumps(record)}\n" for key in ("stays", "goes"))
            cluster.cli("produce", name, "-k", "|", "-H", "h=1", "--schema", "latest", input=lines)
            table.copy()
        rows = [row for row in readers.rows(table) if row["_key"] == b"stays"]
        for index, (_, _, wanted) in enumerate(versions):
            wanted = wanted | {"_headers": [{"key": "h", "value": b"1"}], "_error": None}
            expect_equal({column: rows[index][column] for column in wanted}, wanted, f"row {index} of {name}")
        table.json("erase", "goes", "--yes")
        expect_equal(readers.rows(table), rows, f"rewritten rows of {name}")
    cluster.cli("produce", "json", input='{"n": 5}\n{"n": "five"}\n')
    table.copy("--schema", "latest")
    plain = [(row["n"], row["_raw"]) for row in readers.rows(table)[-2:]]
    expect_equal(plain, [(5, None), (None, b'{"n": "five"}')], "rows of plain JSON")


@check("tables/manual", default=False)
def first_commands_of_the_page_work(context: Context) -> None:
    cluster = context.cluster(1)
    orders = Orders(context, cluster, 3)
    orders.write(100)
    block = re.findall(r"```sh\n(.*?)```", (REPOSITORY / "docs/build/tables.md").read_text(), re.DOTALL)[0]
    run, query = map(shlex.split, block.splitlines())
    writer = context.start(cluster.command(*run[1:]))
    writer.wait_for_text("LIMIT 10")
    duckdb = readers.duckdb()
    sums = duckdb.sql(query[2].replace("'lake/", f"'{context.directory}/lake/")).fetchall()
    expect_equal(sum(total for _, total in sums), orders.total, "the total")
    expect_equal(len(duckdb.sql(re.findall('duckdb -c "(.*)"', writer.errors())[0]).fetchall()), 10, "rows to try")


def readers_agree_after_upkeep_and_erasure(lake: Callable[[Context], Lake], context: Context) -> None:
    cluster = context.cluster(1)
    orders, table = Orders(context, cluster, 3), Table(context, cluster, lake(context), "orders")
    table.copy()
    expect_equal(readers.rows(table), [], "rows of a new table")
    writer = table.writer("--commit-every", "100ms", "--keep-snapshots", "0s")
    for step in range(32):
        orders.write(5, aborts=True)
        orders.write(10, version=1 + step % 3, bad=step % 2)
        table.wait_until_current()
    expect_equal(writer.stop(), 0, "the writer's exit code")
    table.copy()
    expect(table.describe()["files"] < 20, "the files were not merged")
    expect_equal(readers.query(table, TOTALS).fetchone(), orders.ledger(), "totals")
    rows = readers.rows(table)
    table.json("verify")

    # The bounds in the manifests must spare files, and hide no row.
    newest = max(row["_time"] for row in rows)
    for condition, count in [(">=", sum(row["_time"] == newest for row in rows)), (">", 0)]:
        scan = readers.pyiceberg(table).scan(f"_time {condition} '{newest.isoformat()}'")
        expect_equal((len(scan.to_arrow()), bool(scan.plan_files())), (count, count > 0), "rows and files by time")

    expect(readers.rows_in_any_file(table, "customer-0"), "no file has the key")
    table.json("erase", "customer-0", "--yes")
    expect_equal(readers.rows_in_any_file(table, "customer-0"), 0, "rows of the erased key")
    expect_equal(readers.rows(table), [row for row in rows if row["_key"] != b"customer-0"], "other rows")


for kind in (directory, bucket, catalog):
    check(f"tables/readers/{kind.__name__}", default=False)(
        functools.partial(readers_agree_after_upkeep_and_erasure, kind)
    )


@check("tables/view", default=False)
def view_hides_deletes_that_have_no_tombstone(context: Context) -> None:
    cluster, lake, duckdb = context.cluster(1), directory(context), readers.duckdb()
    schema = json.dumps(_record("Envelope", before="int", after="int", op="string"))
    cluster.cli("schema", "create", "typed-value", "-", "--format", "avro", input=schema)
    changes = [("a", "c", 1), ("b", "c", 2), ("c", "c", 3), ("a", "u", 4), ("b", "d", None)]
    for name, form in [("typed", "%s"), ("plain", "%s"), ("wrapped", '{"payload": %s}')]:
        cluster.create_topic(name)
        lines = "".join(f"{key}|{form % json.dumps({'op': op, 'after': after})}\n" for key, op, after in changes)
        cluster.cli("produce", name, "-k", "|", *["--schema", "latest"] * (name == "typed"), input=lines)
        cluster.cli("produce", name, "-k", "|", "-Z", input='c|\nd|text\ne|{"in": {"op": "d", "after": null}}\n')
        table = Table(context, cluster, lake, name)
        table.copy()
        duckdb.sql(cluster.cli(*table.command("describe", "--sql")))
        found = duckdb.sql(f"SELECT _key, _offset FROM {name}_now ORDER BY 1").fetchall()
        expect_equal(found, [(b"a", 3), (b"d", 6), (b"e", 7)], f"the view of {name}")

"""Tables that are partitioned by time, and tables whose owner changes them with pyiceberg."""

import contextlib
import datetime
import functools
import json
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from harness import Context, check, expect, expect_equal, expect_in
from harness.cluster import Cluster

from .support import readers
from .support.orders import TOTALS, Orders
from .support.table import KEY, SECRET, Lake, Table, bucket, catalog, directory

MARCH = datetime.datetime(2024, 3, 1, tzinfo=datetime.UTC)
SPANS = {"day": datetime.timedelta(days=1), "hour": datetime.timedelta(hours=1)}
PERIODS = 6


def _path(url: str) -> Path:
    return Path(url.removeprefix("file:").replace("///", "/"))


def _files(scan: Any) -> set[Path]:
    return {_path(task.file.file_path) for task in scan.plan_files()}


@contextlib.contextmanager
def _hidden(files: Iterable[Path]) -> Iterator[None]:
    """Inside this context, a query fails if it opens one of the files."""
    moved = {file.rename(file.with_suffix(".hidden")): file for file in files}
    yield
    for hidden, file in moved.items():
        hidden.rename(file)


def _write_events(cluster: Cluster, span: datetime.timedelta) -> None:
    """Writes 10 records for each period, with its first and its last millisecond, and not in the order of time."""
    span_ms = span // datetime.timedelta(milliseconds=1)
    lines = []
    for tenth in range(10):
        for period in range(PERIODS):
            time_ms = int(MARCH.timestamp()) * 1000 + period * span_ms + tenth * (span_ms - 1) // 9
            lines.append(json.dumps({"key": f"k{tenth}", "value": str(period), "timestamp": time_ms}) + "\n")
    cluster.cli("produce", "events", "--input", "json", input="".join(lines))


def query_of_one_period_reads_only_its_files(period: str, lake: Callable[[Context], Lake], context: Context) -> None:
    cluster = context.cluster(1)
    cluster.cli("topic", "create", "events", "-p", 3, "-c", "retention.ms=-1")
    table = Table(context, cluster, lake(context), "events")
    for _ in range(16):
        _write_events(cluster, SPANS[period])
        table.copy("--partition-by", period)
    table.copy()
    expect_equal(table.describe()["files"], PERIODS, "files after the merges")
    table.json("verify")
    table.json("erase", "k3", "--yes")
    expect_equal(readers.rows_in_any_file(table, "k3"), 0, "rows of the erased key")
    expect_equal(len(readers.rows(table)), 16 * 9 * PERIODS, "rows")

    opened = readers.pyiceberg(table)
    expect_equal([str(field.transform) for field in opened.spec().fields], [period], "the partition spec")
    start = MARCH + 2 * SPANS[period]
    condition = f"_time >= '{start.isoformat()}' AND _time < '{(start + SPANS[period]).isoformat()}'"
    [task] = opened.scan(condition).plan_files()
    number = (start - datetime.datetime.fromtimestamp(0, datetime.UTC)) // SPANS[period]
    expect_equal(task.file.partition[0], number, "the file's partition")

    with _hidden(_files(opened.scan()) - {_path(task.file.file_path)}):
        found = readers.query(table, f"SELECT value, count(*) FROM {{}} WHERE {condition} GROUP BY 1").fetchall()
        expect_equal(found, [("2", 16 * 9)], f"the rows of one {period}")
        with contextlib.suppress(readers.library("duckdb").Error):
            readers.query(table, "SELECT max(value) FROM {}").fetchall()
            expect(False, "a query of all rows has not missed the hidden files")


for name, kind in [("day", directory), ("hour", catalog)]:
    check(f"tables/by-{name}", default=False)(functools.partial(query_of_one_period_reads_only_its_files, name, kind))


@check("tables/owner", default=False)
def changes_by_pyiceberg_are_respected_and_erasures_go_on(context: Context) -> None:
    cluster = context.cluster(1)
    orders = Orders(context, cluster, 2)
    table = Table(context, cluster, catalog(context), "orders")
    owner = readers.library("pyiceberg.catalog.rest").RestCatalog("lake", uri=table.lake.url)
    cold = context.path("cold")
    erased: set[bytes] = set()

    def opened() -> Any:
        return owner.load_table("flowstone.orders")

    def add() -> None:
        orders.write(20, version=2)
        expect_equal(table.copy(), 20, "new rows")

    def erase_order(number: int) -> None:
        rows = readers.rows(table)
        [key] = [row["_key"] for row in rows if row["id"] == number]
        expect_equal(table.json("erase", key.decode(), "--yes")["rows"], [1], "erased rows")
        expect_equal(readers.rows(table), [row for row in rows if row["_key"] != key], "other rows")
        erased.add(key)
        for file in context.directory.rglob("*.parquet"):
            keys = readers.library("pyarrow.parquet").ParquetFile(file).read(["_key"])["_key"].to_pylist()
            expect(erased.isdisjoint(keys), f"{file} has an erased key")

    # The owner partitions the table, and rewrites its rows. Writers stop until the field has gone.
    add()
    with opened().update_spec() as spec:
        spec.add_identity("item")
    opened().overwrite(opened().scan().to_arrow())
    writer = context.start(cluster.command(*table.command("run", "--once")))
    expect_equal(writer.wait(), 1, "the writer's exit code")
    expect_in("remove the other partition fields", writer.errors())
    expect_equal(readers.query(table, TOTALS).fetchone(), orders.ledger(), "totals")
    table.json("verify")
    erase_order(0)
    with opened().update_spec() as spec:
        spec.remove_field("item")
    add()
    erase_order(1)
    item = readers.rows(table)[0]["item"]
    expect(len(opened().scan(f"item = '{item}'").to_arrow()) > 0, "the owner's partitions hide a row")
    expect(len(_files(opened().scan(f"item = '{item}'"))) < 5, "the owner's partitions spare no files")

    # Both programs write into another folder, which the owner then leaves.
    with opened().transaction() as change:
        change.set_properties({"write.data.path": f"file://{cold}"})
    add()
    expect_equal(len(list(cold.glob("*.parquet"))), 1, "files in the owner's folder")
    opened().delete("id = 21")
    with opened().transaction() as change:
        change.remove_properties("write.data.path")
    add()
    erase_order(22)
    erase_order(41)

    with opened().update_schema() as schema:
        schema.delete_column("coupon")
    erase_order(61)
    add()
    erase_order(62)
    expect("coupon" not in opened().schema().column_names, "the dropped column is back")

    # A period of `_time` is a field that writers can follow.
    with opened().update_spec() as spec:
        spec.add_field("_time", readers.library("pyiceberg.transforms").MonthTransform(), "the month")
    add()
    expect_equal(sum(task.file.spec_id == opened().spec().spec_id for task in opened().scan().plan_files()), 1, "files")
    erase_order(101)


@check("tables/data-path", default=False)
def data_files_go_to_another_prefix_of_a_bucket(context: Context) -> None:
    cluster = context.cluster(1)
    orders = Orders(context, cluster, 1)
    table = Table(context, cluster, bucket(context), "orders")
    library = readers.library("pyarrow.fs")
    files = library.S3FileSystem(
        access_key=KEY, secret_key=SECRET, region="us-east-1", endpoint_override=table.lake.endpoint
    )
    cold = f"{table.lake.url}-cold"

    def cold_files() -> set[str]:
        found = files.get_file_info(library.FileSelector(cold.removeprefix("s3://")))
        return {file.path for file in found}

    table.copy()
    path = table.describe()["metadata"].removeprefix("s3://")
    metadata = json.loads(files.open_input_stream(path).read())
    metadata["properties"]["write.data.path"] = cold
    with files.open_output_stream(path) as stream:
        stream.write(json.dumps(metadata).encode())

    orders.write(20)
    table.copy()
    table.json("verify")
    before = cold_files()
    table.json("erase", "customer-0", "--yes")
    expect_equal((len(before), len(cold_files()), before & cold_files()), (1, 1, set()), "files in the owner's prefix")
    expect_equal(len(readers.rows(table)), 19, "rows")

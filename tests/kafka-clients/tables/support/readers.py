"""DuckDB, pyiceberg and polars. They get static keys and a loopback endpoint, and download nothing."""

import importlib
import os
import sys
from typing import Any

from harness import expect_equal, packages

from .table import KEY, SECRET, Table

EXTENSIONS = ["avro", "httpfs", "iceberg"]
# An extension loads only into its own version of DuckDB, and none is published for 2.0.1.
PACKAGES = ["duckdb==2.0.0", "pyiceberg==0.12.0", "pyarrow==27.0.0", "polars==2.2.0", "pytz==2026.6"]
PACKAGES += [f"duckdb-extension-{name}==2.0.0" for name in EXTENSIONS]
Row = dict[str, Any]


def library(name: str) -> Any:
    if (folder := str(packages.pip(*PACKAGES))) not in sys.path:
        sys.path.insert(0, folder)
        # polars then finds the files through pyiceberg, and reads them itself.
        os.environ["POLARS_ICEBERG_PLANNER"] = "pyiceberg"
    return importlib.import_module(name)


def duckdb(endpoint: str | None = None) -> Any:
    connection = library("duckdb").connect(config={"autoinstall_known_extensions": False})
    for name in EXTENSIONS:
        [file] = packages.pip(*PACKAGES).glob(f"duckdb_extension_{name}/**/{name}.duckdb_extension")
        connection.load_extension(str(file))
    if endpoint:
        server = f"ENDPOINT '{endpoint.removeprefix('http://')}', URL_STYLE 'path', USE_SSL false"
        connection.sql(f"CREATE SECRET (TYPE s3, KEY_ID '{KEY}', SECRET '{SECRET}', {server})")
    connection.sql("SET TimeZone = 'UTC'")
    return connection


def query(table: Table, sql: str) -> Any:
    """Runs DuckDB's `sql`, in which `{}` is the table. Without a catalog, DuckDB finds the version by the hint."""
    connection = duckdb(table.lake.endpoint)
    if table.lake.url.startswith("http"):
        connection.sql(f"ATTACH '' AS lake (TYPE iceberg, ENDPOINT '{table.lake.url}', AUTHORIZATION_TYPE 'none')")
        return connection.execute(sql.format(f"lake.flowstone.{table.name}"))
    return connection.execute(sql.format(f"iceberg_scan('{table.lake.url}/{table.name}')"))


def pyiceberg(table: Table) -> Any:
    settings = {"s3.access-key-id": KEY, "s3.secret-access-key": SECRET, "s3.region": "us-east-1"}
    settings = settings | {"s3.endpoint": table.lake.endpoint} if table.lake.endpoint else {}
    return library("pyiceberg.table").StaticTable.from_metadata(table.describe()["metadata"], settings)


def rows(table: Table) -> list[Row]:
    """Returns all rows by partition and offset, after checking that the readers agree on each value."""

    def ordered(arrow: Any) -> list[Row]:
        return sorted(map(_plain, arrow.to_pylist()), key=lambda row: (row["_partition_id"], row["_offset"]))

    opened, options = pyiceberg(table), None
    if table.lake.endpoint:
        options = {"aws_access_key_id": KEY, "aws_secret_access_key": SECRET, "aws_region": "us-east-1"}
        options |= {"aws_endpoint_url": table.lake.endpoint, "aws_allow_http": "true"}
    found = ordered(query(table, "SELECT * FROM {}").to_arrow_table())
    for name, others in [
        ("pyiceberg", ordered(opened.scan().to_arrow())),
        ("polars", ordered(library("polars").scan_iceberg(opened, storage_options=options).collect().to_arrow())),
    ]:
        expect_equal(len(others), len(found), f"rows that {name} reads")
        for other, row in zip(others, found):
            expect_equal(other, row, f"a row as {name} and as DuckDB read it")
    return found


def rows_in_any_file(table: Table, key: str) -> int:
    """Counts a key's rows in all Parquet files of the folder, whether a snapshot uses them or not."""
    files = f"read_parquet('{table.describe()['location'].removeprefix('file://')}/data/*.parquet')"
    return duckdb(table.lake.endpoint).execute(f"SELECT count(*) FROM {files} WHERE _key = '{key}'").fetchone()[0]


def _plain(value: Any) -> Any:
    """Gives the entries of maps one form, since readers return them as pairs or as structs."""
    if isinstance(value, tuple):
        value = dict(zip(("key", "value"), value))
    if isinstance(value, dict):
        return {name: _plain(item) for name, item in value.items()}
    return list(map(_plain, value)) if isinstance(value, list) else value

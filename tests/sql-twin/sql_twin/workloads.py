"""The topics and queries of `speed`. DuckDB makes the records, and computes what each query must give."""

import shlex
from dataclasses import dataclass, field
from pathlib import Path

from harness import Context, packages
from harness.cluster import Cluster
from harness.paths import REPOSITORY

DUCKDB = "duckdb-cli==2.0.1"
PARTITIONS = 4
BID = "auction BIGINT, bidder BIGINT, price BIGINT, channel TEXT, url TEXT, placed TIMESTAMP"
AUCTION = "id BIGINT, seller BIGINT, category BIGINT, item TEXT, opened TIMESTAMP"
# Each second has 1 000 auctions and 10 000 bids, which are up to a second out of order. The last bid of each partition
# comes a minute later and closes all windows. It has no auction and no price, so it is in no result.
VIEWS = """
CREATE MACRO moment(ms) AS epoch_ms(1767225600000 + ms);
CREATE MACRO draw(n, salt, below) AS (hash(n * 8 + salt) % below)::BIGINT;
CREATE VIEW {auctions} AS
SELECT n, n AS id, draw(n, 0, 10000) AS seller, 10 + draw(n, 1, 5) AS category, 'item-' || n AS item, moment(n) AS opened
FROM range({count} // 10) numbers(n);
CREATE VIEW {bids} AS
SELECT n, if(is_last, -1, abs(n // 10 - draw(n, 2, 1000))) AS auction, draw(n, 3, 10000) AS bidder,
    if(is_last, 0, 1 + draw(n, 4, 100000)) AS price, 'channel-' || draw(n, 5, 100) AS channel,
    'https://example.com/items/' || n // 10 || '?from=list' AS url,
    moment(n // 10 + if(is_last, 60000, draw(n, 6, 1000))) AS placed
FROM (SELECT n, n >= {count} - {partitions} AS is_last FROM range({count}) numbers(n));
"""


@dataclass(frozen=True)
class Query:
    """`ours` is DuckDB's text too. A query with a text for `flink` is continuous, and any other is one-off."""

    columns: str
    ours: str
    flink: str = ""
    key: list[str] = field(default_factory=list)


QUERIES = {
    "count": Query(
        "bidder BIGINT, window_start TIMESTAMP, bids BIGINT",
        "SELECT bidder, window_start, count(*) AS bids FROM tumble({bids}, placed, INTERVAL '10 seconds') "
        "WHERE price > 0 GROUP BY bidder, window_start",
        "SELECT bidder, window_start, count(*) "
        "FROM TABLE(TUMBLE(TABLE {bids}, DESCRIPTOR(placed), INTERVAL '10' SECOND)) "
        "WHERE price > 0 GROUP BY bidder, window_start, window_end",
        ["bidder", "window_start"],
    ),
    "join": Query(
        "auction BIGINT, bidder BIGINT, price BIGINT, seller BIGINT, category BIGINT",
        "SELECT auction, bidder, price, seller, category FROM {bids} JOIN {auctions} "
        "ON auction = id AND placed BETWEEN opened AND opened + INTERVAL '10 seconds'",
        "SELECT auction, bidder, price, seller, category FROM {bids} JOIN {auctions} "
        "ON auction = id AND placed BETWEEN opened AND opened + INTERVAL '10' SECOND",
    ),
    "filter": Query(
        "auction BIGINT, bidder BIGINT, price BIGINT, url TEXT",
        "SELECT auction, bidder, price, url FROM {bids} WHERE price > 99000",
    ),
    "group": Query(
        "bidder BIGINT, bids BIGINT, total BIGINT",
        "SELECT bidder, count(*) AS bids, sum(price) AS total FROM {bids} GROUP BY bidder",
    ),
}


@dataclass(frozen=True)
class Digest:
    """Stands for a set of rows, in any order."""

    rows: int
    sum_of_hashes: int


class Topics:
    """Writes a topic of `count` bids, and one of a tenth as many auctions."""

    def __init__(self, context: Context, cluster: Cluster, count: int) -> None:
        self._context = context
        self.count, self.bids, self.auctions = count, f"bids_{count}", f"auctions_{count}"
        self.declarations = f"CREATE TABLE {self.bids} ({BID}); CREATE TABLE {self.auctions} ({AUCTION}); "
        self._views = VIEWS.format(bids=self.bids, auctions=self.auctions, count=count, partitions=PARTITIONS)
        for topic in (self.bids, self.auctions):
            cluster.create_topic(topic, PARTITIONS)
            for partition in range(PARTITIONS):
                rows = f"SELECT * EXCLUDE (n) FROM {topic} WHERE n % {PARTITIONS} = {partition}"
                make = duckdb(f"{self._views} COPY ({rows}) TO '/dev/stdout' (FORMAT json)")
                context.run(piped(make, cluster.command("produce", topic, "-p", partition)), timeout=self.timeout)

    @property
    def timeout(self) -> int:
        """Seconds after which any work on these topics has failed."""
        return 100 + self.count // 100_000

    def text(self, template: str) -> str:
        return template.format(bids=self.bids, auctions=self.auctions)

    def expected(self, query: Query) -> Digest:
        macros = (REPOSITORY / "tests/sql/windows.sql").read_text()
        # DuckDB prints a warning if the argument of a macro names a table without quotes.
        text = self.text(query.ours.replace("tumble({bids}", "tumble('{bids}'"))
        rows = f"CREATE TABLE results ({query.columns}); INSERT INTO results {text};"
        return self._digest(duckdb(f"{self._views} {macros} {rows} {_digest_of('results')}", "-csv", "-noheader"))

    def digest(self, query: Query, command: list[object]) -> Digest:
        """Returns the digest of the JSON objects that a command prints."""
        return self._digest(piped(command, duckdb(_digest_of(from_stdin(query.columns)), "-csv", "-noheader")))

    def _digest(self, command: list[object]) -> Digest:
        return Digest(*map(int, self._context.run(command, timeout=self.timeout).split(",")))


def duckdb(statements: str, *options: str) -> list[object]:
    program: Path = packages.pip(DUCKDB) / "duckdb_cli/duckdb"
    return [program, "-init", "/dev/null", "-bail", *options, "-c", statements]


def from_stdin(columns: str) -> str:
    """Returns DuckDB's table of the JSON objects on its standard input."""
    types = ", ".join("{}: '{}'".format(*column.split()) for column in columns.split(","))
    return f"read_json('/dev/stdin', format = 'newline_delimited', columns = {{{types}}})"


def piped(*commands: list[object]) -> list[object]:
    return ["bash", "-o", "pipefail", "-c", " | ".join(shlex.join(map(str, command)) for command in commands)]


def _digest_of(table: str) -> str:
    return f"SELECT count(*), coalesce(sum(hash(*COLUMNS(*))), 0) FROM {table}"

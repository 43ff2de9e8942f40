"""Records DuckDB's answers to seeded queries: `answers.py COUNT SEED FILE`. README.md says how they are used."""

import gzip
import json
import random
import re
import sys
from pathlib import Path

import duckdb

import records
from queries import Query

QUERIES_PER_TOPICS = 25
# The status of a query that DuckDB does not accept, and of one that fails for a row.
REFUSED, FAILED = "refused", "failed"

type Answer = str | tuple[list[str], list[list[str | None]]]


def database(
    topics: dict[str, list[tuple[int | None, records.Row | None]]], is_plain: bool
) -> duckdb.DuckDBPyConnection:
    """A plain database has no optimizer, and its rows in the opposite order."""
    connection = duckdb.connect(config={"threads": 1})
    connection.sql((Path(__file__).parent / "windows.sql").read_text() + records.DECLARATIONS)
    for name, changes in topics.items():
        latest = dict(changes).values() if name in records.TABLES else [row for _, row in changes]
        rows = [row for row in latest if row is not None][:: -1 if is_plain else 1]
        insert = f"INSERT INTO {name} SELECT unnest(CAST(item AS STRUCT({records.COLUMNS}))) FROM unnest(?::JSON::JSON[]) z(item)"
        names = connection.table(name).columns
        connection.execute(insert, [json.dumps([{column: row.get(column) for column in names} for row in rows])])
    if is_plain:
        connection.sql("PRAGMA disable_optimizer")
    return connection


def answer(connection: duckdb.DuckDBPyConnection, query: Query) -> Answer:
    try:
        result = connection.sql(query.text)
    except duckdb.Error:
        return REFUSED
    types = [str(kind).replace("VARCHAR", "TEXT") for kind in result.types]
    texts = [
        f"to_json({name})::TEXT" if kind.endswith("]") else f"{name}::TEXT" for name, kind in zip(result.columns, types)
    ]
    try:
        rows = [list(row) for row in result.project(", ".join(texts)).fetchall()]
    except duckdb.DataError, duckdb.InvalidInputException:
        return FAILED
    return types, rows if query.is_ordered else sorted(rows, key=repr)


def rounded(found: Answer) -> object:
    if isinstance(found, str):
        return found
    types, rows = found
    return sorted(
        repr([f"{float(cell):.9g}" if cell and kind == "DOUBLE" else cell for cell, kind in zip(row, types)])
        for row in rows
    )


def is_out_of_scope(found: Answer) -> bool:
    """DuckDB prints the sign of a NaN, which depends on the processor. And it has times before the year 1."""
    return not isinstance(found, str) and any(
        kind != "DOUBLE" and re.search(r"(?i)-nan|\(BC\)", cell or "")
        for row in found[1]
        for cell, kind in zip(row, found[0])
    )


def main(count: int, seed: int, path: str) -> None:
    rng, written, open_count = random.Random(seed), 0, 0
    lines: list[object] = []
    while written < count:
        topics = records.topics(rng)
        optimized, plain = database(topics, is_plain=False), database(topics, is_plain=True)
        cases: list[object] = []
        while len(cases) < min(QUERIES_PER_TOPICS, count - written):
            query = Query(rng)
            found = answer(optimized, query)
            # SQL leaves open in which order floats are added, and whether a value that no result needs is computed.
            if rounded(found) != rounded(answer(plain, query)) or is_out_of_scope(found):
                open_count += 1
                continue
            flags = {name: True for name in ("is_once_only", "is_ordered", "has_changes") if getattr(query, name)}
            cases.append({"text": query.text, "answer": found if isinstance(found, str) else {"rows": found}, **flags})
        written += len(cases)
        texts = {name: [(key, row and json.dumps(row)) for key, row in changes] for name, changes in topics.items()}
        lines.append({"declarations": records.DECLARATIONS, "topics": texts, "cases": cases})
    text = "".join(json.dumps(line, separators=(",", ":")) + "\n" for line in lines)
    Path(path).write_bytes(gzip.compress(text.encode(), mtime=0))
    print(f"{written} answers of DuckDB {duckdb.__version__}; {open_count} more queries had no single answer")


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3])

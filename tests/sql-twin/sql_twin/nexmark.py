"""Runs each query of nexmark.toml in Flink, as a one-off query and as a pipe, and compares the rows."""

import contextlib
import json
import re
import tomllib
from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from decimal import Decimal
from pathlib import Path

from harness import Context, Failed, expect, expect_equal, expect_in, packages
from harness.cluster import Cluster

from . import events, flink
from .pipe import Pipe

type Rows = Counter[tuple[object, ...]]

QUERIES: dict[str, dict[str, str]] = tomllib.loads((Path(__file__).parent.parent / "nexmark.toml").read_text())
PARTITIONS = 2
EXIT_REFUSED = 2


def run(context: Context, names: list[str], event_count: int, seed: int) -> bool:
    """Prints a line for each query, and returns whether all have passed."""
    rival = flink.Flink(context, packages.JVM_OPTIONS)
    cluster = context.cluster(1)
    sources = []
    for topic, records in events.generate(event_count, seed).items():
        cluster.create_topic(topic, PARTITIONS)
        lines = (f"{record.get('id', number)}\t{json.dumps(record)}\n" for number, record in enumerate(records))
        cluster.cli("produce", topic, "-k", r"\t", input="".join(lines))
        sources.append(flink.source(cluster, topic, events.COLUMNS[topic], None if topic == "side" else "date_time"))

    passed = True
    for name in names:
        query = QUERIES[name]
        ours = events.DECLARATIONS + query.get("ours", query.get("both", ""))
        try:
            if "refused" in query:
                _expect_refusal(context, cluster, ours, query["refused"])
                print(f"refused {name:4} {query['refused']}", flush=True)
                continue
            expected = _of_changes(rival.finish(rival.submit([*sources, query.get("flink", query.get("both", ""))])))
            expect(expected, "Flink gives no rows, so nothing would be compared; raise --events")
            _expect_rows(
                "the one-off query", _of_objects(cluster.cli("sql", ours, "-o", "json").splitlines()), expected
            )
            _expect_rows("the pipe", _of_pipe(context, cluster, name, ours, expected), expected)
            print(f"equal   {name:4} {expected.total()} rows, once and as a pipe", flush=True)
        except Failed as failure:
            print(f"FAILED  {name:4} {failure}", flush=True)
            passed = False
    return passed


def _expect_refusal(context: Context, cluster: Cluster, text: str, words: str) -> None:
    process = context.start(cluster.command("sql", text))
    expect_equal(process.wait(), EXIT_REFUSED, "the exit code")
    expect_in(words, process.errors())


def _expect_rows(what: str, rows: Rows, expected: Rows) -> None:
    missing, surplus = expected - rows, rows - expected
    expect(
        rows == expected,
        f"{what} lacks {missing.total()} of Flink's {expected.total()} rows, and has {surplus.total()} others\n"
        f"  missing: {list(missing)[:3]}\n  others: {list(surplus)[:3]}",
    )


def _of_pipe(context: Context, cluster: Cluster, name: str, text: str, expected: Rows) -> Rows:
    """Returns the rows that a pipe's topic has in the end. The last windows close when the input has been quiet."""

    def rows() -> Rows:
        records = (line.split("\t") for line in cluster.cli("consume", name, "-e", "-f", r"%k\t%v\n").splitlines())
        latest = {key or number: value for number, (key, value) in enumerate(records)}
        return _of_objects(value for value in latest.values() if value)

    cluster.create_topic(name)
    pipe = Pipe(context, cluster, name, text)
    # After a wait in vain, the difference says more than the timeout.
    with contextlib.suppress(Failed):
        pipe.process.wait_until("Flink's rows", lambda: pipe.has_read_all() and rows() == expected)
    pipe.stop()
    return rows()


def _of_objects(lines: Iterable[str]) -> Rows:
    return Counter(_row(json.loads(line, parse_float=Decimal).values()) for line in lines)


def _of_changes(lines: list[str]) -> Rows:
    rows: Rows = Counter()
    for kind, *values in (json.loads(line, parse_float=Decimal) for line in lines):
        rows[_row(values)] += 1 if kind.startswith("+") else -1
    expect(not -rows, "Flink has withdrawn a row that it had not given")
    return +rows


def _row(values: Iterable[object]) -> tuple[object, ...]:
    """The two sides print a timestamp with other digits, and only one of them with a zone."""
    return tuple(
        datetime.fromisoformat(value.removesuffix("Z")).isoformat()
        if isinstance(value, str) and re.match(r"\d{4}-\d\d-\d\dT", value)
        else value
        for value in values
    )

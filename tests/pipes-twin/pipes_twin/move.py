"""Follows the manual's steps for moving from Debezium, on the topics and slots that Debezium has left."""

import json
from collections import defaultdict

from harness import Context, expect, expect_equal, expect_in
from harness.cluster import Cluster
from streams.postgres import Postgres

from . import sides
from .changes import AFTER_MOVE, DURING_MOVE, MOVED
from .sides import FORMATS, Record


def check(context: Context, cluster: Cluster, database: Postgres) -> str:
    def file(pipe: str, **more: str) -> str:
        slot = f"debezium_{pipe}"
        return sides.pipe_file(context, database, pipe, slot=slot, publication=slot, snapshot=False, **more)

    database.query(DURING_MOVE)
    for wrong in (file("connect", format="json"), file("json", format="connect"), file("json", types="exact")):
        refused = context.start(cluster.command("pipe", "run", wrong), name="refused")
        expect(refused.wait() != 0, f"{wrong} gives other keys than Debezium, and has run")
        expect_in("keys", refused.output() + refused.errors())

    # The second run has only the pipe's own records and state to go by.
    for step in (3, 4):
        for format in FORMATS:
            cluster.cli("pipe", "check", file(format))
            pipe = sides.start_pipe(context, cluster, file(format))
            sides.wait_for_step(pipe, cluster, format, step)
            expect_equal(pipe.stop(), 0, "the pipe's exit code")
        if step == 3:
            database.query(AFTER_MOVE)

    rows = sorted(database.query(f"select id, region, n from {MOVED};"))
    topics = sides.read(cluster)
    for format in FORMATS:
        for table in (MOVED, "every_key"):
            _expect_one_key_for_each_row(topics[format, table])
        compacted = {record.key: record.value for record in topics[format, MOVED]}
        events = [json.loads(value) for value in compacted.values() if value]
        kept = sorted([str(cell) for cell in it.get("payload", it)["after"].values()] for it in events)
        expect_equal(kept, rows, f"the rows that compaction keeps in the format {format}")
    return f"pipes have taken Debezium's slots, and the {len(rows)} rows of compacted topics have kept their keys"


def _expect_one_key_for_each_row(records: list[Record]) -> None:
    places, writers = defaultdict(set), defaultdict(set)
    for record in records:
        key = json.loads(record.key or "")
        row = json.dumps(key.get("payload", key), sort_keys=True)
        places[row].add((record.partition, record.key))
        writers[row].add("__debezium.context.taskId" in record.headers)
    expect(any(len(it) == 2 for it in writers.values()), "no row has records of both Debezium and the pipe")
    for row, found in places.items():
        expect(len(found) == 1, f"the row {row} has several keys or partitions: {found}")

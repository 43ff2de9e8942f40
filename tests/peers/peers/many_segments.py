"""Measures the start after `kill -9` of a broker whose partition has very many segments."""

from collections.abc import Iterator

from harness import Context, expect

from . import flowstone
from .fleet import Figures, time_start
from .servers import Server
from .table import Row, at_most
from .turns import Turns

TOPIC = "load"
FEW_SEGMENTS = 40
SMALL_SEGMENT_BYTES = 64 << 10
# A small segment holds one such record.
RECORD_BYTES = 40_000
# A batch of that record, with room to spare.
BATCH_BYTES = RECORD_BYTES + 100


def measure(turns: Turns, segments: int) -> Iterator[Row]:
    with turns.context() as shared:
        many = killed(shared, segments, SMALL_SEGMENT_BYTES)
        few = killed(shared, segments, segments // FEW_SEGMENTS * BATCH_BYTES)
        ours, usual = turns.take(many=lambda it: start(it, many), few=lambda it: start(it, few)).values()
    what = f"start after `kill -9` with {segments} segments, until a record is stored, ms"
    yield Row("segments", what, ours["ms"], f"{FEW_SEGMENTS} segments", usual["ms"], at_most(1.5))


def killed(context: Context, records: int, segment_bytes: int) -> Server:
    """Fills a broker, and kills it. Only this first run of the broker skips its flushes."""
    cluster = flowstone.broker_without_flushes(context)
    work = ["--topic", TOPIC, "--records", records, "--size", RECORD_BYTES, "--batch-bytes", BATCH_BYTES]
    flowstone.bench(cluster, "produce", *work, "-c", f"segment.bytes={segment_bytes}")
    files = len(list(cluster.brokers[0].data.glob("topics/*/*/*.log")))
    expect(files >= records * RECORD_BYTES // segment_bytes, f"the broker has only {files} segments")
    server = Server.of(cluster)
    server.kill()
    return server


def start(context: Context, server: Server) -> Figures:
    took = time_start(context, server, TOPIC, 1)
    server.kill()
    return {"ms": took}

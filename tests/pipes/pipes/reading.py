"""Measures how fast each reader gets a backlog out of PostgreSQL.

A rate counts from the moment at which PostgreSQL begins to decode for the reader. Processor time and memory include
the start of a pipe or a connector.
"""

import contextlib
import mmap
import os
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from harness import Context, expect_equal
from harness.cluster import Cluster

from . import runner
from .debezium import Debezium
from .meter import MEASUREMENT_TIMEOUT, Figures, Meter
from .postgres import Database
from .runner import Runner
from .shapes import END, Shape
from .tail import Tail

# The server needs these settings. With the prefix, each line of its log begins with the seconds since 1970.
SERVER_SETTINGS = {"wal_level": "logical", "log_line_prefix": "%n "}


@dataclass(frozen=True)
class Reader:
    """A pipe or a connector at work."""

    meter: Meter
    expect_working: Callable[[], None]


@dataclass(frozen=True)
class Source:
    """A database with the tables of a shape. The name of each slot is also that of its reader."""

    context: Context
    cluster: Cluster
    database: Database
    shape: Shape

    @contextlib.contextmanager
    def pipe(self, slot: str) -> Iterator[Reader]:
        keys: dict[str, str | bool] = {"slot": slot, "publication": "measured", "snapshot": False}
        file = runner.from_postgres(self.context, slot, self.database, self.shape.names, **keys)
        pipe = Runner(self.context, self.cluster, file)
        try:
            yield Reader(Meter(pipe.process), pipe.process.expect_running)
            pipe.stop()
        finally:
            pipe.process.kill()

    @contextlib.contextmanager
    def connector(self, debezium: Debezium, slot: str, more: dict[str, str] | None = None) -> Iterator[Reader]:
        meter = Meter(debezium.process, is_new=False)
        debezium.capture(slot, self.database, more or {})
        try:
            yield Reader(meter, debezium.expect_working)
        finally:
            debezium.remove(slot)

    def create_topics(self, slot: str) -> None:
        self.cluster.cli("topic", "create", *(f"{slot}.public.{name}" for name in self.shape.names), "-p", 1)

    def into_topics(self, slot: str, starting: contextlib.AbstractContextManager[Reader]) -> Figures:
        """Measures until a consumer has the backlog's last record, and then counts all records."""
        self.create_topics(slot)
        tail = Tail(self.context, self.cluster, f"{slot}.public.{END.name}")
        with contextlib.closing(tail), starting as reader:

            def has_ended() -> bytes:
                reader.expect_working()
                return tail.read(seconds=2)

            ended = reader.meter.wait(f"the last record of {slot}", has_ended)
            figures = reader.meter.figures(self.shape.changes, ended - self._decoding_began(slot))
        command = self.cluster.command("consume", runner.topics_of(slot), "-e", "-f", ".")
        records = len(self.context.run(command, timeout=MEASUREMENT_TIMEOUT))
        expect_equal(records - 1, self.shape.changes, f"the records of {slot}")
        return figures

    def into_file(self, slot: str, end: str) -> Figures:
        """Measures `pg_recvlogical`, which stores PostgreSQL's messages as they are, and never flushes them."""
        file = self.context.path("changes")
        command = [self.database.server.programs / "pg_recvlogical", f"--dbname={self.database.url}", "--start"]
        command += [f"--slot={slot}", f"--endpos={end}", f"--file={file}", "--fsync-interval=0", "--no-loop"]
        process = self.context.start([*command, "--option=proto_version=1", "--option=publication_names=measured"])
        meter = Meter(process)
        # Its processor time can be read only until it is waited for.
        ended = meter.watch("its end", lambda: os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT))
        figures = meter.figures(self.shape.changes, ended - self._decoding_began(slot))
        process.finish()

        # An insertion or an update begins with its letter, the table's id, and the letter of its first row.
        oids = self.database.query("select prrelid from pg_publication_rel")
        change = re.compile(b"\n[IU](?:%b)[NO]" % b"|".join(re.escape(int(oid).to_bytes(4)) for [oid] in oids))
        with file.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as messages:
            expect_equal(sum(1 for _ in change.finditer(messages)) - 1, self.shape.changes, f"the changes in {file}")
        file.unlink()
        return figures

    def _decoding_began(self, slot: str) -> float:
        pattern = rf'^([\d.]+) LOG:  starting logical decoding for slot "{slot}"'
        times = re.findall(pattern, self.database.server.process.errors(), re.MULTILINE)
        # A reader that began again would be measured only for its last part.
        expect_equal(len(times), 1, f"the starts of decoding for {slot}")
        return float(times[0])

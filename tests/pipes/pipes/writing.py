"""Measures a pipe to PostgreSQL, and a `COPY` with an upsert. Both replace every row of full tables once.

No key comes twice, so the pipe can drop no change in favour of a later one.
"""

from harness import Context, expect_equal
from harness.cluster import Cluster

from . import runner
from .meter import Figures, Meter
from .postgres import Database, Server
from .runner import Runner
from .shapes import Shape
from .tables import Table


class Writing:
    def __init__(self, context: Context, cluster: Cluster, server: Server, name: str, shape: Shape) -> None:
        """Makes the rows, and puts them into files and topics."""
        self._context, self._cluster, self._server, self._name = context, cluster, server, name
        self._tables = shape.written
        self._names = [table.name for table in self._tables]
        self._rows_each = shape.changes // len(self._tables)
        self.rows = shape.changes
        self._files = {table.name: context.path(f"{table.name}.rows") for table in self._tables}

        # The rows differ from those of the targets in their second column.
        source = self._filled(name, [it.with_column(list(it.columns)[1], "integer", "-n") for it in self._tables])
        source.query("".join(f"\\copy {table} to '{file}'\n" for table, file in self._files.items()))
        self._checksums = source.checksums(self._names)
        pipe = Runner(context, cluster, runner.from_postgres(context, name, source, self._names))
        Meter(pipe.process).watch("the copy into topics", lambda: pipe.records() >= self.rows)
        pipe.stop()
        source.drop()

    def by_copy(self) -> float:
        """Returns the seconds for one transaction, in which each table is upserted from a temporary one."""
        target = self._filled(f"{self._name}_copy", self._tables)
        script = ["select extract(epoch from clock_timestamp());", "begin;"]
        for table in self._tables:
            updates = ", ".join(f"{column} = excluded.{column}" for column in list(table.columns)[1:])
            script += [
                f"create temporary table staged_{table.name} (like {table.name});",
                f"\\copy staged_{table.name} from '{self._files[table.name]}'",
                f"insert into {table.name} table staged_{table.name}",
                f"on conflict ({table.first}) do update set {updates};",
            ]
        [[began], [ended]] = target.query("\n".join([*script, "commit;", script[0]]))
        self._expect_rows(target)
        for file in self._files.values():
            file.unlink()
        return float(ended) - float(began)

    def by_pipe(self) -> Figures:
        """The rate counts from the moment at which the runner is ready."""
        target = self._filled(f"{self._name}_pipe", self._tables)
        pipe = Runner(self._context, self._cluster, runner.to_postgres(self._context, target.name, self._name, target))
        meter = Meter(pipe.process)
        began = meter.watch("the runner", lambda: pipe.readiness() == "ready")
        ended = meter.watch("the last row", lambda: pipe.records() >= self.rows, is_costly=True)
        figures = meter.figures(self.rows, ended - began)
        expect_equal(pipe.records(), self.rows, "the records that the pipe has written")
        pipe.stop()
        self._expect_rows(target)
        return figures

    def _filled(self, name: str, tables: list[Table]) -> Database:
        database = self._server.create(name)
        script = "".join(table.creation() + table.insertion(self._rows_each) for table in tables)
        database.query(f"begin; {script} commit; checkpoint;")
        return database

    def _expect_rows(self, target: Database) -> None:
        expect_equal(target.checksums(self._names), self._checksums, f"the tables of {target.name}")
        target.drop()

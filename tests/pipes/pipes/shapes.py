"""The backlogs that are measured."""

from dataclasses import dataclass, replace

from .postgres import Database
from .tables import ACCOUNTS, BRANCHES, HISTORY, TELLERS, Table

# A backlog's last transaction adds a row here. A reader has passed everything when that row is in its topic.
END = Table("finished", {"id": ("integer", "n")})


@dataclass(frozen=True)
class Shape:
    about: str
    # The tables, each with its number of rows before the backlog.
    tables: list[tuple[Table, int]]
    # Statements that are repeated with the variable `n` from 1 on. They commit their transactions.
    round: str
    rounds: int
    changes_per_round: int
    # The tables that a pipe to PostgreSQL gets as many rows for as the backlog has changes.
    written: list[Table]

    @property
    def changes(self) -> int:
        return self.rounds * self.changes_per_round

    @property
    def names(self) -> list[str]:
        return [*(table.name for table, _ in self.tables), END.name]

    def create(self, database: Database, slots: list[str]) -> None:
        """Makes the tables, the publication `measured` and the slots."""
        script = [END.creation(), *(table.creation() + table.insertion(rows) for table, rows in self.tables)]
        script.append(f"create publication measured for table {', '.join(self.names)};")
        script += [f"select pg_create_logical_replication_slot('{slot}', 'pgoutput');" for slot in slots]
        database.query("".join(script))

    def make_backlog(self, database: Database) -> str:
        """Returns the position at the end of the WAL."""
        return database.value(f"""
            set synchronous_commit = off;
            do $$ begin for n in 1..{self.rounds} loop {self.round} end loop; end $$;
            {END.insertion(1)}
            checkpoint;
            select pg_current_wal_flush_lsn();
        """)


def pgbench(scale: float) -> Shape:
    accounts = max(1, round(300_000 * min(scale, 1)))
    transaction = f"""
        update {ACCOUNTS.name} set abalance = abalance + n % 10000 - 5000 where aid = 1 + n::bigint * 7919 % {accounts};
        update {TELLERS.name} set tbalance = tbalance + n % 9999 - 4999 where tid = 1 + n % 30;
        update {BRANCHES.name} set bbalance = bbalance + n % 9999 - 4999 where bid = 1 + n % 3;
        {HISTORY.insertion()}
        commit;
    """
    tables = [(ACCOUNTS, accounts), (TELLERS, 30), (BRANCHES, 3), (HISTORY, 0)]
    return Shape("pgbench's transactions", tables, transaction, _count(75_000, scale), 4, [ACCOUNTS])


def tenfold(scale: float) -> Shape:
    return pgbench(10 * scale)


def wide(scale: float) -> Shape:
    kinds = [
        ("integer", "n % 1000"),
        ("bigint", "n * 1000003::bigint"),
        ("text", "'customer ' || n"),
        ("text", "repeat('a line of text, ', 4)"),
        ("numeric(12, 2)", "n * 0.01"),
        ("double precision", "n / 7::float8"),
        ("boolean", "n % 2 = 0"),
        ("timestamptz", "now()"),
        ("uuid", "'7c9e6679-7425-40de-944b-e07fc1f90ae7'::uuid"),
        ("jsonb", """'{"tags": ["a", "b"]}'::jsonb"""),
    ]
    columns = {"id": ("integer", "n")} | {f"column_{at}": kinds[at % len(kinds)] for at in range(60)}
    table = Table("wide", columns, has_toast=True)
    transaction = f"{table.insertion()} update wide set column_0 = column_0 + 1 where id = (n + 1) / 2; commit;"
    about = "inserts, and updates with the old row, of 61 columns"
    return Shape(about, [(table, 0)], transaction, _count(30_000, scale), 2, [table])


def many_tables(scale: float) -> Shape:
    tables = [replace(ACCOUNTS, name=f"accounts_{number}") for number in range(200)]
    changes = [
        f"{table.insertion()} update {table.name} set abalance = abalance + 1 where aid = (n + 1) / 2;"
        for table in tables
    ]
    transactions = "".join(
        f"{first} {second} commit;" for first, second in zip(changes[::2], changes[1::2], strict=True)
    )
    return Shape("200 tables in turn", [(table, 0) for table in tables], transactions, _count(750, scale), 400, tables)


def large(scale: float) -> Shape:
    table = Table("readings", {"id": ("integer", "n"), "value": ("integer", "n % 1000")}, has_key=False)
    rows = _count(10_000_000, scale)
    # The loop's variable would collide with the statement's.
    transaction = f"execute $sql${table.insertion(rows)}$sql$; commit;"
    return Shape("one transaction", [(table, 0)], transaction, 1, rows, [])


def _count(full: int, scale: float) -> int:
    return max(1, round(full * scale))

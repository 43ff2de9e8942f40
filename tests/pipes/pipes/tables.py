"""Tables whose rows are made from a number. Among them are those of pgbench."""

from dataclasses import dataclass, replace


@dataclass(frozen=True)
class Table:
    name: str
    # For each column its type, and its value in the row with the number `n`. The first column is `n` itself.
    columns: dict[str, tuple[str, str]]
    has_key: bool = True
    # Whether values can be so large that a pipe needs the old row in the WAL.
    has_toast: bool = False

    @property
    def first(self) -> str:
        return next(iter(self.columns))

    def creation(self) -> str:
        parts = [f"{name} {type}" for name, (type, _) in self.columns.items()]
        if self.has_key:
            parts.append(f"primary key ({self.first})")
        identity = "default" if self.has_key and not self.has_toast else "full"
        return f"create table {self.name} ({', '.join(parts)}); alter table {self.name} replica identity {identity};"

    def insertion(self, rows: int | None = None) -> str:
        """Returns a statement that adds the rows from 1 to `rows`. Without those, it adds that of a variable `n`."""
        values = ", ".join(value for _, value in self.columns.values())
        numbers = "" if rows is None else f" from generate_series(1, {rows}) n"
        return f"insert into {self.name} select {values}{numbers};"

    def with_column(self, name: str, type: str, value: str) -> Table:
        return replace(self, columns=self.columns | {name: (type, value)})


_NUMBER, _ONE, _ZERO = (("integer", value) for value in ("n", "1", "0"))
ACCOUNTS = Table("pgbench_accounts", {"aid": _NUMBER, "bid": _ONE, "abalance": _ZERO, "filler": ("char(84)", "''")})
TELLERS = Table("pgbench_tellers", {"tid": _NUMBER, "bid": _ONE, "tbalance": _ZERO, "filler": ("char(84)", "null")})
BRANCHES = Table("pgbench_branches", {"bid": _NUMBER, "bbalance": _ZERO, "filler": ("char(88)", "null")})
HISTORY = Table(
    "pgbench_history",
    {
        "tid": _NUMBER,
        "bid": _ONE,
        "aid": _NUMBER,
        "delta": ("integer", "n % 10000 - 5000"),
        "mtime": ("timestamp", "now()"),
        "filler": ("char(22)", "null"),
    },
    has_key=False,
)

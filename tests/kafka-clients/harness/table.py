"""The table of clients by topic states and faults. A check fills one column, with all clients at the same time."""

import threading
from collections.abc import Callable

from .clients import CLIENTS
from .context import Context
from .driver import Driver
from .outcome import Failed, Skipped

# Held while the clients of a column run. The processes of several columns together would overload a small machine.
turn = threading.Lock()
# The cells by the names of check and client.
_columns: dict[str, dict[str, str]] = {}


class Column:
    """`drivers` has the clients that could be installed. One client's failure does not keep the others from running."""

    def __init__(self, context: Context, check: str, **options: str) -> None:
        self._check = check
        self._cells: dict[str, str] = {}
        self._remarks: list[str] = []
        self.drivers: list[Driver] = []
        for client in CLIENTS:
            try:
                self.drivers.append(Driver(context, client, options | {"group": client.name}))
            except Skipped as reason:
                self._fill(client.name, "skipped", str(reason))
        if not self.drivers:
            raise Skipped("\n".join(self._remarks))

    def judge(self, driver: Driver, verdict: Callable[[], str]) -> None:
        """Fills the client's cell. `verdict` returns its text, or raises `Failed`."""
        try:
            self._cells[driver.client.name] = verdict()
        except Failed as failure:
            self._fill(driver.client.name, "FAILED", str(failure))

    def finish(self) -> None:
        """Adds the column to the table. Fails the check if a client has failed, and skips it if one was missing."""
        _columns[self._check] = self._cells
        if "FAILED" in self._cells.values():
            raise Failed("\n".join(self._remarks))
        if self._remarks:
            raise Skipped("\n".join([f"passed with only {len(self.drivers)} clients", *self._remarks]))

    def _fill(self, client: str, cell: str, reason: str) -> None:
        self._cells[client] = cell
        self._remarks.append(f"{client} {cell}: {reason}")


def render(checks: list[str]) -> str:
    """Returns the finished columns as Markdown: a table for reading and one for writing, in the order of `checks`."""
    tables: dict[str, list[str]] = {}
    for name in checks:
        if name in _columns:
            tables.setdefault(name.split("/")[-2], []).append(name)
    return "".join(_markdown(title, names) + "\n" for title, names in tables.items())


def _markdown(title: str, checks: list[str]) -> str:
    rows = [[title, *(name.split("/")[-1] for name in checks)]]
    rows += [[client.name, *(_columns[name][client.name] for name in checks)] for client in CLIENTS]
    widths = [max(map(len, column)) for column in zip(*rows)]
    rows.insert(1, ["-" * width for width in widths])
    return "".join(f"| {' | '.join(map(str.ljust, row, widths))} |\n" for row in rows)

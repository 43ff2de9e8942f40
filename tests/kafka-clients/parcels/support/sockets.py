"""Counts the bytes of TCP connections as Linux does, without the headers of packets."""

import re
from collections.abc import Iterable

from harness import Context, expect
from harness.packages import tool


class Meter:
    """Counts from now on what the connections to these listeners carry, in both directions."""

    def __init__(self, context: Context, listeners: Iterable[str]) -> None:
        self._context = context
        self._filter = " or ".join(f"src {address} or dst {address}" for address in listeners)
        self._first = self._received()

    def read(self) -> int:
        """Linux forgets a closed connection. So that is an error."""
        now = self._received()
        closed = self._first.keys() - now.keys()
        expect(not closed, f"connections were closed, so their bytes are unknown: {closed}")
        return sum(count - self._first.get(ends, 0) for ends, count in now.items())

    def _received(self) -> dict[tuple[str, str], int]:
        """Returns the bytes that each socket has received, by its own and the other end's address."""
        command = [tool("ss"), "--tcp", "--info", "--numeric", "--no-header", "--oneline", "state", "established"]
        received = {}
        for line in self._context.run([*command, f"( {self._filter} )"]).splitlines():
            own, other = line.split()[2:4]
            found = re.search(r"bytes_received:(\d+)", line)
            received[own, other] = int(found[1]) if found else 0
        return received

"""Reads what `flowstone consume` prints, as soon as it does."""

import os
import select
import subprocess
from collections.abc import Iterator

from harness import Context, expect
from harness.cluster import Cluster


class Tail:
    """It sees only committed records."""

    def __init__(self, context: Context, cluster: Cluster, *arguments: str) -> None:
        with context.path("consume.err").open("wb") as errors:
            command = cluster.command("consume", *arguments)
            self._child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors)
        assert self._child.stdout
        self._output = self._child.stdout
        context.callback(self.close)

    def read(self, seconds: float) -> bytes:
        """Returns the next bytes, or none if that takes longer than `seconds`."""
        if not select.select([self._output], [], [], seconds)[0]:
            return b""
        data = os.read(self._output.fileno(), 1 << 20)
        expect(data, "`flowstone consume` has ended early")
        return data

    def lines(self) -> Iterator[bytes]:
        """Yields all lines, until the command ends."""
        yield from self._output
        expect(self._child.wait() == 0, "`flowstone consume` has failed")

    def close(self) -> None:
        self._child.kill()
        self._child.wait()
        self._output.close()

"""Writes the files of pipes, and runs them."""

import http.client
import json
import re
from pathlib import Path

from harness import Context, expect
from harness.cluster import Cluster
from harness.outcome import TIMEOUT
from harness.process import Process

from .postgres import Database


def from_postgres(context: Context, name: str, source: Database, tables: list[str], **more: str | bool) -> Path:
    """Returns the file of a pipe to the topics `NAME.public.TABLE`. `more` are further keys of `[from]`."""
    return _file(context, name, {"from": {"postgres": source.url, "tables": tables, **more}})


def to_postgres(context: Context, name: str, upstream: str, target: Database) -> Path:
    """Returns the file of a pipe from the topics of the pipe `upstream`."""
    return _file(context, name, {"from": {"topics": [topics_of(upstream)]}, "to": {"postgres": target.url}})


def topics_of(name: str) -> str:
    """Returns the pattern for the topics of a pipe or a connector."""
    return rf"{name}\.public\..*"


def _file(context: Context, name: str, sections: dict[str, dict[str, object]]) -> Path:
    lines = [f'name = "{name}"']
    for section, keys in sections.items():
        lines += [f"[{section}]", *(f"{key} = {json.dumps(value)}" for key, value in keys.items())]
    path: Path = context.path(f"{name}.toml")
    path.write_text("\n".join(lines) + "\n")
    return path


class Runner:
    """A process of `flowstone pipe run`. Its metrics keep their port over restarts."""

    def __init__(self, context: Context, cluster: Cluster, file: Path) -> None:
        self._context = context
        self._name = f"runner-{file.stem.partition('-')[2]}"
        self._address = f"127.0.0.1:{context.free_port()}"
        self._command = [cluster.program, "pipe", "run", file, "--metrics", self._address, "--server", cluster.servers]
        self.start()

    def start(self) -> None:
        self.process: Process = self._context.start(self._command, name=self._name)

    def wait_until_connected(self) -> None:
        self.process.wait_for_text(" goes from ")

    def stop(self) -> None:
        expect(self.process.stop() == 0, f"{self.process.name} has not stopped well: {self.process.errors()[-1000:]}")

    def metric(self, name: str) -> int | None:
        """Returns `flowstone_pipe_NAME`, if the runner has that now."""
        found = re.search(rf"^flowstone_pipe_{name}{{.*}} (\d+)$", self._get("/metrics"), re.MULTILINE)
        return int(found[1]) if found else None

    def records(self) -> int:
        """Returns how many records the process has committed."""
        return self.metric("records_total") or 0

    def readiness(self) -> str:
        """Returns `ready`, or what holds the runner up."""
        return self._get("/readyz").strip()

    def _get(self, path: str) -> str:
        """Returns nothing while the runner starts. Fails if it has ended."""
        self.process.expect_running()
        connection = http.client.HTTPConnection(self._address, timeout=TIMEOUT)
        try:
            connection.request("GET", path)
            return connection.getresponse().read().decode()
        except ConnectionError:
            return ""
        finally:
            connection.close()

"""The three kinds of lake, and the commands for a table in one."""

import contextlib
import signal
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from archive.support.bucket import Bucket
from harness import Context, wait_for
from harness.cluster import Cluster
from harness.process import Process
from systems.support import jvm
from systems.support.rest import Rest

from . import java

KEY, SECRET = "test", "test-secret"


@dataclass
class Lake:
    url: str
    flags: Sequence[object] = ()
    # The S3 server, if the files are in a bucket.
    endpoint: str | None = None
    # Inside this context, the lake's server answers nothing.
    away: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext


def directory(context: Context) -> Lake:
    return Lake(str(context.path("lake")))


def bucket(context: Context) -> Lake:
    server = Bucket(context)
    flags = ["--bucket-endpoint", server.endpoint, "--bucket-credentials", server.settings()["archive.credentials"]]
    return Lake(f"s3://{server.name}/lake", flags, server.endpoint, server.frozen)


def catalog(context: Context) -> Lake:
    """Starts Iceberg's own REST server, with its files in a directory. It gives a token to any client."""
    port, secret, class_path = context.free_port(), context.path("secret"), java.program("RestCatalog", java.CATALOG)
    secret.write_text(SECRET)
    server = jvm.start(context, "catalog", class_path, "RestCatalog", port, context.path("warehouse"))
    server.wait_until("its start", lambda: Rest(port).serves("/v1/config"), jvm.START_TIMEOUT)

    @contextlib.contextmanager
    def frozen() -> Iterator[None]:
        server.signal(signal.SIGSTOP)
        yield
        server.signal(signal.SIGCONT)

    return Lake(f"http://127.0.0.1:{port}", ["--catalog-client-id", KEY, "--catalog-secret-file", secret], away=frozen)


class Table:
    """The table of the topic `name`."""

    def __init__(self, context: Context, cluster: Cluster, lake: Lake, name: str) -> None:
        self._context, self._cluster, self.lake, self.name = context, cluster, lake, name

    def command(self, verb: str, *arguments: object) -> list[object]:
        return [
            "table",
            verb,
            self.name,
            *arguments,
            "--to" if verb == "run" else "--in",
            self.lake.url,
            *self.lake.flags,
        ]

    def json(self, verb: str, *arguments: object) -> Any:
        return self._cluster.json(*self.command(verb, *arguments))

    def describe(self) -> Any:
        return self.json("describe")

    def copy(self, *flags: object) -> int:
        """Copies the topic up to its end, and returns the number of new rows."""
        return self.json("run", "--once", *flags)["rows"]

    def writer(self, *flags: object) -> Process:
        return self._context.start(self._cluster.command(*self.command("run", *flags)), name="writer")

    def wait_until_current(self) -> None:
        wait_for("the table to catch up", lambda: all(it["lag"] == 0 for it in self.describe()["partitions"]), 600)

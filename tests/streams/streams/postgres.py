"""A PostgreSQL server on loopback."""

import os
import pwd
import shutil
import signal
import tempfile
from collections.abc import Sequence
from pathlib import Path

from harness import Context, Skipped, packages
from harness.process import Process


class Postgres:
    def __init__(self, context: Context, settings: Sequence[str] = ()) -> None:
        self._context = context
        self.programs = _programs()
        self.port = port = context.free_port()
        self.address = f"host=127.0.0.1 port={port} user=postgres"
        # Not in the check's directory, which the server's user may be unable to enter.
        data = context.enter_context(tempfile.TemporaryDirectory(prefix="flowstone-postgres-"))
        self.data = Path(data)
        as_user = []
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            user = pwd.getpwnam("nobody")
            os.chown(data, user.pw_uid, user.pw_gid)
            as_user = [packages.tool("setpriv"), f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
        options = ["--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]
        context.run([*as_user, self.programs / "initdb", *options, data], name="initdb", cwd="/")
        options = ["--listen_addresses=127.0.0.1", f"--port={port}", "--unix_socket_directories=", *settings]
        server = context.start([*as_user, self.programs / "postgres", "-D", data, *options], name="postgres", cwd="/")
        # Unlike SIGKILL, SIGQUIT lets the server end its children and free its shared memory.
        context.callback(server.wait)
        context.callback(server.signal, signal.SIGQUIT)
        server.wait_for_text("ready to accept connections")

    def session(self) -> Process:
        """Starts a `psql` that runs what it is sent, and ends at the first error."""
        options = ["--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--set=ON_ERROR_STOP=1"]
        return self._context.start([self.programs / "psql", *options, self.address])

    def query(self, statements: str) -> list[list[str]]:
        """Runs a script of `psql`, and returns the rows that it selects."""
        session = self.session()
        session.send(statements)
        return [line.split("|") for line in session.finish().splitlines()]


def _programs() -> Path:
    """Returns the folder with PostgreSQL's programs. Debian does not put the server on the PATH."""
    on_path = shutil.which("postgres")
    for server in [
        *([Path(on_path).resolve()] if on_path else []),
        *Path("/usr/lib/postgresql").glob("*/bin/postgres"),
    ]:
        if all(server.with_name(name).exists() for name in ("initdb", "psql")):
            return server.parent
    raise Skipped(
        "PostgreSQL is not installed: no `postgres`, `initdb` and `psql` on the PATH or in /usr/lib/postgresql"
    )

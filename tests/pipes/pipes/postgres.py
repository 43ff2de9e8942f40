"""A PostgreSQL server on loopback, which can be killed and started again."""

import contextlib
import os
import pwd
import shutil
import signal
import tempfile
from dataclasses import dataclass
from pathlib import Path

from harness import Context, Skipped, packages, wait_for
from harness.process import Process

# Seconds that a script may take. The longest make millions of rows.
SCRIPT_TIMEOUT = 1800


class Server:
    def __init__(self, context: Context, name: str, settings: dict[str, str]) -> None:
        self.context, self.name = context, name
        self.programs = _programs()
        self.port: int = context.free_port()
        # Not in the run's directory, which the server's user may be unable to enter.
        data = context.enter_context(tempfile.TemporaryDirectory(prefix="flowstone-postgres-"))
        as_user = []
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            user = pwd.getpwnam("nobody")
            os.chown(data, user.pw_uid, user.pw_gid)
            as_user = [packages.tool("setpriv"), f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
        options = ["--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]
        context.run([*as_user, self.programs / "initdb", *options, data], name="initdb", cwd="/")
        options = ["--listen_addresses=127.0.0.1", f"--port={self.port}", "--unix_socket_directories="]
        options += [f"--{key}={value}" for key, value in settings.items()]
        self._command = [*as_user, self.programs / "postgres", "-D", data, *options]
        self.start()

    def start(self) -> None:
        self.process: Process = self.context.start(self._command, name=self.name, cwd="/")
        # Unlike SIGKILL, SIGQUIT lets the server end its children and free its shared memory.
        self.context.callback(self.process.wait)
        self.context.callback(self.process.signal, signal.SIGQUIT)
        self.process.wait_for_text("ready to accept connections")

    def kill(self) -> None:
        """Ends the server and all its sessions as `kill -9` does."""
        # A stopped server starts no further child, and reaps none, so their ids stay theirs.
        self.process.signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)
        for pid in _living_children(self.process.pid):
            os.kill(pid, signal.SIGKILL)
        # The next server refuses to start while one of them has the shared memory.
        wait_for(f"the end of the sessions of {self.name}", lambda: not _living_children(self.process.pid))
        self.process.kill()

    def create(self, name: str) -> Database:
        Database(self, "postgres").query(f"create database {name}")
        return Database(self, name)


@dataclass(frozen=True)
class Database:
    server: Server
    name: str

    @property
    def url(self) -> str:
        return f"postgresql://postgres@127.0.0.1:{self.server.port}/{self.name}"

    def query(self, script: str) -> list[list[str]]:
        """Runs a script of `psql`, and returns the rows that it selects."""
        options = ["--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--set=ON_ERROR_STOP=1"]
        output = self.server.context.run([self.server.programs / "psql", *options, self.url], script, SCRIPT_TIMEOUT)
        return [line.split("|") for line in output.splitlines()]

    def value(self, script: str) -> str:
        [[value]] = self.query(script)
        return value

    def checksums(self, tables: list[str]) -> list[list[str]]:
        """Returns each table's name, its number of rows, and a checksum of them."""
        sums = "count(*), sum(hashtextextended(t::text, 0))"
        return self.query("".join(f"select '{table}', {sums} from {table} t;" for table in tables))

    def pgbench(self, scripts: dict[str, int], *options: str) -> Process:
        """Starts `pgbench` with these scripts, each with its weight."""
        files = []
        for script, weight in scripts.items():
            path = self.server.context.path("script.sql")
            path.write_text(script)
            files.append(f"--file={path}@{weight}")
        command = [self.server.programs / "pgbench", "--no-vacuum", *files, *options, self.url]
        process: Process = self.server.context.start(command)
        return process

    def drop(self) -> None:
        """Drops the database with its slots, as soon as their readers have gone."""
        slots = "from pg_replication_slots where database = current_database()"
        self.server.process.wait_until("idle slots", lambda: not self.query(f"select 1 {slots} and active"))
        self.query(f"select pg_drop_replication_slot(slot_name) {slots}")
        Database(self.server, "postgres").query(f"drop database {self.name} with (force)")


def _living_children(parent: int) -> list[int]:
    children = []
    for path in Path("/proc").glob("[0-9]*/stat"):
        # Other processes may end meanwhile.
        with contextlib.suppress(OSError):
            state, its_parent = path.read_text().rsplit(")", 1)[1].split()[:2]
            if int(its_parent) == parent and state != "Z":
                children.append(int(path.parent.name))
    return children


def _programs() -> Path:
    """Returns the folder with PostgreSQL's programs. Debian does not put the server on the PATH."""
    on_path = [Path(path).resolve() for path in [shutil.which("postgres")] if path]
    for server in [*on_path, *Path("/usr/lib/postgresql").glob("*/bin/postgres")]:
        if all(server.with_name(name).exists() for name in ("initdb", "psql", "pgbench", "pg_recvlogical")):
            return server.parent
    raise Skipped("PostgreSQL is neither on the PATH nor in /usr/lib/postgresql")

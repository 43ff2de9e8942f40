"""A temporary folder, and the commands that run in it."""

import contextlib
import os
import shlex
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO

REPOSITORY = Path(__file__).resolve().parents[3]
CACHE = REPOSITORY / "target/containers"
TIMEOUT = 180
INSTALL_TIMEOUT = 1800
# Ends a command's children with it, and keeps their mounts from the host.
CONFINED = ["setpriv", "--pdeathsig", "KILL", "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]


class Failed(Exception):
    """A check has failed."""


class Skipped(Exception):
    """This machine lacks something that all checks need."""


def expect(holds: object, otherwise: str) -> None:
    if not holds:
        raise Failed(otherwise)


def until[T](what: str, condition: Callable[[], T | None]) -> T:
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + TIMEOUT
    while not (result := condition()):
        expect(time.monotonic() < deadline, f"waited {TIMEOUT} s for {what}")
        time.sleep(0.5)
    return result


@dataclass
class Ended:
    code: int
    stdout: str
    stderr: str


class Workspace:
    """Its commands get no variable that configures Flowstone or Compose, and none of the user's profiles."""

    def __init__(self, folder: Path, name: str) -> None:
        self.folder = folder
        # Starts the name of every image, container, volume, network and cgroup of this run.
        self.name = name
        self.bin = folder / "bin"
        self.bin.mkdir()
        self.env = {key: value for key, value in os.environ.items() if not key.startswith(("FLOWSTONE_", "COMPOSE_"))}
        self.env.update(PATH=f"{self.bin}:{os.environ['PATH']}", XDG_CONFIG_HOME=str(folder))

    @contextlib.contextmanager
    def started(
        self, command: Sequence[str], output: IO[str] | int = subprocess.PIPE, cwd: Path | None = None
    ) -> Iterator[subprocess.Popen[str]]:
        """Starts a command that Ctrl-C does not reach. Kills it and its children at the end of the block."""
        with subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            cwd=cwd or self.folder,
            env=self.env,
            text=True,
            errors="replace",
            start_new_session=True,
        ) as process:
            try:
                yield process
            finally:
                # The id of a process that has been waited for may be another's by now.
                if process.returncode is None:
                    os.killpg(process.pid, signal.SIGKILL)

    def attempt(self, *command: str, stdin: str = "", cwd: Path | None = None, timeout: int = TIMEOUT) -> Ended:
        with self.started(command, cwd=cwd) as process:
            try:
                stdout, stderr = process.communicate(stdin, timeout)
            except subprocess.TimeoutExpired:
                return Ended(-signal.SIGKILL, "", f"no end after {timeout} s")
            return Ended(process.returncode, stdout, stderr)

    def run(self, *command: str, stdin: str = "", cwd: Path | None = None, timeout: int = TIMEOUT) -> str:
        """Runs a command that must succeed, and returns its stdout."""
        ended = self.attempt(*command, stdin=stdin, cwd=cwd, timeout=timeout)
        expect(ended.code == 0, f"{shlex.join(command)}\n{ended.stdout[-3000:]}{ended.stderr[-3000:]}")
        return ended.stdout

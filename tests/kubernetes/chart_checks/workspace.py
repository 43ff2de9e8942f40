"""A temporary folder, and the processes that run in it."""

import contextlib
import json
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[3]
CHART = str(REPOSITORY / "packaging/helm/flowstone")
TIMEOUT = 240

Json = dict[str, Any]


class Failed(Exception):
    """A check has failed."""


def expect(holds: object, otherwise: str) -> None:
    if not holds:
        raise Failed(otherwise)


def expect_in(part: str, text: str) -> None:
    expect(part in text, f"`{part}` is not in:\n{text}")


def until[T](what: str, condition: Callable[[], T | None]) -> T:
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + TIMEOUT
    while not (result := condition()):
        expect(time.monotonic() < deadline, f"waited {TIMEOUT} s for {what}")
        time.sleep(0.5)
    return result


def kill(process: subprocess.Popen) -> None:
    """Ends a process of `Workspace.start` with its children."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Workspace:
    """Its commands get an environment of their own, so that they cannot find the user's clusters or proxies."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.logs = folder / "logs"
        self.logs.mkdir()
        self.kubeconfig = folder / "kubeconfig"
        self.env = {"PATH": os.environ["PATH"], "HOME": str(folder), "KUBECONFIG": str(self.kubeconfig)}
        self._started: list[subprocess.Popen] = []
        self._is_stopped = False
        # Guards the two fields above: pods start processes from their own threads.
        self._lock = threading.Lock()

    def attempt(self, command: Sequence[str], stdin: str = "") -> subprocess.CompletedProcess:
        context: Json = {"cwd": self.folder, "env": self.env, "timeout": TIMEOUT}
        try:
            return subprocess.run(command, check=False, input=stdin, capture_output=True, text=True, **context)
        except subprocess.TimeoutExpired:
            raise Failed(f"no end after {TIMEOUT} s: {' '.join(command)}") from None

    def run(self, command: Sequence[str], stdin: str = "") -> str:
        """Runs a command that must succeed, and returns its stdout."""
        ended = self.attempt(command, stdin)
        expect(ended.returncode == 0, f"{' '.join(command)}\n{ended.stdout}{ended.stderr}")
        return ended.stdout

    def refusal(self, command: Sequence[str]) -> str:
        """Runs a command that must fail, and returns its stderr."""
        ended = self.attempt(command)
        expect(ended.returncode != 0, f"should have failed: {' '.join(command)}")
        return ended.stderr

    def start(self, log: str, command: Sequence[str]) -> subprocess.Popen:
        """Starts a command in the background. Its output is appended to the log of this name."""
        with self._lock, (self.logs / log).open("ab") as output:
            expect(not self._is_stopped, "the checks have ended")
            streams: Json = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            self._started.append(subprocess.Popen(command, env=self.env, start_new_session=True, **streams))
            return self._started[-1]

    def log(self, name: str) -> str:
        return (self.logs / name).read_text()

    def values(self, values: Json) -> list[str]:
        """Returns the flags that give Helm these values. The next call replaces them."""
        file = self.folder / "values.json"
        file.write_text(json.dumps(values))
        return ["--values", str(file)]

    def stop_all(self) -> None:
        with self._lock:
            self._is_stopped = True
        for process in reversed(self._started):
            # The id of a process that ended long ago may be another's by now.
            if process.returncode is None:
                kill(process)

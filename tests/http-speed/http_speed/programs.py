"""Runs the programs that are measured or that make load: brokers, commands, wrk and Chromium."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).resolve().parents[1]
TIMEOUT = 300


class Failed(Exception):
    """A measurement has no valid result."""


def expect(holds: object, otherwise: str) -> None:
    if not holds:
        raise Failed(otherwise)


def free_addresses(count: int) -> list[str]:
    with contextlib.ExitStack() as held:
        sockets = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{bound.getsockname()[1]}" for bound in sockets]


class Broker:
    """One broker on loopback. Its commands get an environment without the user's profiles and proxies."""

    def __init__(self, program: str, folder: Path, client: str, http: str) -> None:
        self.program = program
        self.folder = folder
        self.http = http
        self.api = f"http://{http}/api/v1"
        self.env = {"PATH": os.environ["PATH"], "HOME": str(folder), "FLOWSTONE_SERVER": client, "FLOWSTONE": program}

    def run(self, *command: object) -> str:
        """Runs a command that must succeed, and returns its stdout."""
        words = [str(word) for word in command]
        ended = subprocess.run(words, env=self.env, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        expect(ended.returncode == 0, f"{' '.join(words)[:300]}\n{ended.stderr}")
        return ended.stdout

    def shell(self, script: str) -> str:
        return self.run("bash", "-o", "pipefail", "-c", script)

    def flowstone(self, *arguments: object) -> str:
        return self.run(self.program, *arguments)

    def curl(self, path: str, *options: str) -> str:
        return self.run("curl", "--silent", "--show-error", "--fail", *options, f"{self.api}/{path}")

    def bench(self, *options: object) -> dict[str, Any]:
        """Returns the report of `flowstone bench produce`, which writes to a temporary topic."""
        report: dict[str, Any] = json.loads(self.flowstone("bench", "produce", "-o", "json", *options))
        expect(report["errors"] == 0, f"flowstone bench had errors: {report}")
        return report

    def wrk(self, route: str, body: str, records: int, connections: int, seconds: int) -> dict[str, float]:
        """Posts `body`, which has this many records, to a route of a temporary topic. Returns what post.lua prints."""
        (self.folder / "body").write_text(body)
        self.flowstone("topic", "create", "posted")
        url = f"{self.api}/topics/posted/{route}"
        options = ["--threads", 1, "--connections", connections, "--duration", seconds, "--timeout", 30]
        printed = self.run("wrk", *options, "--script", FOLDER / "post.lua", url, "--", self.folder / "body")
        report: dict[str, float] = json.loads(printed.splitlines()[-1])
        expect(report["requests"] > 0 and report["errors"] == 0, f"requests failed:\n{printed}")
        stored = int(self.flowstone("consume", "posted", "--from", "-1", "-n", 1, "-f", "%o")) + 1
        expect(stored >= report["requests"] * records, f"only {stored} records are stored:\n{printed}")
        self.flowstone("topic", "delete", "posted", "--yes", "--now")
        return report


@contextlib.contextmanager
def running_broker(program: str, has_console: bool = True) -> Iterator[Broker]:
    """Runs a broker with an empty directory. Without the console it has neither the HTTP port nor a history."""
    client, peer, admin, http = free_addresses(4)
    with tempfile.TemporaryDirectory(prefix="flowstone-http-speed-") as folder:
        broker = Broker(program, Path(folder), client, http)
        keys = {"NODE__DATA_DIR": f"{folder}/data", "LIMITS__TOPICS": "20000", "LOG__LEVEL": "error"}
        keys |= {"LISTEN__CLIENT": client, "LISTEN__PEER": peer, "LISTEN__ADMIN": admin}
        keys |= {"LISTEN__HTTP": http} if has_console else {"LIMITS__HISTORY_BYTES": "0"}
        env = {f"FLOWSTONE_{key}": value for key, value in keys.items()}
        with subprocess.Popen(
            [program, "broker", "--config", os.devnull], env=env, stdout=subprocess.DEVNULL
        ) as process:
            try:
                deadline = time.monotonic() + TIMEOUT
                while True:
                    with contextlib.suppress(Failed):
                        broker.flowstone("cluster", "health")
                        break
                    expect(process.poll() is None and time.monotonic() < deadline, "the broker did not start")
                    time.sleep(0.1)
                yield broker
            finally:
                process.kill()


class Browser:
    """Chromium, through tabs.mjs."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def open(self, broker: Broker, view: str, selector: str) -> float:
        """Opens a view of the console, and returns the milliseconds until it shows `selector`."""
        return self._ask([f"http://{broker.http}", view, selector])

    def close_tabs(self) -> None:
        self._ask([])

    def _ask(self, words: list[str]) -> float:
        assert self._process.stdin and self._process.stdout
        print(json.dumps(words), file=self._process.stdin, flush=True)
        answer = self._process.stdout.readline()
        expect(answer, "the browser has ended")
        return float(answer)


@contextlib.contextmanager
def running_browser() -> Iterator[Browser]:
    installed = subprocess.run([FOLDER.parent / "console/run", "--install"], check=False)
    chromium = shutil.which(os.environ.get("CHROMIUM", "chromium"))
    expect(installed.returncode == 0 and chromium, "no Chromium; install it, or name it in CHROMIUM")
    command, env = ["node", str(FOLDER / "tabs.mjs")], os.environ | {"CHROMIUM": str(chromium)}
    # The browser ends when its input closes.
    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield Browser(process)

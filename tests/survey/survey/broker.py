"""A broker, with the command line and the HTTP API as its clients."""

import contextlib
import json
import re
import shutil
import time
import urllib.parse
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import Any

from .inputs import SCHEMAS, orders, written
from .measuring import PORT, SITE, Line, Work, Wrong, command, expect, first_group, line, output, prints, start, until


class Broker:
    def __init__(self, *settings: str, number: int = 0, name: str | None = None, waits: bool = True) -> None:
        self.port, name = PORT + 10 * number, name or f"broker-{number}"
        self.server, self.kafka = f"127.0.0.1:{self.port}", f"127.0.0.1:{self.port + 3}"
        self.web = HTTPConnection("127.0.0.1", self.port + 4, timeout=120)
        listeners = [
            f"listen.{kind}=127.0.0.1:{self.port + at}"
            for at, kind in enumerate(["client", "peer", "admin", "kafka", "http"])
        ]
        settings = (
            *listeners,
            f"node.data_dir={SITE.folder / name}",
            "listen.local=off",
            "cluster.undelete_window=0s",
            "cluster.internal_partitions=3",
            "group.initial_delay=0s",
            "storage.busy_poll=false",
            "limits.scrub_bytes_per_second=0",
            *settings,
        )
        (SITE.folder / "empty.toml").touch()
        self.process = start(
            SITE.program,
            "broker",
            "--config",
            SITE.folder / "empty.toml",
            *(part for it in settings for part in ("--set", it)),
            stdout=f"{name}.out",
            stderr=f"{name}.err",
        )
        if waits:
            self.await_start()

    def await_start(self) -> None:
        until(lambda: self.admin("/readyz") is not None, "the broker's start", 60)
        expect(self.process.poll(), None, "the broker's exit code")

    def admin(self, path: str) -> str | None:
        with contextlib.suppress(OSError), contextlib.closing(HTTPConnection("127.0.0.1", self.port + 2)) as link:
            link.request("GET", path)
            answer = link.getresponse()
            return answer.read().decode() if answer.status == 200 else None
        return None

    def metric(self, name: str) -> float:
        return sum(
            map(float, re.findall(rf"^flowstone_{name}(?:{{.*}})? (\S+)$", self.admin("/metrics") or "", re.MULTILINE))
        )

    def processor_time(self) -> float:
        return time.clock_gettime(
            ~self.process.pid << 3 | 2
        )  # The id of the process's clock, as in clock_getcpuclockid.

    def peak(self) -> int:
        return 1024 * int(first_group(r"VmHWM:\s*(\d+)", Path(f"/proc/{self.process.pid}/status").read_text()))

    def __call__(self, *arguments: object, **options: Any) -> None:
        command(SITE.program, "--server", self.server, *arguments, **options)

    def json(self, *arguments: object, **options: Any) -> Any:
        self(*arguments, "-o", "json", **options)
        return json.loads(output())

    def kcat(self, *arguments: object, **options: Any) -> None:
        command("kcat", "-q", "-b", self.kafka, *arguments, **options)

    def request(
        self,
        path: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
        method: str | None = None,
        **query: Any,
    ) -> HTTPResponse:
        headers = headers or {}
        url = (
            "/api/v1"
            + path
            + ("?" + urllib.parse.urlencode(query, doseq=True, quote_via=urllib.parse.quote) if query else "")
        )
        if isinstance(body, dict):
            body, headers = json.dumps(body).encode(), {"Content-Type": "application/json", **headers}
        self.web.request(method or ("GET" if body is None else "POST"), url, body, headers)
        answer = self.web.getresponse()
        if answer.status >= 300:
            raise Wrong(f"status {answer.status} of {url[:80]}: {answer.read()[:300]!r}")
        return answer

    def http(self, *arguments: Any, **options: Any) -> Any:
        return json.loads(self.request(*arguments, **options).read())

    def download(self, *arguments: Any, **options: Any) -> None:
        with open(SITE.folder / "out", "wb") as file:
            shutil.copyfileobj(self.request(*arguments, **options), file, 1 << 20)

    def topic(self, name: str, partitions: int = 8, *settings: str) -> None:
        """Creates a topic anew."""
        self("topic", "delete", name, "--yes", exits=(0, 3))
        self("topic", "create", name, "-p", partitions, *(part for it in settings for part in ("-c", it)))

    def fill(self, name: str, count: int, *flags: str) -> None:
        self("produce", name, "-k", "|", *flags, stdin=orders(count, "keyed"))

    def has(self, name: str, count: int) -> Work:
        def ends() -> int:
            return sum(it["high_watermark"] for it in self.json("topic", "describe", name)["partitions"])

        return lambda: expect(ends(), count, "records stored")


def register(broker: Broker, topic: str, kind: str) -> None:
    broker("schema", "create", f"{topic}-value", "-", "--format", kind, stdin=written("schema", SCHEMAS[kind]))


def bare_read(broker: Broker, topic: str) -> Line | None:
    """The floor of all that reads a topic: each record is fetched and looked at, and none is printed."""
    return line("bare read", lambda: broker("consume", topic, "-e", "-f", ""), broker, check=prints(0))

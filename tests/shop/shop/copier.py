"""The mirror from the primary to the standby, and its copier."""

import json
import time
from typing import Any

from harness import Context, expect
from harness.outcome import TIMEOUT
from harness.paths import FLOWSTONE
from harness.process import Process

from .site import Site


class Copier:
    def __init__(self, context: Context, name: str, source: Site, destination: Site) -> None:
        self._context, self.name, self._source, self._destination = context, name, source, destination
        self._file = context.path(f"{name}.toml")
        self._process: Process | None = None

    def command(self, verb: str, *options: str) -> Process:
        """Starts `flowstone mirror VERB FILE`. The file names the brokers that the clusters have now."""
        certificate, key = self._source.certificates.users["copier"]
        login = {"ca": self._source.certificates.ca, "certificate": certificate, "key": key}
        source = {"kafka": self._source.addresses("kafka")}
        destination = {"server": self._destination.servers}
        keys: dict[str, object] = {"name": self.name, "everything": True}
        keys |= {f"from.{name}": value for name, value in (source | login).items()}
        keys |= {f"to.{name}": value for name, value in (destination | login).items()}
        self._file.write_text("".join(f"{name} = {json.dumps(value, default=str)}\n" for name, value in keys.items()))
        return self._context.start([FLOWSTONE, "mirror", verb, self._file, *options], name=f"mirror-{verb}")

    def start(self) -> None:
        self._process = self.command("run")

    def kill(self) -> None:
        if self._process:
            self._process.expect_running()
            self._process.kill()
        self._process = None

    def describe(self) -> dict[str, Any]:
        return self._destination.api.call("GET", f"mirrors/{self.name}", also=[404]).body

    def recovery_point(self) -> float:
        return (self.describe().get("synced_at_ms") or 0) / 1000

    def wait_until_synced(self, moment: float) -> None:
        assert self._process
        deadline = time.monotonic() + TIMEOUT
        while self.recovery_point() <= moment:
            self._process.expect_running()
            if time.monotonic() > deadline:
                shown = self._destination.cli("mirror", "describe", self.name)
                raise self._process.failure(f"has not synced within {TIMEOUT} s:\n{shown}")
            time.sleep(1)

    def expect_no_problem(self) -> None:
        mirror = self.describe()
        stops = [row["stopped"] for topic in mirror["topics"] for row in topic["partitions"] if row["stopped"]]
        expect(not mirror["problems"] and not stops, f"the mirror reports {mirror['problems'] + stops}")

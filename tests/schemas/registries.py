"""Starts Flowstone's schema registry and Karapace on loopback, and sends them requests."""

import http.client
import json
import os
import shlex
from dataclasses import dataclass
from typing import Any

from common import Context, Skipped, expect

TIMEOUT = 60


@dataclass(frozen=True)
class Answer:
    status: int
    body: Any

    @property
    def code(self) -> int:
        """Returns 200, or Confluent's code of the error."""
        has_code = self.status != 200 and isinstance(self.body, dict) and "error_code" in self.body
        return int(self.body["error_code"]) if has_code else self.status


class Registry:
    """One connection to a registry."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._connection = http.client.HTTPConnection(address, timeout=TIMEOUT)

    def send(self, method: str, path: str, body: Any = None) -> Answer:
        headers = {"Content-Type": "application/vnd.schemaregistry.v1+json"}
        self._connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
        response = self._connection.getresponse()
        text = response.read().decode()
        if response.status == 500:
            # Karapace closes the connection then, without a header that says so.
            self.reconnect()
        try:
            return Answer(response.status, json.loads(text))
        except ValueError:
            return Answer(response.status, text)

    def ok(self, method: str, path: str, body: Any = None) -> Any:
        answer = self.send(method, path, body)
        expect(answer.status == 200, f"{method} {path}: {answer}")
        return answer.body

    def reconnect(self) -> None:
        self._connection.close()

    def takes_changes(self) -> bool:
        try:
            return self.send("PUT", "/config", {"compatibility": "BACKWARD"}).status == 200
        except OSError:
            self.reconnect()
            return False


def flowstone(context: Context) -> tuple[Registry, Any]:
    """Starts a cluster of one broker, and returns its registry and the `Broker`."""
    registry = Registry(f"127.0.0.1:{context.free_port()}")
    [broker] = context.cluster(1, {"listen.http": registry.address, "log.level": "warn"}).brokers
    broker.process.wait_until("the registry", registry.takes_changes)
    return registry, broker


def karapace_command() -> list[str]:
    """Returns the command that KARAPACE names. Karapace is not on PyPI, so it cannot be installed here."""
    if command := shlex.split(os.environ.get("KARAPACE", "")):
        return command
    raise Skipped("KARAPACE is not set to a command such as `venv/bin/python -m karapace`")


def karapace(context: Context, kafka: str) -> Registry:
    """Starts Karapace, which keeps its topic `_schemas` at the Kafka address `kafka`."""
    port = context.free_port()
    settings = {"HOST": "127.0.0.1", "PORT": port, "BOOTSTRAP_URI": kafka, "KARAPACE_REGISTRY": "true"}
    settings |= {"REGISTRY_HOST": "127.0.0.1", "REGISTRY_PORT": port}
    settings |= {"LOG_LEVEL": "WARNING", "WAITING_TIME_BEFORE_ACTING_AS_MASTER_MS": 100}
    # Without the caller's environment, it reports to no statsd, Sentry or OpenTelemetry.
    environment = [f"PATH={os.environ['PATH']}", *(f"KARAPACE_{key}={value}" for key, value in settings.items())]
    process = context.start(["env", "-i", *environment, *karapace_command()], name="karapace")
    registry = Registry(f"127.0.0.1:{port}")
    process.wait_until("Karapace", registry.takes_changes)
    return registry

"""A lasting connection to the HTTP API and the schema registry of a cluster."""

import http.client
import json
import ssl
import time
from collections.abc import Callable, Container
from typing import Any, NamedTuple

from harness import expect
from harness.outcome import TIMEOUT


class Answer(NamedTuple):
    status: int
    body: Any
    tag: str


class Api:
    """For one thread. A path without a leading slash is below `/api/v1/`."""

    def __init__(self, addresses: Callable[[], list[str]], tls: ssl.SSLContext) -> None:
        self._addresses, self._tls = addresses, tls
        self._connection: http.client.HTTPSConnection | None = None
        self._turn = 0

    def get(self, path: str) -> Any:
        return self.call("GET", path).body

    def post(self, path: str, body: object = None) -> Any:
        return self.call("POST", path, body).body

    def call(
        self,
        method: str,
        path: str,
        body: object = None,
        headers: dict[str, str] | None = None,
        also: Container[int] = (),
    ) -> Answer:
        """Tries the brokers in turn while the error is retriable. Fails unless the status is 2xx or in `also`."""
        deadline = time.monotonic() + TIMEOUT
        while (answer := self._try(method, path, body, headers or {})).status in (503, 504):
            expect(time.monotonic() < deadline, f"{method} {path} failed for {TIMEOUT} s: {answer.body}")
            self.close()
            time.sleep(0.5)
        expect(answer.status < 300 or answer.status in also, f"{method} {path} got {answer.status}: {answer.body}")
        return answer

    def close(self) -> None:
        if self._connection:
            self._connection.close()
        self._connection = None

    def _try(self, method: str, path: str, body: object, headers: dict[str, str]) -> Answer:
        if not self._connection:
            self._turn += 1
            addresses = self._addresses()
            address = addresses[self._turn % len(addresses)]
            self._connection = http.client.HTTPSConnection(address, timeout=TIMEOUT, context=self._tls)
        try:
            url = path if path.startswith("/") else f"/api/v1/{path}"
            text = None if body is None else json.dumps(body)
            self._connection.request(method, url, text, {"Content-Type": "application/json"} | headers)
            response = self._connection.getresponse()
            return Answer(response.status, json.loads(response.read() or "null"), response.getheader("ETag", ""))
        except (OSError, http.client.HTTPException) as error:
            return Answer(503, repr(error), "")

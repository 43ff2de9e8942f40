"""An HTTP proxy that makes an S3 server on loopback as slow as a cloud's, and counts the requests."""

import contextlib
import http.client
import http.server
import socket
import threading
import time
import urllib.parse
from collections.abc import Iterator
from typing import NamedTuple

from harness import Context

# Seconds that are added to a request. A listing and a deletion wait as long as a get.
PUT_DELAY, GET_DELAY = 0.15, 0.06


class Request(NamedTuple):
    # `put`, `get`, `list` or `delete`.
    kind: str
    # 0 if the request got no answer.
    status: int
    seconds: float


class Distance(http.server.ThreadingHTTPServer):
    """Passes requests from `endpoint` on to the server. `requests` has those that have ended or were held."""

    request_queue_size = 128

    def __init__(self, context: Context, server: str) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.target = urllib.parse.urlsplit(server).netloc
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        self.requests: list[Request] = []
        self.is_away = False
        threading.Thread(target=self.serve_forever, daemon=True).start()
        context.callback(self.server_close)
        context.callback(self.shutdown)

    def count(self, kind: str, status: int) -> int:
        return sum(1 for request in self.requests if request[:2] == (kind, status))

    @contextlib.contextmanager
    def away(self) -> Iterator[None]:
        """Answers no request. That is worse for a broker than a refusal, since it has to wait."""
        self.is_away = True
        try:
            yield
        finally:
            self.is_away = False


class _Connection(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Distance

    def handle(self) -> None:
        self._target = http.client.HTTPConnection(self.server.target)
        # A broker may close the connection at any moment.
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(self._target):
            super().handle()

    def _pass_on(self) -> None:
        began, kind = time.monotonic(), self._kind()
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.server.is_away:
            self.server.requests.append(Request(kind, 0, 0))
            self.connection.recv(1, socket.MSG_PEEK)
            self.close_connection = True
            return
        time.sleep(PUT_DELAY if kind == "put" else GET_DELAY)
        # The signature covers the header `Host`, so that stays as it is.
        self._target.request(self.command, self.path, body, dict(self.headers))
        response = self._target.getresponse()
        content = response.read()
        self.server.requests.append(Request(kind, response.status, time.monotonic() - began))
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", response.getheader("Content-Length") or str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_PUT = do_GET = do_HEAD = do_POST = do_DELETE = _pass_on

    def _kind(self) -> str:
        query = urllib.parse.parse_qs(urllib.parse.urlsplit(self.path).query, keep_blank_values=True)
        if self.command == "DELETE" or "delete" in query:
            return "delete"
        if "list-type" in query:
            return "list"
        return "put" if self.command in ("PUT", "POST") else "get"

"""An HTTP proxy before an S3 server that refuses a share of all requests, as a busy store does."""

import collections
import contextlib
import http.client
import random
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from harness import Context

# A status with its code. Without a status, the server carries the request out, and its answer is lost.
REFUSALS = [(503, "SlowDown"), (500, "InternalError"), (0, "")]


class Refusing(ThreadingHTTPServer):
    """Serves at `endpoint` until the check ends. `requests` and `refused` count by method."""

    request_queue_size = 256

    def __init__(self, context: Context, server: str, share: float) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.endpoint = f"http://127.0.0.1:{self.server_address[1]}"
        self.target = server.removeprefix("http://")
        self.requests: collections.Counter[str] = collections.Counter()
        self.refused: collections.Counter[str] = collections.Counter()
        self._share, self._random, self._lock = share, random.Random(1), threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()
        context.callback(self.server_close)
        context.callback(self.shutdown)

    def draw(self, method: str) -> tuple[int, str] | None:
        """Counts a request, and returns its refusal if it gets one."""
        with self._lock:
            self.requests[method] += 1
            if self._random.random() >= self._share:
                return None
            self.refused[method] += 1
            return self._random.choice(REFUSALS)

    def handle_error(self, *_: Any) -> None:
        """Brokers are killed in the middle of requests."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Refusing

    def log_message(self, *_: Any, **__: Any) -> None:
        pass

    def _serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        refusal = self.server.draw("LIST" if "list-type" in self.path else self.command)
        if refusal and refusal[0]:
            self._answer(refusal[0], [], f"<Error><Code>{refusal[1]}</Code></Error>".encode())
            return
        with contextlib.closing(http.client.HTTPConnection(self.server.target)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            answer = connection.getresponse()
            if refusal:
                self.close_connection = True
            else:
                self._answer(answer.status, answer.getheaders(), answer.read())

    def _answer(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = _serve

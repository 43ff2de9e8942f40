"""A TCP relay that delays each request, as the distance to a cloud does."""

import contextlib
import socket
import threading
import time
import urllib.parse

from harness import Context

BUFFER_BYTES = 1 << 20


def delayed(context: Context, endpoint: str, seconds: float) -> str:
    """Returns an endpoint that passes each request without a body on to `endpoint` after `seconds`."""
    listener = context.enter_context(socket.create_server(("127.0.0.1", 0)))
    port = urllib.parse.urlsplit(endpoint).port

    def accept() -> None:
        with contextlib.suppress(OSError):
            while True:
                client, server = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
                threading.Thread(target=_copy, args=(client, server, seconds), daemon=True).start()
                threading.Thread(target=_copy, args=(server, client, 0), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return f"http://127.0.0.1:{listener.getsockname()[1]}"


def _copy(source: socket.socket, sink: socket.socket, seconds: float) -> None:
    buffer = memoryview(bytearray(BUFFER_BYTES))
    with contextlib.suppress(OSError), sink:
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while length := source.recv_into(buffer):
            if seconds and buffer[:4] == b"GET ":
                time.sleep(seconds)
            sink.sendall(buffer[:length])
        sink.shutdown(socket.SHUT_RDWR)

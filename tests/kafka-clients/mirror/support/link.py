"""A TCP relay on loopback that behaves like a long link: it has a delay and a bandwidth, and it can be cut."""

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Callable

from harness import Context
from harness.cluster import Broker

CHUNK_BYTES = 64 << 10
# Seconds of traffic that may wait in front of the link, as in a router's buffer.
QUEUE_SECONDS = 0.02


class Link:
    """Forwards connections from `address` to `target`. All of them share the bandwidth of each direction."""

    def __init__(self, context: Context, target: str) -> None:
        host, port = target.rsplit(":", 1)
        self._target = (host, int(port))
        self._listener = context.enter_context(socket.create_server(("127.0.0.1", 0)))
        context.callback(self._listener.shutdown, socket.SHUT_RDWR)
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.round_trip = 0.0
        self.bytes_per_second = float("inf")
        # Counts cuts and repairs. It is odd while the link is cut.
        self._changes = 0
        self._refuses = False
        # For each direction, the time at which the link has sent all that it has accepted.
        self._free_at = [0.0, 0.0]
        self._lock = threading.Lock()
        _spawn(self._accept)

    @classmethod
    def before(cls, context: Context, broker: Broker, listener: str) -> Link:
        """Restarts a broker so that the clients of its listener `client` or `kafka` come through a new link."""
        link = cls(context, getattr(broker, listener))
        broker.settings[f"advertise.{listener}"] = link.address
        broker.restart()
        return link

    def cut(self, refuses: bool = False) -> None:
        """Silences the open connections for good. New ones are silent too, or with `refuses` are closed at once."""
        self._changes |= 1
        self._refuses = refuses

    def repair(self) -> None:
        self._changes += self._changes & 1
        self._refuses = False

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                _spawn(self._serve, self._listener.accept()[0])

    def _serve(self, client: socket.socket) -> None:
        began = self._changes
        with contextlib.suppress(OSError), client:
            if began & 1:
                while not self._refuses and client.recv(CHUNK_BYTES):
                    pass
                return
            with socket.create_connection(self._target) as server:
                requests = _spawn(self._carry, client, server, 0, began)
                self._carry(server, client, 1, began)
                requests.join()

    def _carry(self, source: socket.socket, sink: socket.socket, direction: int, began: int) -> None:
        # Each chunk with the time of its arrival. An empty chunk is the end.
        under_way: queue.Queue[tuple[float, bytes]] = queue.Queue(maxsize=256)
        delivery = _spawn(self._deliver, under_way, sink, began)
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := source.recv(CHUNK_BYTES):
                with self._lock:
                    sent_at = max(self._free_at[direction], time.monotonic()) + len(chunk) / self.bytes_per_second
                    self._free_at[direction] = sent_at
                under_way.put((sent_at + self.round_trip / 2, chunk))
                _sleep_until(sent_at - QUEUE_SECONDS)
        under_way.put((0, b""))
        delivery.join()

    def _deliver(self, under_way: queue.Queue[tuple[float, bytes]], sink: socket.socket, began: int) -> None:
        while True:
            arrival, chunk = under_way.get()
            _sleep_until(arrival)
            with contextlib.suppress(OSError):
                if self._changes == began and chunk:
                    sink.sendall(chunk)
                elif self._changes == began:
                    sink.shutdown(socket.SHUT_WR)
            if not chunk:
                return


def _sleep_until(moment: float) -> None:
    if (left := moment - time.monotonic()) > 0:
        time.sleep(left)


def _spawn(function: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread

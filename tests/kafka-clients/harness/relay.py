"""A TCP relay in front of a broker that can drop the broker's responses."""

import contextlib
import socket
import threading


class Relay:
    """Forwards connections from `address` to `target`. While `drops_responses` is set, only requests get through."""

    def __init__(self, context, target):
        self._target = tuple(target.split(":"))
        self._listener = context.enter_context(socket.create_server(("127.0.0.1", 0)))
        context.callback(self._listener.shutdown, socket.SHUT_RDWR)
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.drops_responses = False
        self.dropped_bytes = 0
        _spawn(self._accept)

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                _spawn(self._serve, self._listener.accept()[0])

    def _serve(self, client):
        with contextlib.suppress(OSError), client, socket.create_connection(self._target) as broker:
            requests = _spawn(self._copy, client, broker, False)
            self._copy(broker, client, True)
            requests.join()

    def _copy(self, source, sink, is_response):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                if is_response and self.drops_responses:
                    self.dropped_bytes += len(data)
                else:
                    sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


def _spawn(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread

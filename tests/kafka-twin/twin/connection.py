"""One connection to one server."""

import contextlib
import socket
import struct
import time
from collections.abc import Callable
from typing import Any

from harness.outcome import TIMEOUT, Failed

from .codec import Codec
from .schemas import Schemas
from .values import Struct
from .wire import Malformed, Reader

CLIENT_ID = b"twin"
# Stands in the field `error_code` of a response if the server closed the connection instead of responding.
CLOSED = "CONNECTION_CLOSED"


class Connection:
    """Connects when it is first used, and again after the server has closed the connection."""

    def __init__(self, schemas: Schemas, side: str, address: str) -> None:
        self._schemas = schemas
        self._side = side
        self._address = address
        self._socket: socket.socket | None = None
        self._correlation_id = 0
        self.client_id = CLIENT_ID

    def close(self) -> None:
        if self._socket:
            self._socket.close()
            self._socket = None

    def call(self, api: str, version: int, **fields: Any) -> Struct:
        return self.start(api, version, fields)()

    def start(self, api: str, version: int, fields: dict[str, Any]) -> Callable[[], Struct]:
        """Sends a request. Returns a function that waits for the response."""
        codec = Codec(self._schemas, f"{api}Request", version)
        self._correlation_id = correlation_id = self._correlation_id + 1
        key = self._schemas.messages[f"{api}Request"].api_key
        header = struct.pack(">hhih", key, version, correlation_id, len(self.client_id)) + self.client_id
        self.write_frame(header + b"\0" * codec.is_flexible + codec.encode(fields, self._side))
        if api == "Produce" and fields.get("acks", 0) == 0:
            return Struct
        return lambda: self._read_response(api, version, correlation_id)

    def write_frame(self, data: bytes) -> None:
        if not self._socket:
            host, port = self._address.split(":")
            self._socket = socket.create_connection((host, int(port)), TIMEOUT)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # The next read reports a closed connection.
        with contextlib.suppress(ConnectionError):
            self._socket.sendall(struct.pack(">i", len(data)) + data)

    def read_frame(self) -> bytes | None:
        """Returns `None` if the server has closed the connection."""
        try:
            return self._read(*struct.unpack(">i", self._read(4)))
        except ConnectionError:
            self.close()
            return None
        except TimeoutError:
            raise Failed(f"{self._side} did not respond within {TIMEOUT} s") from None

    def _read(self, count: int) -> bytes:
        data = bytearray()
        while len(data) < count:
            if not self._socket or not (part := self._socket.recv(count - len(data))):
                raise ConnectionError
            data += part
        return bytes(data)

    def _read_response(self, api: str, version: int, correlation_id: int) -> Struct:
        if (frame := self.read_frame()) is None:
            return Struct(error_code=CLOSED)
        # A server refuses a version of `ApiVersions` with a response of version 0.
        if (
            api == "ApiVersions"
            and self._schemas.errors.get(int.from_bytes(frame[4:6], "big")) == "UNSUPPORTED_VERSION"
        ):
            version = 0
        codec, reader = Codec(self._schemas, f"{api}Response", version), Reader(frame)
        try:
            if reader.unpack(">i") != (correlation_id,):
                raise Malformed("it has the correlation id of another request")
            if codec.is_flexible and api != "ApiVersions":
                reader.take(1)
            response = codec.decode(reader)
            if reader.remaining():
                raise Malformed(f"{reader.remaining()} bytes follow its end")
        except Malformed as error:
            raise Failed(f"the response of {self._side} to {api} {version} is malformed: {error}") from None
        return response


def repeat(first: Struct, again: Callable[[], Struct], is_final: Callable[[Struct], Any], seconds: float) -> Struct:
    """Calls `again` until a response is final or the time is over. Returns the last response."""
    response, deadline, pause = first, time.monotonic() + seconds, 0.005
    while not is_final(response) and time.monotonic() < deadline:
        time.sleep(pause)
        response, pause = again(), min(pause * 1.5, 0.25)
    return response

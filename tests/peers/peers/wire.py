"""A Kafka producer that sends exactly what it is told to, and nothing by itself. It has one partition."""

import select
import socket
import struct
import time

from harness import Context, expect, expect_equal
from harness.outcome import TIMEOUT

# The key and the version of each request. Both have the compact fields of today's clients.
PRODUCE, INIT_PRODUCER_ID = (0, 9), (22, 4)
NO_TAGS = NULL = b"\0"
ALL_ACKS, KEY_BYTES, VALUE_BYTES = -1, 8, 500


class Producer:
    """An idempotent producer with a connection to the partition's leader."""

    def __init__(self, context: Context, address: str, topic: str, partition: int) -> None:
        host, port = address.split(":")
        self._socket = context.enter_context(socket.create_connection((host, int(port)), TIMEOUT))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # One topic with one partition. A request and its answer both have these bytes.
        self._target = _count(1) + _compact(topic.encode()) + _count(1) + struct.pack(">i", partition)
        self._sequence = 0
        self._send(INIT_PRODUCER_ID, NULL + struct.pack(">iqh", -1, -1, -1) + NO_TAGS)
        _throttle, error, self._id, self._epoch = struct.unpack_from(">ihqh", self._receive())
        expect_equal(error, 0, "the error of InitProducerId")

    def send_record(self) -> None:
        head = NULL + struct.pack(">hi", ALL_ACKS, 1000 * TIMEOUT)
        self._send(PRODUCE, head + self._target + _compact(self._batch()) + 3 * NO_TAGS)
        self._sequence += 1

    def has_answer(self) -> bool:
        return bool(select.select([self._socket], [], [], 0)[0])

    def expect_acknowledgement(self) -> None:
        [error] = struct.unpack_from(">h", self._receive(), len(self._target))
        expect_equal(error, 0, "the error of Produce")

    def _batch(self) -> bytes:
        now = int(1000 * time.time())
        # Attributes, the distances of time and offset, the key, the value, and no headers.
        record = bytes(3) + _signed(KEY_BYTES) + bytes(KEY_BYTES) + _signed(VALUE_BYTES) + bytes(VALUE_BYTES) + b"\0"
        checked = struct.pack(">hiqqqhii", 0, 0, now, now, self._id, self._epoch, self._sequence, 1)
        checked += _signed(len(record)) + record
        rest = struct.pack(">ibI", -1, 2, _crc32c(checked)) + checked
        return struct.pack(">qi", 0, len(rest)) + rest

    def _send(self, request: tuple[int, int], body: bytes) -> None:
        # The correlation id is 0, and the client's id is empty.
        frame = struct.pack(">hhih", *request, 0, 0) + NO_TAGS + body
        self._socket.sendall(struct.pack(">i", len(frame)) + frame)

    def _receive(self) -> bytes:
        """Returns an answer without its correlation id and tags."""
        [length] = struct.unpack(">i", self._read(4))
        return self._read(length)[5:]

    def _read(self, count: int) -> bytes:
        read = b""
        while len(read) < count:
            more = self._socket.recv(count - len(read))
            expect(more, "the broker has closed the connection")
            read += more
        return read


def _unsigned(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _unsigned(number >> 7)


def _signed(positive: int) -> bytes:
    return _unsigned(positive << 1)


def _count(number: int) -> bytes:
    return _unsigned(number + 1)


def _compact(field: bytes) -> bytes:
    return _count(len(field)) + field


def _crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF

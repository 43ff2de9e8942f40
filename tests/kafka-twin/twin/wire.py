"""Reads and writes the numbers of Kafka's protocol."""

import struct
from typing import Any


def unsigned_varint(number: int) -> bytes:
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes(out) + bytes([number])


def varint(number: int) -> bytes:
    return unsigned_varint((number << 1) ^ (number >> 63))


class Malformed(Exception):
    """A server sent bytes that its protocol does not allow."""


class Reader:
    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    def remaining(self) -> int:
        return len(self._data) - self._position

    def take(self, count: int) -> bytes:
        if not 0 <= count <= self.remaining():
            raise Malformed(f"{count} bytes are needed, and {self.remaining()} are left")
        self._position += count
        return self._data[self._position - count : self._position]

    def unpack(self, layout: str) -> tuple[Any, ...]:
        return struct.unpack(layout, self.take(struct.calcsize(layout)))

    def unsigned_varint(self) -> int:
        number = shift = 0
        while True:
            byte = self.take(1)[0]
            number |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return number

    def varint(self) -> int:
        number = self.unsigned_varint()
        return (number >> 1) ^ -(number & 1)

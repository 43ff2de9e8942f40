"""Some old versions of Kafka's requests, as a floor and to set rows up."""

import base64
import functools
import hashlib
import hmac
import random
import socket
import struct
import time
from collections.abc import Iterable
from typing import Any

from .broker import Broker
from .measuring import expect


def text(value: str | None) -> bytes:
    return struct.pack(">h", -1) if value is None else struct.pack(">h", len(value)) + value.encode()


def blob(value: bytes) -> bytes:
    return struct.pack(">i", len(value)) + value


def array(items: Iterable[bytes]) -> bytes:
    listed = list(items)
    return struct.pack(">i", len(listed)) + b"".join(listed)


def varint(number: int) -> bytes:
    number, out = number << 1 ^ number >> 63, b""
    while number > 127:
        out, number = out + bytes([number & 127 | 128]), number >> 7
    return out + bytes([number])


def crc_of_byte(entry: int) -> int:
    for _ in range(8):
        entry = entry >> 1 ^ (0x82F63B78 if entry & 1 else 0)
    return entry


CRC_TABLE = [crc_of_byte(it) for it in range(256)]


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = CRC_TABLE[(crc ^ byte) & 255] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def batch(*values: bytes, key: bytes = b"k", producer: tuple[int, ...] = (-1, -1), sequence: int = -1) -> bytes:
    """Returns a batch of records with one key. With a producer, it is part of a transaction."""
    key, now = varint(len(key)) + key, int(time.time() * 1000)
    records = [b"\0\0" + varint(at) + key + varint(len(it)) + it + b"\0" for at, it in enumerate(values)]
    rest = struct.pack(">hiqqqhii", 16 * (sequence >= 0), len(values) - 1, now, now, *producer, sequence, len(values))
    rest += b"".join(varint(len(it)) + it for it in records)
    return struct.pack(">qiibI", 0, len(rest) + 9, -1, 2, crc32c(rest)) + rest


@functools.cache
def salted(password: str, salt: str, iterations: int) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", password.encode(), base64.b64decode(salt), iterations)


def unpack(form: str, data: bytes) -> list[Any]:
    """Decodes the beginning of an answer. `form` has `struct`'s letters, `s` for text, `B` for bytes, and arrays in brackets."""
    at = 0

    def number(letter: str) -> int:
        nonlocal at
        at += struct.calcsize(letter)
        return struct.unpack_from(">" + letter, data, at - struct.calcsize(letter))[0]

    def fields(form: str) -> list[Any]:
        nonlocal at
        values: list[Any] = []
        while form:
            letter, form = form[0], form[1:]
            if letter == "[":
                end = next(it for it in range(len(form)) if form[: it + 1].count("]") > form[:it].count("["))
                values.append([fields(form[:end]) for _ in range(number("i"))])
                form = form[end + 1 :]
            elif letter in "sB":
                length = max(0, number("h" if letter == "s" else "i"))
                at += length
                values.append(data[at - length : at].decode() if letter == "s" else data[at - length : at])
            else:
                values.append(number(letter))
        return values

    return fields(form)


class Kafka:
    """One connection to a broker's port for Kafka's protocol."""

    def __init__(self, broker: Broker) -> None:
        self.socket = socket.create_connection(("127.0.0.1", broker.port + 3), timeout=120)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")

    def calls(self, api: int, version: int, bodies: list[bytes]) -> list[bytes]:
        self.send(api, version, *bodies)
        return [self.receive() for _ in bodies]

    def send(self, api: int, version: int, *bodies: bytes) -> None:
        head = struct.pack(">hhi", api, version, 1) + text("survey")
        self.socket.sendall(b"".join(blob(head + body) for body in bodies))

    def receive(self) -> bytes:
        return self.file.read(struct.unpack(">i", self.file.read(4))[0])[4:]

    def create(self, names: list[str], partitions: int) -> None:
        topics = array(text(it) + struct.pack(">ihii", partitions, 1, 0, 0) for it in names)
        results = unpack("i[shs]", self.call(19, 2, topics + struct.pack(">i?", 120_000, False)))[1]
        expect([it[1] for it in results], [0] * len(names), "the codes of the creations")

    def populate(self, names: list[str], partitions: int) -> None:
        """Gives each partition of these topics a record, and each topic a group."""
        one = batch(b"v")
        for name in names:
            for partition in range(partitions):
                self.produce(name, [one], partition=partition)
            self.commit(f"group-{name}", name, partitions)

    def call(self, api: int, version: int, body: bytes) -> bytes:
        return self.calls(api, version, [body])[0]

    def succeed(self, api: int, version: int, body: bytes, code_at: int) -> bytes:
        """Repeats a request while its coordinator is not ready, or an earlier transaction is ending."""
        for _ in range(5000):
            answer = self.call(api, version, body)
            code = struct.unpack_from(">h", answer, code_at)[0]
            if code not in (14, 15, 16, 51):
                break
            time.sleep(0.002)
        expect(code, 0, f"the code of request {api}")
        return answer

    def produce(self, topic: str, batches: list[bytes], transaction: str | None = None, partition: int = 0) -> None:
        head = text(transaction) + struct.pack(">hii", -1, 60000, 1) + text(topic) + struct.pack(">ii", 1, partition)
        for answer in self.calls(0, 7, [head + blob(it) for it in batches]):
            expect(struct.unpack_from(">h", answer, 14 + len(topic))[0], 0, "the code of a write")

    def commit(self, group: str, topic: str, partitions: int) -> None:
        self.succeed(10, 1, text(group) + b"\0", 4)
        offsets = array(struct.pack(">iq", it, 0) + text("") for it in range(partitions))
        self.succeed(
            8,
            2,
            text(group) + struct.pack(">i", -1) + text("") + struct.pack(">q", -1) + array([text(topic) + offsets]),
            -2,
        )

    def offset_at(self, topic: str, partitions: int, time_ms: int) -> list[int]:
        wanted = array(struct.pack(">iq", it, time_ms) for it in range(partitions))
        answer = self.call(2, 1, struct.pack(">i", -1) + array([text(topic) + wanted]))
        return [offset for _, _, _, offset in struct.iter_unpack(">ihqq", answer[10 + len(topic) :])]

    def scram(self, user: str, password: str) -> None:
        self.succeed(17, 1, text("SCRAM-SHA-256"), 0)
        first = f"n={user},r={random.getrandbits(96):x}"
        answer = self.succeed(36, 0, blob(b"n,," + first.encode()), 0)
        offer = answer[answer.index(b"r=") :].decode()
        fields = dict(it.split("=", 1) for it in offer.split(","))
        key, last = (
            hmac.digest(salted(password, fields["s"], int(fields["i"])), b"Client Key", "sha256"),
            f"c=biws,r={fields['r']}",
        )
        signature = hmac.digest(hashlib.sha256(key).digest(), f"{first},{offer},{last}".encode(), "sha256")
        self.succeed(
            36, 0, blob(f"{last},p=".encode() + base64.b64encode(bytes(a ^ b for a, b in zip(key, signature)))), 0
        )

"""Encodes and decodes record batches of format v2, with every codec."""

import functools
import gzip
import importlib
import struct
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from typing import Any

from harness import packages

from .values import Struct, for_side
from .wire import Malformed, Reader, varint

# In the order of their numbers in a batch's attributes.
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
# Default timestamp of records. It is an hour old, so that it cannot be mistaken for a time that a server has set.
PAST = (int(time.time()) - 3600) * 1000

_PACKAGES = ("lz4==4.4.5", "zstandard==0.26.0", "cramjam==2.16.0", "google-crc32c==1.9.1")
_XERIAL_HEADER = b"\x82SNAPPY\x00" + struct.pack(">ii", 1, 1)
_LOG_APPEND_TIME, _TRANSACTIONAL, _CONTROL, _DELETE_HORIZON = 8, 16, 32, 64
# From the attributes to the number of records: the part of the header that the checksum covers.
_CHECKED_HEADER = ">hiqqqhii"


@functools.cache
def install_libraries() -> None:
    sys.path.append(str(packages.pip(*_PACKAGES)))


def _library(name: str) -> Any:
    install_libraries()
    return importlib.import_module(name)


@dataclass(frozen=True)
class Record:
    value: bytes | None = b"value"
    key: bytes | None = None
    headers: Sequence[tuple[bytes, bytes | None]] = ()
    timestamp: int = PAST
    # The record's position in its batch, if `None`.
    offset_delta: int | None = None


@dataclass(frozen=True)
class Batch:
    """A batch to send. Any field but `records` may be a `Pair`. A field that is `None` gets its correct value."""

    records: Sequence[Record] = (Record(),)
    producer_id: Any = -1
    producer_epoch: Any = -1
    base_sequence: Any = -1
    transactional: bool = False
    # One of `CODECS`, or `raw-snappy` for Snappy without the framing of the Java client.
    codec: str = "none"
    level: int | None = None
    base_offset: Any = 0
    partition_leader_epoch: Any = -1
    magic: int = 2
    # Bits that are set in addition to those for `codec` and `transactional`.
    attributes: int = 0
    last_offset_delta: int | None = None
    max_timestamp: int | None = None
    record_count: int | None = None
    crc: int | None = None
    # The bytes after the header.
    payload: bytes | None = None

    def encode(self, side: str) -> bytes:
        halves = {it.name: for_side(getattr(self, it.name), side) for it in fields(self)}
        return replace(self, **halves)._encode()

    def _encode(self) -> bytes:
        times = [record.timestamp for record in self.records] or [-1]
        plain = b"".join(_encode_record(record, index, times[0]) for index, record in enumerate(self.records))
        checked = struct.pack(
            _CHECKED_HEADER,
            CODECS.index(self.codec.removeprefix("raw-")) | self.transactional * _TRANSACTIONAL | self.attributes,
            _given(self.last_offset_delta, len(self.records) - 1),
            times[0],
            _given(self.max_timestamp, max(times)),
            self.producer_id,
            self.producer_epoch,
            self.base_sequence,
            _given(self.record_count, len(self.records)),
        )
        checked += compress(self.codec, plain, self.level) if self.payload is None else self.payload
        crc = _given(self.crc, _library("google_crc32c").value(checked))
        start = struct.pack(">qiibI", self.base_offset, len(checked) + 9, self.partition_leader_epoch, self.magic, crc)
        return start + checked


def _given(value: int | None, default: int) -> int:
    return default if value is None else value


def _sized(data: bytes | None) -> bytes:
    return varint(-1) if data is None else varint(len(data)) + data


def _encode_record(record: Record, index: int, base_timestamp: int) -> bytes:
    body = b"\0" + varint(record.timestamp - base_timestamp) + varint(_given(record.offset_delta, index))
    body += _sized(record.key) + _sized(record.value) + varint(len(record.headers))
    return _sized(body + b"".join(_sized(key) + _sized(value) for key, value in record.headers))


def compress(codec: str, plain: bytes, level: int | None = None) -> bytes:
    if codec == "gzip":
        return gzip.compress(plain, _given(level, 6), mtime=0)
    if codec == "raw-snappy":
        return bytes(_library("cramjam").snappy.compress_raw(plain))
    if codec == "snappy":
        blocks = (compress("raw-snappy", plain[at : at + 32768]) for at in range(0, len(plain), 32768))
        return _XERIAL_HEADER + b"".join(struct.pack(">i", len(block)) + block for block in blocks)
    if codec == "lz4":
        return bytes(_library("lz4.frame").compress(plain, _given(level, 0), block_linked=False, store_size=False))
    if codec == "zstd":
        # As a stream, like the Java client: the frame then declares the level's whole window.
        stream = _library("zstandard").ZstdCompressor(level=_given(level, 3)).compressobj()
        return bytes(stream.compress(plain) + stream.flush())
    return plain


def _decompress(codec: str, data: bytes) -> bytes:
    if codec == "gzip":
        return gzip.decompress(data)
    if codec == "snappy":
        blocks = [data]
        if data.startswith(_XERIAL_HEADER[:8]):
            reader, blocks = Reader(data[len(_XERIAL_HEADER) :]), []
            while reader.remaining():
                blocks.append(reader.take(*reader.unpack(">i")))
        return b"".join(bytes(_library("cramjam").snappy.decompress_raw(block)) for block in blocks)
    if codec == "lz4":
        return bytes(_library("lz4.frame").decompress(data))
    if codec == "zstd":
        return bytes(_library("zstandard").ZstdDecompressor().decompressobj().decompress(data))
    return data


def decode_batches(data: bytes) -> list[Struct]:
    """Decodes the records of a `Fetch` response. Drops an incomplete batch at the end, as clients do."""
    reader, batches = Reader(data), []
    while reader.remaining() >= 12:
        base_offset, length = reader.unpack(">qi")
        if length > reader.remaining():
            break
        batches.append(_decode_batch(base_offset, reader.take(length)))
    return batches


def _decode_batch(base_offset: int, data: bytes) -> Struct:
    reader = Reader(data)
    leader_epoch, magic, crc = reader.unpack(">ibI")
    if magic != 2 or crc != _library("google_crc32c").value(data[9:]):
        raise Malformed(f"the batch at offset {base_offset} has a wrong format or checksum")
    attributes, last_delta, base_time, max_time, producer, epoch, sequence, count = reader.unpack(_CHECKED_HEADER)
    codec = CODECS[attributes & 7]
    payload = Reader(_decompress(codec, reader.take(reader.remaining())) if count else b"")
    records = [_decode_record(Reader(payload.take(payload.varint())), base_offset, base_time) for _ in range(count)]
    for record in records:
        if attributes & _LOG_APPEND_TIME:
            record["timestamp"] = max_time
        if attributes & _CONTROL:
            record["coordinator_epoch"] = Reader(record.pop("value")).unpack(">hi")[1]
    return Struct(
        base_offset=base_offset,
        last_offset_delta=last_delta,
        partition_leader_epoch=leader_epoch,
        codec=codec,
        log_append_time=bool(attributes & _LOG_APPEND_TIME),
        transactional=bool(attributes & _TRANSACTIONAL),
        control=bool(attributes & _CONTROL),
        delete_horizon=bool(attributes & _DELETE_HORIZON),
        max_timestamp=max_time,
        producer_id=producer,
        producer_epoch=epoch,
        base_sequence=sequence,
        records=records,
    )


def _decode_record(reader: Reader, base_offset: int, base_timestamp: int) -> Struct:
    def sized() -> bytes | None:
        length = reader.varint()
        return None if length < 0 else reader.take(length)

    reader.take(1)
    record = Struct(timestamp=base_timestamp + reader.varint(), offset=base_offset + reader.varint())
    record.update(key=sized(), value=sized())
    record["headers"] = tuple((sized(), sized()) for _ in range(reader.varint()))
    return record

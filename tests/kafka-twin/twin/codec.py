"""Encodes and decodes any message of Kafka's protocol, in any version, from its definition."""

import struct
import uuid
from typing import Any

from .batches import Batch, decode_batches
from .schemas import Field, Schemas
from .values import Struct, for_side
from .wire import Malformed, Reader, unsigned_varint

_NUMBERS = {"bool": "?", "int8": "b", "int16": "h", "uint16": "H", "int32": "i", "int64": "q", "float64": "d"}


class Codec:
    """The codec of one version of one message."""

    def __init__(self, schemas: Schemas, message: str, version: int) -> None:
        self._message = schemas.messages[message]
        self._errors = schemas.errors
        self._version = version
        self.is_flexible = version in self._message.flexible

    def encode(self, values: dict[str, Any], side: str) -> bytes:
        """Leaves out the fields that the version lacks. Fields that are not given get their defaults."""
        return self._write_struct(self._message.fields, for_side(values, side), side)

    def decode(self, reader: Reader) -> Struct:
        """Fields that the version lacks get their defaults. Error codes become their names."""
        return self._read_struct(self._message.fields, reader)

    def _is_compact(self, field: Field) -> bool:
        return self.is_flexible if field.flexible is None else self._version in field.flexible

    def _write_struct(self, fields: tuple[Field, ...], values: dict[str, Any], side: str) -> bytes:
        names = [field.name for field in fields]
        if unknown := set(values) - set(names):
            raise TypeError(f"unknown fields {sorted(unknown)}; there are {names}")
        out, tagged = b"", {}
        for field in fields:
            if self._version not in field.versions:
                continue
            if field.tag is None:
                default = field.default()
                if default is None and self._version not in field.nullable:
                    default = [] if field.is_array else ""
                out += self._write_field(field, values.get(field.name, default), side)
            elif field.name in values:
                tagged[field.tag] = self._write_field(field, values[field.name], side)
        if self.is_flexible:
            out += unsigned_varint(len(tagged))
            for tag, data in sorted(tagged.items()):
                out += unsigned_varint(tag) + unsigned_varint(len(data)) + data
        return out

    def _write_length(self, field: Field, length: int, layout: str) -> bytes:
        return unsigned_varint(length + 1) if self._is_compact(field) else struct.pack(layout, length)

    def _write_field(self, field: Field, value: Any, side: str) -> bytes:
        if field.is_array:
            length = self._write_length(field, -1 if value is None else len(value), ">i")
            return length + b"".join(self._write_value(field, item, side) for item in value or [])
        if field.fields is not None and self._version in field.nullable:
            return b"\xff" if value is None else b"\x01" + self._write_value(field, value, side)
        return self._write_value(field, value, side)

    def _write_value(self, field: Field, value: Any, side: str) -> bytes:
        if field.fields is not None:
            return self._write_struct(field.fields, value, side)
        if field.type in _NUMBERS:
            return struct.pack(">" + _NUMBERS[field.type], value)
        if field.type == "uuid":
            return bytes(value.bytes)
        if isinstance(value, (Batch, list)):
            parts = value if isinstance(value, list) else [value]
            value = b"".join(part.encode(side) if isinstance(part, Batch) else part for part in parts)
        data = value.encode() if isinstance(value, str) else value
        layout = ">h" if field.type == "string" else ">i"
        return self._write_length(field, -1 if data is None else len(data), layout) + (data or b"")

    def _read_struct(self, fields: tuple[Field, ...], reader: Reader) -> Struct:
        values = Struct({field.name: field.default() for field in fields})
        present = [field for field in fields if self._version in field.versions]
        for field in present:
            if field.tag is None:
                values[field.name] = self._read_field(field, reader)
        for _ in range(reader.unsigned_varint() if self.is_flexible else 0):
            tag, data = reader.unsigned_varint(), reader.take(reader.unsigned_varint())
            for field in present:
                if field.tag == tag:
                    values[field.name] = self._read_field(field, Reader(data))
        return values

    def _read_length(self, field: Field, reader: Reader, layout: str) -> int | None:
        length = reader.unsigned_varint() - 1 if self._is_compact(field) else reader.unpack(layout)[0]
        if length < 0 and self._version not in field.nullable:
            raise Malformed(f"`{field.name}` is null")
        return None if length < 0 else length

    def _read_field(self, field: Field, reader: Reader) -> Any:
        if field.is_array:
            length = self._read_length(field, reader, ">i")
            return None if length is None else [self._read_value(field, reader) for _ in range(length)]
        if field.fields is not None and self._version in field.nullable and reader.unpack(">b")[0] < 0:
            return None
        return self._read_value(field, reader)

    def _read_value(self, field: Field, reader: Reader) -> Any:
        if field.fields is not None:
            return self._read_struct(field.fields, reader)
        if field.type in _NUMBERS:
            [number] = reader.unpack(">" + _NUMBERS[field.type])
            return self._errors.get(number, str(number)) if field.name.endswith("error_code") else number
        if field.type == "uuid":
            return uuid.UUID(bytes=reader.take(16))
        length = self._read_length(field, reader, ">h" if field.type == "string" else ">i")
        if length is None:
            return None
        data = reader.take(length)
        if field.type == "records":
            return decode_batches(data)
        return data.decode(errors="replace") if field.type == "string" else data

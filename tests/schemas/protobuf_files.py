"""Seeded random `.proto` files, and random messages of their types."""

import itertools
import math
import random
import struct
from typing import Any

SIGNED = ["int32", "int64", "sint32", "sint64", "sfixed32", "sfixed64"]
KEYS = [*SIGNED, "uint32", "uint64", "fixed32", "fixed64", "bool", "string"]
SCALARS = [*KEYS, "float", "double", "bytes"]
WELL_KNOWN = ["Any", "Duration", "Empty", "FieldMask", "Struct", "Value", "ListValue", "Timestamp", "NullValue"]
WELL_KNOWN += [
    f"{it}Value" for it in ("Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String", "Bytes")
]
IMPORTS = ["any", "duration", "empty", "field_mask", "struct", "timestamp", "wrappers", "descriptor"]
OWNERS = ["File", "Message", "Field", "Oneof", "Enum", "EnumValue", "Service", "Method"]
STRINGS = ['""', r'"a\"b\\"', r"'\n\t\x01\177' 'é😀'", r'"\u00e9 ?\'"', '"// { /*"']
FLOATS = ["0", "-0.0", "0.1", "1e21", "-3", "1.5e-7", "16777217", "inf", "-inf", "nan"]

# Each file imports this one.
OPTIONS = """syntax = "proto2"; package opt; import "google/protobuf/descriptor.proto";
message Rule { optional string text = 1; repeated sint32 numbers = 2; optional Rule inner = 3; optional double d = 4;
  optional Level level = 5; map<string, bool> flags = 6; optional bytes raw = 7; optional float f = 8;
  optional group Part = 9 { optional uint64 n = 1; } extensions 100; }
extend Rule { optional bool more = 100; }
enum Level { LOW = 1; HIGH = -1; }
""" + "".join(
    f"extend google.protobuf.{it}Options {{ optional Rule rule_{it} = 5000; repeated string tag_{it} = 5001; "
    f"optional double weight_{it} = 5002; }}\n"
    for it in OWNERS
)


class File:
    """`text` is a file whose first message is `M0`."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.ids = itertools.count(1)
        self.is_proto3 = rng.random() < 0.5
        lines = [f'syntax = "proto{3 if self.is_proto3 else 2}";', rng.choice(["", "package a;", "package a.b_c;"])]
        lines += [f'import "google/protobuf/{it}.proto";' for it in rng.sample(IMPORTS, len(IMPORTS))]
        lines += ['import "options.proto";', self.statements("File", 'java_package = "x"', "cc_enable_arenas = false")]
        lines += [f"message M{index} {{ {self.body(2, index == 1)} }}" for index in range(3)]
        values = f"A = 0{self.brackets('EnumValue')}; C = 7; B = -1; D = 7;"
        lines += [f"enum E {{ option allow_alias = true; {self.statements('Enum')} {values} reserved 8 to max, 2; }}"]
        method = f"rpc R({rng.choice(['', 'stream '])}M0) returns (M1) {{ {self.statements('Method')} }}"
        lines += [f"service S {{ {self.statements('Service')} {method} }}"]
        self.text = "\n".join(lines)

    def rule(self, depth: int) -> str:
        rng = self.rng
        members = [f"text: {rng.choice(STRINGS)}", "numbers: [1, -2] numbers: 0x10", f"d: {rng.choice(FLOATS)}"]
        members += ["level: HIGH", 'flags { key: "z" } flags < key: "a" value: true >', r'raw: "\xff\0"']
        members += [f"f: {rng.choice(FLOATS)}", "Part { n: 18446744073709551615 }", "[opt.more]: false"]
        members += [f"inner {self.rule(depth - 1)}"] if depth else []
        return "{ " + rng.choice([" ", ", ", "; "]).join(rng.sample(members, rng.randrange(5))) + " }"

    def options(self, owner: str, *standard: str) -> list[str]:
        rng = self.rng
        paths = [f"(opt.rule_{owner}).inner.level = LOW", f"(.opt.rule_{owner}).(opt.more) = true"]
        choices = [*standard, *rng.choice([paths, [f"(opt.rule_{owner}) = {self.rule(2)}"]])]
        choices += [f"(opt.tag_{owner}) = {rng.choice(STRINGS)}" for _ in range(2)]
        choices += [f"(opt.weight_{owner}) = {rng.choice(FLOATS[:-2])}"]
        return [it for it in rng.sample(choices, len(choices)) if rng.random() < 0.12]

    def statements(self, owner: str, *standard: str) -> str:
        return " ".join(f"option {it};" for it in self.options(owner, *standard))

    def brackets(self, owner: str, *more: str) -> str:
        options = [*more, *self.options(owner, "deprecated = true")]
        return f" [{', '.join(options)}]" if options else ""

    def kind(self) -> str:
        named = ["M0", "M1", "M2", "E", "E", f"google.protobuf.{self.rng.choice(WELL_KNOWN)}"]
        return self.rng.choice(self.rng.choice([SCALARS, SCALARS, named, named[-1:]]))

    def field(self, label: str, number: int, depth: int, is_extension: bool = False) -> str:
        rng, kind, name, more = self.rng, self.kind(), f"f_{next(self.ids)}_x", []
        if not self.is_proto3 and depth and rng.random() < 0.1:
            return f"{label} group G{next(self.ids)} = {number} {{ {self.body(depth - 1, False)} }}"
        if label == "required" and kind not in SCALARS:
            label = "optional"
        if label == "repeated" and kind in SCALARS and kind not in ("string", "bytes") and rng.random() < 0.5:
            more.append(f"packed = {rng.choice(['true', 'false'])}")
        if label != "repeated" and not self.is_proto3 and kind in [*SCALARS, "E"] and rng.random() < 0.4:
            values = {"string": STRINGS, "bytes": [*STRINGS, r'"\xff"'], "bool": ["true"], "E": ["B", "D"]}
            values |= {"float": FLOATS, "double": FLOATS}
            more.append(f"default = {rng.choice(values.get(kind, ['0x10', '-7' if kind in SIGNED else '07']))}")
        if not is_extension and rng.random() < 0.1:
            more.append(f'json_name = "{name} é"')
        return f"{label} {kind} {name} = {number}{self.brackets('Field', *more)};"

    def body(self, depth: int, has_extensions: bool) -> str:
        rng, numbers = self.rng, self.rng.sample([*range(1, 20), 2047, 2048, 2**29 - 1], 22)
        labels = ["optional", "repeated", ""] if self.is_proto3 else ["optional", "repeated"] * 4 + ["required"]
        members = [self.statements("Message", "deprecated = false")]
        for _ in range(rng.randrange(8)):
            choice, name = rng.random(), f"N{next(self.ids)}"
            if choice < 0.15:
                members.append(f"map<{rng.choice(KEYS)}, {self.kind()}> m_{name} = {numbers.pop()};")
            elif choice < 0.3 and depth:
                members.append(f"message {name} {{ {self.body(depth - 1, False)} }}")
            elif choice < 0.4:
                fields = " ".join(self.field("", numbers.pop(), depth) for _ in range(rng.randint(1, 3)))
                members.append(f"oneof o{name} {{ {self.statements('Oneof')} {fields} }}")
            elif choice < 0.45 and not self.is_proto3:
                members.append(
                    f"extend M1 {{ {self.field(rng.choice(labels[:2]), 3000 + next(self.ids), depth, True)} }}"
                )
            else:
                members.append(self.field(rng.choice(labels), numbers.pop(), depth))
        members += ['reserved 30 to 40, 25; reserved "old";'] if rng.random() < 0.2 else []
        members += ["extensions 3000 to 9000, 100;"] if has_extensions and not self.is_proto3 else []
        return "\n".join(members)


def scalar(rng: random.Random, field: Any) -> Any:
    if field.enum_type:
        return rng.choice([it.number for it in field.enum_type.values])
    if field.type == field.TYPE_STRING:
        return rng.choice(["", "a", 'é"\\\n\0😀'])
    if field.type == field.TYPE_BYTES:
        return rng.randbytes(rng.randrange(5))
    if field.type == field.TYPE_BOOL:
        return rng.random() < 0.5
    if field.type in (field.TYPE_FLOAT, field.TYPE_DOUBLE):
        any_bits = struct.unpack(
            "f" if field.type == field.TYPE_FLOAT else "d", rng.randbytes(4 if field.type == field.TYPE_FLOAT else 8)
        )
        return rng.choice(
            [0.0, -0.0, 0.1, 1e21, math.inf, -math.inf, math.nan, 1.0 if math.isnan(any_bits[0]) else any_bits[0]]
        )
    bits = 32 if field.cpp_type in (field.CPPTYPE_INT32, field.CPPTYPE_UINT32) else 64
    low = 0 if field.cpp_type in (field.CPPTYPE_UINT32, field.CPPTYPE_UINT64) else -(2 ** (bits - 1))
    return rng.choice([0, 1, low, low + 2**bits - 1, low + rng.getrandbits(bits)])


def fill(rng: random.Random, message: Any, depth: int, classes: list[Any]) -> None:
    """Sets random fields of `message`. An `Any` gets a message of one of the `classes`."""
    message.SetInParent()
    kind = message.DESCRIPTOR
    nanos = rng.choice([0, 5_000_000, 7_000, 999_999_999])
    if kind.name == "Timestamp":
        message.seconds, message.nanos = rng.choice([0, -62135596800, 253402300799, rng.getrandbits(32)]), nanos
    elif kind.name == "Duration":
        sign = rng.choice([1, -1])
        message.seconds, message.nanos = sign * rng.choice([0, 3, 315576000000]), sign * nanos
    elif kind.name == "FieldMask":
        message.paths.extend(rng.sample(["a_b", "c.d_e", "f"], rng.randrange(3)))
    elif kind.name == "Value":
        holder: Any = rng.choice([None, 1.5, "a", True, [None, {"k": []}], {"a": {"b": 0}}])
        value = next(it for it in classes if it.DESCRIPTOR.name == "ListValue")()
        value.append(holder)
        message.CopyFrom(value.values[0])
    elif kind.name == "Any":
        if depth > 0:
            inner = rng.choice(classes)()
            fill(rng, inner, depth - 1, classes)
            message.type_url = f"type.googleapis.com/{inner.DESCRIPTOR.full_name}"
            message.value = inner.SerializePartialToString(deterministic=True)
    else:
        for field in [*kind.fields, *sorted(kind.file.pool.FindAllExtensions(kind), key=lambda it: it.number)]:
            if field.is_required or (rng.random() < 0.7 and (depth > 0 or not field.message_type)):
                fill_field(rng, message, field, depth - 1, classes)


def fill_field(rng: random.Random, message: Any, field: Any, depth: int, classes: list[Any]) -> None:
    value = message.Extensions[field] if field.is_extension else getattr(message, field.name)
    if field.message_type and field.message_type.GetOptions().map_entry:
        key_field, value_field = field.message_type.fields
        for key in [scalar(rng, key_field) for _ in range(rng.randrange(3))]:
            if value_field.message_type:
                value[key].Clear()
                fill(rng, value[key], depth, classes)
            else:
                value[key] = scalar(rng, value_field)
    elif field.is_repeated:
        for _ in range(rng.randrange(3)):
            if field.message_type:
                fill(rng, value.add(), depth, classes)
            else:
                value.append(scalar(rng, field))
    elif field.message_type:
        fill(rng, value, depth, classes)
    elif field.is_extension:
        message.Extensions[field] = scalar(rng, field)
    else:
        setattr(message, field.name, scalar(rng, field))


def mutated(rng: random.Random, record: bytes) -> bytes:
    result = bytearray(record)
    at = rng.randint(0, len(result))
    varint = b"\x80" * rng.randint(1, 10) + bytes([rng.choice([0, 1, 0x7F])])
    result[at : at + rng.choice([0, 1, 1, 1, 3])] = rng.choice(
        [b"", rng.randbytes(1), bytes([rng.randrange(64)]), varint, record]
    )
    return bytes(result)

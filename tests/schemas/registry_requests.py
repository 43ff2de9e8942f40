"""Seeded requests to a schema registry. An episode changes a record step by step, in subjects of its own."""

import json
import random
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any

FORMATS = ["AVRO", "PROTOBUF", "JSON"]
LEVELS = ["NONE", "BACKWARD", "FORWARD", "FULL", "BACKWARD_TRANSITIVE", "FORWARD_TRANSITIVE", "FULL_TRANSITIVE"]
TYPES = {
    "AVRO": ["int", "long", "double", "string", "bytes", "boolean"],
    "PROTOBUF": ["int32", "int64", "sint32", "fixed32", "double", "string", "bytes", "bool"],
    "JSON": ["integer", "number", "string", "boolean"],
}
DEFAULTS = {"string": "", "bytes": "", "boolean": False}
# The type of a field that has the referenced schema.
REFERENCE = "reference"


@dataclass(frozen=True)
class Request:
    method: str
    # The path with the placeholders S (subject), V (version) and ID, which `values` has.
    route: str
    values: dict[str, Any] = field(default_factory=dict)
    query: str = ""
    body: Any = None

    @property
    def registers(self) -> bool:
        return (self.method, self.route) == ("POST", "/subjects/S/versions")

    def path(self, id: int | None = None) -> str:
        values = self.values | {"ID": id}
        return "/".join(str(values.get(part, part)) for part in self.route.split("/")) + self.query


@dataclass(frozen=True)
class Field:
    number: int
    type: str
    is_optional: bool


class Episode:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.format = FORMATS[seed % len(FORMATS)]
        self.name = f"e{seed}x"
        self.subjects = [f"{self.name}-value", f"{self.name}-key", f"{self.name}-part"]
        self.is_closed = self.random.random() < 0.7
        # Karapace refuses them in JSON Schema, which ends the episode.
        self.has_references = self.format != "JSON" or self.random.random() < 0.1
        self.shapes = [[self.new_field(1), self.new_field(2)]]

    def requests(self, count: int) -> Iterator[Request]:
        yield Request("POST", "/subjects/S/versions", {"S": self.subjects[2]}, body=self.part())
        yield Request("POST", "/subjects/S/versions", {"S": self.subjects[0]}, body=self.body(self.shapes[0]))
        for _ in range(count):
            yield self.request()

    def request(self) -> Request:
        pick = self.random.choice
        version = pick(["latest"] * 4 + [1] * 4 + [2, 2, 3, 9, -1, 0, "x"])
        any_subject = {"S": self.random.choices(self.subjects, [6, 1, 2])[0], "V": version}
        own = {"S": self.random.choices(self.subjects[:2], [6, 1])[0], "V": version}
        deleted, permanent = pick(["", "", "?deleted=true"]), pick(["", "", "?permanent=true"])
        level = {"compatibility": pick([*LEVELS, "SOME"])}
        weighted = [
            (12, lambda: Request("POST", "/subjects/S/versions", own, body=self.next_body())),
            (5, lambda: Request("POST", "/compatibility/subjects/S/versions/V", own, body=self.next_body())),
            (3, lambda: Request("POST", "/subjects/S", own, deleted, self.body(pick(self.shapes)))),
            (3, lambda: Request("GET", "/subjects/S/versions/V", any_subject, deleted)),
            (2, lambda: Request("GET", "/subjects/S/versions", any_subject, deleted)),
            (1, lambda: Request("GET", "/subjects/S/versions/V/referencedby", any_subject)),
            (1, lambda: Request("GET", "/subjects", {}, deleted)),
            (2, lambda: Request("GET", "/schemas/ids/ID")),
            (1, lambda: Request("GET", "/schemas/ids/ID/versions", {}, deleted)),
            (3, lambda: Request("DELETE", "/subjects/S/versions/V", any_subject, permanent)),
            (1, lambda: Request("DELETE", "/subjects/S", any_subject, permanent)),
            (3, lambda: Request("PUT", "/config/S", own, body=level)),
            (1, lambda: Request("GET", "/config/S", own, pick(["", "?defaultToGlobal=true"]))),
            (0.5, lambda: Request("DELETE", "/config/S", own)),
            # Karapace cannot change a mode.
            (0.5, lambda: Request("GET", "/mode/S", own, pick(["", "?defaultToGlobal=true"]))),
            (0.5, lambda: Request("GET", pick(["/mode", "/config", "/schemas/types"]))),
        ]
        return self.random.choices([make for _, make in weighted], [weight for weight, _ in weighted])[0]()

    def new_field(self, number: int) -> Field:
        type = self.random.choice(TYPES[self.format] + [REFERENCE] * self.has_references)
        return Field(number, type, self.random.random() < 0.6)

    def next_body(self) -> dict[str, Any]:
        """Returns an earlier schema, an invalid one, or a recent one with a change."""
        change = self.random.choice(["add"] * 4 + ["remove", "type", "optional"] * 2 + ["earlier", "earlier", "cut"])
        if change in ("earlier", "cut"):
            body = self.body(self.random.choice(self.shapes))
            return body | {"schema": body["schema"].rstrip()[:-1]} if change == "cut" else body
        fields = list(self.random.choice(self.shapes[-2:]))
        at = self.random.randrange(len(fields))
        if change == "type":
            fields[at] = replace(fields[at], type=self.random.choice(TYPES[self.format]))
        elif change == "optional":
            fields[at] = replace(fields[at], is_optional=not fields[at].is_optional)
        elif change == "remove" and len(fields) > 1:
            del fields[at]
        else:
            fields.append(self.new_field(fields[-1].number + 1))
        self.shapes.append(fields)
        return self.body(fields)

    def part(self) -> dict[str, Any]:
        texts = {
            "AVRO": json.dumps({"type": "record", "name": f"{self.name}Part", "fields": []}),
            "PROTOBUF": f'syntax = "proto3";\npackage {self.name};\nmessage Part {{ string text = 1; }}\n',
            "JSON": json.dumps({"title": f"{self.name}Part", "type": "string"}),
        }
        return {"schemaType": self.format, "schema": texts[self.format]}

    def body(self, fields: list[Field]) -> dict[str, Any]:
        write, name = {
            "AVRO": (self.avro, f"{self.name}Part"),
            "PROTOBUF": (self.protobuf, "part.proto"),
            "JSON": (self.json_schema, "part.json"),
        }[self.format]
        body: dict[str, Any] = {"schemaType": self.format, "schema": write(fields)}
        if any(it.type == REFERENCE for it in fields):
            body["references"] = [{"name": name, "subject": self.subjects[2], "version": 1}]
        return body

    def avro(self, fields: list[Field]) -> str:
        def written(it: Field) -> dict[str, Any]:
            is_part = it.type == REFERENCE
            default = {"default": {} if is_part else DEFAULTS.get(it.type, 0)} if it.is_optional else {}
            return {"name": f"f{it.number}", "type": f"{self.name}Part" if is_part else it.type} | default

        return json.dumps({"type": "record", "name": self.name, "fields": [written(it) for it in fields]})

    def protobuf(self, fields: list[Field]) -> str:
        imports = 'import "part.proto";\n' if any(it.type == REFERENCE for it in fields) else ""
        lines = [f"  {'Part' if it.type == REFERENCE else it.type} f{it.number} = {it.number};\n" for it in fields]
        return f'syntax = "proto3";\npackage {self.name};\n{imports}message Order {{\n{"".join(lines)}}}\n'

    def json_schema(self, fields: list[Field]) -> str:
        kinds = {f"f{it.number}": {"$ref": "part.json"} if it.type == REFERENCE else {"type": it.type} for it in fields}
        required = [f"f{it.number}" for it in fields if not it.is_optional]
        schema: dict[str, Any] = {"title": self.name, "type": "object", "properties": kinds}
        schema |= {"required": required} if required else {}
        return json.dumps(schema | ({"additionalProperties": False} if self.is_closed else {}))

"""Loads the definitions of Kafka's messages and error codes from the jar of its Java client."""

import json
import re
import uuid
import zipfile
from dataclasses import dataclass
from typing import Any

from harness import packages

from .values import Struct

_ZEROS = {"bool": False, "string": "", "bytes": b"", "uuid": uuid.UUID(int=0), "float64": 0.0, "records": None}


@dataclass(frozen=True)
class Field:
    # Kafka's name, in snake case.
    name: str
    # Type of the value, or of the elements if `is_array`.
    type: str
    is_array: bool
    versions: range
    # `None` if the field has the flexible encoding whenever its message has.
    flexible: range | None
    nullable: range
    tag: int | None
    default_text: str | None
    # `None` unless the type is a structure.
    fields: tuple[Field, ...] | None

    def default(self) -> Any:
        text = self.default_text
        if text == "null":
            return None
        if self.is_array:
            return []
        if self.fields is not None:
            return Struct({field.name: field.default() for field in self.fields})
        if self.name.endswith("error_code"):
            return "NONE"
        if not text:
            return _ZEROS.get(self.type, 0)
        if self.type == "string":
            return text
        return text.lower() == "true" if self.type == "bool" else int(text, 0)


@dataclass(frozen=True)
class Message:
    api_key: int | None
    flexible: range
    fields: tuple[Field, ...]


class Schemas:
    """`messages` has the definitions by name, such as `FetchRequest`. `errors` has the names of the error codes."""

    def __init__(self, class_path: str) -> None:
        [jar] = (path for path in class_path.split(":") if "/kafka-clients-" in path.rpartition("/org/apache/")[2])
        self.messages: dict[str, Message] = {}
        with zipfile.ZipFile(jar) as archive:
            for name in archive.namelist():
                if re.fullmatch(r"common/message/\w+\.json", name):
                    definition = json.loads(re.sub(r"(?m)^\s*//.*$", "", archive.read(name).decode()))
                    self.messages[definition["name"]] = _message(definition)
        requests = ((name, it.api_key) for name, it in self.messages.items() if name.endswith("Request"))
        self.apis = {key: name.removesuffix("Request") for name, key in requests}
        self.errors = _errors(class_path)


def _versions(text: str) -> range:
    if text == "none":
        return range(0)
    if text.endswith("+"):
        return range(int(text[:-1]), 1 << 15)
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def _message(definition: dict[str, Any]) -> Message:
    shared = {it["name"]: it["fields"] for it in definition.get("commonStructs", [])}

    def field(it: dict[str, Any]) -> Field:
        element = it["type"].removeprefix("[]")
        nested = it.get("fields", shared.get(element))
        return Field(
            name=re.sub(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z]{2})", "_", it["name"]).lower(),
            type=element,
            is_array=element != it["type"],
            versions=_versions(it["versions"]),
            flexible=_versions(it["flexibleVersions"]) if "flexibleVersions" in it else None,
            nullable=_versions(it.get("nullableVersions", "none")),
            tag=int(it["tag"]) if "tag" in it else None,
            default_text=str(it["default"]) if "default" in it else None,
            fields=None if nested is None else tuple(map(field, nested)),
        )

    flexible = _versions(definition.get("flexibleVersions", "none"))
    return Message(definition.get("apiKey"), flexible, tuple(map(field, definition.get("fields", []))))


def _errors(class_path: str) -> dict[int, str]:
    """The class `Errors` prints the table of error codes for Kafka's manual."""

    def build(context: Any) -> None:
        table = context.run(packages.java(class_path, "org.apache.kafka.common.protocol.Errors"))
        (context.directory / "table.html").write_text(table)

    table = (packages.cached("kafka-errors", [class_path], build) / "table.html").read_text()
    return {int(code): name for name, code in re.findall(r"<td>([A-Z_]+)</td><td>(-?\d+)</td>", table)}

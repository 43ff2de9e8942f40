"""Seeded random Avro schemas, and changes to them. Some of both are invalid."""

import contextlib
import copy
import json
from collections.abc import Iterator
from random import Random
from typing import Any

PRIMITIVES = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"]
FIELD_NAMES = ["a", "b", "c", "int", "map", "string"]
TIMES = [("int", "date"), ("int", "time-millis"), ("long", "time-micros"), ("int", "timestamp-millis")] + [
    ("long", f"{local}timestamp-{unit}") for local in ("", "local-") for unit in ("millis", "micros", "nanos")
]
ATTRIBUTES: list[Any] = ["text", 'é"\n', 7, 1.5, 1e21, 2.5e-7, 2**62, True, None, [1, "a"], {"z": 1, "a": {}}]


def pair(seed: int) -> dict[str, Any]:
    """Returns the texts of a writer's schema and of a reader's. One is a changed copy of the other."""
    generator = Generator(Random(seed))
    old = generator.record("", 0) if seed % 4 else generator.any("", 0)
    root = [copy.deepcopy(old)]
    for _ in range(generator.random.randint(1, 3)):
        generator.change(root)
    writer, reader = (old, root[0]) if seed % 3 else (root[0], old)
    return {"seed": seed, "writer": json.dumps(writer), "reader": json.dumps(reader, indent=1)}


class Generator:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.defined: list[str] = []
        self.open: list[str] = []

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def any(self, namespace: str, level: int) -> Any:
        if self.chance(0.7):
            single = self.single(namespace, level)
            return ["null", single] if single in self.open else single
        branches: dict[str, Any] = {}
        for _ in range(self.random.randint(1, 4)):
            known = len(self.defined)
            branch = self.single(namespace, level)
            label = branch if isinstance(branch, str) else branch.get("name", branch["type"])
            if label in branches:
                del self.defined[known:]
            branches.setdefault(label, branch)
        return list(branches.values())

    def single(self, namespace: str, level: int) -> Any:
        random = self.random
        kind = random.randrange(14 if level < 3 else 10)
        # Inside a namespace, Java does not always find a name that has none.
        known = [name for name in self.defined if "." in name or not namespace]
        if kind == 4 and known:
            return random.choice(known)
        if kind <= 4:
            return random.choice(PRIMITIVES) if self.chance(0.8) else self.dress({"type": random.choice(PRIMITIVES)})
        if kind == 5:
            return self.dress(dict(zip(("type", "logicalType"), random.choice(TIMES))))
        decimal = {"logicalType": "decimal", "precision": random.randint(1, 40), "scale": random.randint(0, 5)}
        if kind == 6:
            return self.dress({"type": "bytes", **decimal})
        if kind == 7:
            logical: Any = random.choice([{}, decimal, {"logicalType": "uuid"}, {"logicalType": "duration"}])
            return self.dress({**self.name("fixed", namespace)[0], "size": random.choice([0, 2, 12, 16]), **logical})
        if kind <= 9:
            symbols = random.sample("ABCD", random.randint(1, 3))
            default = {"default": symbols[-1]} if self.chance(0.3) else {}
            return self.dress({**self.name("enum", namespace)[0], "symbols": symbols, **default})
        if kind <= 11:
            keyword, key = ("array", "items") if kind == 10 else ("map", "values")
            return self.dress({"type": keyword, key: self.any(namespace, level + 1)})
        return self.record(namespace, level)

    def record(self, namespace: str, level: int) -> Any:
        head, namespace = self.name("record", namespace)
        names = self.random.sample(FIELD_NAMES, self.random.randint(0 if level else 1, 4))
        self.open.append(self.defined[-1])
        fields = [self.field(name, namespace, level + 1) for name in names]
        self.open.pop()
        return self.dress({**head, "fields": fields})

    def field(self, name: str, namespace: str, level: int) -> Any:
        field = {"name": name, "type": self.any(namespace, level)}
        if self.chance(0.4):
            with contextlib.suppress(KeyError):
                field["default"] = self.default(field["type"])
        if self.chance(0.1):
            field["order"] = self.random.choice(["ascending", "descending", "IGNORE"])
        return self.dress(field)

    def name(self, keyword: str, enclosing: str) -> tuple[dict[str, Any], str]:
        """Returns the start of a definition, and its namespace. Types in different namespaces may share a name."""
        namespace = self.random.choice([enclosing, enclosing, "x", "y.z"])
        # Java confuses a name without a namespace with the same name inside one.
        stem, number = (f"{namespace}.T" if namespace else "U"), 0
        while (full := f"{stem}{number}") in self.defined:
            number += 1
        self.defined.append(full)
        short = full.split(".")[-1]
        spellings = [{"name": full}, {"name": short, "namespace": namespace}]
        if namespace == enclosing:
            spellings.append({"name": short})
        return {"type": keyword, **self.random.choice(spellings)}, namespace

    def default(self, of: Any) -> Any:
        """Raises `KeyError` if the default needs a type that is given by its name."""
        if self.chance(0.02):
            return self.random.choice(ATTRIBUTES)
        if isinstance(of, list):
            return self.default(self.random.choice(of))
        keyword = of if isinstance(of, str) else of["type"]
        if keyword == "record":
            return {it["name"]: self.default(it["type"]) for it in of["fields"] if "default" not in it}
        if keyword == "array":
            return [self.default(of["items"])]
        if keyword == "map":
            return {"k": self.default(of["values"])}
        if keyword == "enum":
            return of["symbols"][0]
        simple = {"boolean": True, "int": -3, "long": 2**40, "float": 0.1, "double": 2, "string": "é"}
        return {**simple, "null": None, "bytes": "\x01", "fixed": "\x00\x01"}[keyword]

    def dress(self, members: dict[str, Any]) -> dict[str, Any]:
        """Adds attributes that have no meaning, and shuffles all."""
        for key in ("doc", "connect.name", "extra"):
            if self.chance(0.1):
                members[key] = self.random.choice(ATTRIBUTES)
        return dict(self.random.sample(list(members.items()), len(members)))

    def change(self, root: list[Any]) -> None:
        random = self.random
        holder, key = random.choice(list(places(root, 0)))
        of = holder[key]
        if isinstance(of, dict) and "name" in of and self.chance(0.9):
            self.change_definition(of)
        elif isinstance(of, list) and self.chance(0.8):
            random.shuffle(of)
            holder[key] = random.choice([of, of[1:] or of, of[0], [*of, self.single("", 2)]])
        elif self.chance(0.02 if isinstance(holder, list) else 0.4):
            holder[key] = random.sample([of, random.choice(PRIMITIVES)], 2)
        else:
            holder[key] = random.choice(PRIMITIVES[2:]) if self.chance(0.8) else self.any("", 2)

    def change_definition(self, of: dict[str, Any]) -> None:
        random = self.random
        if self.chance(0.25):
            if self.chance(0.7):
                of["aliases"] = [of["name"], "q.Other"]
            of["name"] = random.choice(["New", "q.T0", "q.T1"] * 3 + ["not-valid"])
        elif of["type"] == "fixed":
            of["size"] = random.choice([2, 12, 16])
        elif of["type"] == "enum":
            of["symbols"] = random.sample("ABCD", random.randint(1, 4))
        elif of["fields"] and self.chance(0.6):
            field = of["fields"].pop(random.randrange(len(of["fields"])))
            if self.chance(0.4):
                field.update(name="renamed", aliases=[field["name"], random.choice(FIELD_NAMES)])
            if self.chance(0.7):
                of["fields"].append(field)
        else:
            of["fields"].insert(random.randint(0, len(of["fields"])), self.field(random.choice("cdef"), "x", 2))


def places(holder: Any, key: Any) -> Iterator[tuple[Any, Any]]:
    """Yields where the type `holder[key]` and the types inside it are."""
    yield holder, key
    of = holder[key]
    if isinstance(of, list):
        for index in range(len(of)):
            yield from places(of, index)
    elif isinstance(of, dict):
        for field in of.get("fields", []):
            yield from places(field, "type")
        for inner in ("items", "values"):
            if inner in of:
                yield from places(of, inner)

"""The records that the rows write: orders as JSON, and their schemas."""

import json
import random
import time
from collections.abc import Iterable
from pathlib import Path

from .measuring import SITE

SENTENCE = "leave at the door ring twice gift wrap please fragile call before noon second floor left side no bell"
WORDS = SENTENCE.split()
NOTES = [" ".join(random.Random(it).choices(WORDS, k=8)) for it in range(4093)]
RARE = 10_000  # One order in so many has the word "declined" and a total of 99 999.
SCHEMAS = {
    "avro": json.dumps(
        {
            "type": "record",
            "name": "Order",
            "fields": [
                {"name": name, "type": kind}
                for name, kind in {
                    "id": "int",
                    "customer": "string",
                    "item": "string",
                    "quantity": "int",
                    "paid": "boolean",
                    "note": "string",
                    "address": {
                        "type": "record",
                        "name": "Address",
                        "fields": [{"name": it, "type": "string"} for it in ("city", "zip")],
                    },
                    "tags": {"type": "array", "items": "string"},
                    "total": "double",
                }.items()
            ],
        }
    ),
    "protobuf": 'syntax = "proto3"; message Order { int32 id = 1; string customer = 2; string item = 3; int32 quantity = 4;'
    " bool paid = 5; string note = 6; Address address = 7; repeated string tags = 8; double total = 9; }"
    " message Address { string city = 1; string zip = 2; }",
    "json": json.dumps(
        {
            "type": "object",
            "title": "Order",
            "required": ["id", "total"],
            "properties": {
                **{it: {"type": "string"} for it in ("customer", "item", "note")},
                "id": {"type": "integer"},
                "paid": {"type": "boolean"},
                "quantity": {"type": "integer", "minimum": 1},
                "tags": {"type": "array", "items": {"type": "string"}},
                "address": {"type": "object", "properties": {it: {"type": "string"} for it in ("city", "zip")}},
                "total": {"type": "number"},
            },
        }
    ),
}
BEGAN_MS = int(time.time() - 86_400) * 1000


def order(number: int, count: int) -> tuple[str, str]:
    mixed, is_rare = number * 2_654_435_761 % 2**32, number % RARE == RARE // 2
    key = f"c-{mixed % max(1, count // 10):06}"
    return key, (
        f'{{"id":{number},"customer":"{key}","item":"item-{mixed % 977}","quantity":{1 + mixed % 7},"paid":true,'
        f'"note":"{"declined" if is_rare else NOTES[mixed % len(NOTES)]}","address":{{"city":"town-{mixed % 311}",'
        f'"zip":"{mixed % 99_991:05}"}},"tags":["web","t{mixed % 13}"],"total":{99_999.5 if is_rare else mixed % 49_999 / 100}}}'
    )


def orders(count: int, form: str = "plain") -> Path:
    """Returns a file of orders with about 200 bytes each, and a tenth as many keys. In JSON they span twenty hours."""
    shape = {
        "plain": "{value}\n",
        "keyed": "{key}|{value}\n",
        "json": '{{"key":"{key}","timestamp":{time},"value":{value}}}\n',
    }[form]
    path = SITE.inputs / f"{form}-{count}"
    if not path.exists():
        with open(path, "w") as file:
            for number in range(count):
                key, value = order(number, count)
                file.write(shape.format(key=key, value=value, time=BEGAN_MS + number * 72_000_000 // count))
    return path


def written(name: str, lines: Iterable[str]) -> Path:
    with open(SITE.folder / name, "w") as file:
        file.writelines(lines)
    return SITE.folder / name

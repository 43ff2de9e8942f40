"""A topic with three types of events, in each of the ways in which serializers write those."""

import datetime
import json
from typing import Any

from harness import Context, check, expect_equal

from .support import readers
from .support.table import Table, directory

TYPES = ["Ordered", "Paid", "Refunded"]
DAY = {"type": "int", "connect.name": "io.debezium.time.Date"}


def _avro(name: str) -> dict[str, Any]:
    fields = [{"name": "cents", "type": "int"}, {"name": "day", "type": DAY}]
    return {"type": "record", "name": name, "namespace": "shop", "fields": fields}


@check("tables/events", default=False)
def each_row_names_its_type(context: Context) -> None:
    cluster, lake = context.cluster(1), directory(context)

    def register(subject: str, form: str, schema: str) -> None:
        cluster.cli("schema", "create", subject, "-", "--format", form, input=schema)

    def produce(topic: str, value: Any, *flags: str) -> None:
        cluster.cli("produce", topic, "--schema", "latest", *flags, input=f"{json.dumps(value)}\n")

    messages = "".join(f"message {name} {{ int32 cents = 1; google.type.Date day = 2; }} " for name in TYPES)
    register(
        "messages-value", "protobuf", f'syntax = "proto3"; package shop; import "google/type/date.proto"; {messages}'
    )
    register("union-value", "avro", json.dumps([_avro(name) for name in TYPES]))
    topics = ["messages", "union", "subjects"]
    for topic in topics:
        cluster.create_topic(topic)
    for name in TYPES:
        produce("messages", {"cents": 5, "day": {"year": 1970, "month": 1, "day": 2}}, "--message", f"shop.{name}")
        produce("union", {f"shop.{name}": {"cents": 5, "day": 1}})
        register(f"shop.{name}", "avro", json.dumps(_avro(name)))
        produce("subjects", {"cents": 5, "day": 1}, "--subject", f"shop.{name}")

    for topic in topics:
        table = Table(context, cluster, lake, topic)
        table.copy()
        found = [(row["_type"], row["cents"], row["day"], row["_raw"]) for row in readers.rows(table)]
        expect_equal(
            found, [(f"shop.{name}", 5, datetime.date(1970, 1, 2), None) for name in TYPES], f"rows of {topic}"
        )
        values = table.json("verify", "--values")[0]["values"]
        expect_equal((values["different"], values["incomplete"], values["unchecked"]), (0, 0, 0), f"values of {topic}")

"""A cluster with its registry, the programs that use it, and the orders that they write."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from harness import Context, expect_equal
from harness.cluster import Cluster
from schemas.support.programs import FILES, Json, Program

ORDER = {"id": "o-1", "total": 3, "weight": 1.5, "tags": ["a", "b"], "address": {"city": "Zürich"}, "note": "ring"}
LINE = {"sku": "a7", "count": -2}
# No field has its default value, which some libraries leave out.
MESSAGES: dict[str, Json] = {
    "shop.Order": {
        "id": "o-1",
        "total": "9007199254740993",
        "lines": [LINE],
        "address": {"city": "Zürich"},
        "discounts": {"spring": 5},
        "note": "ring",
        "voucher": "AP8=",
        "placed_at": "2030-01-31T23:59:00.250Z",
        "weight": 1.5,
        "due": {"year": 2030, "month": 2, "day": 28},
        "state": "PAID",
    },
    "shop.Refund": {"order_id": "o-1", "line": LINE},
    "shop.Refund.Reason": {"text": "broken"},
}


@dataclass(frozen=True)
class Format:
    name: str
    # The schema of orders, and that of addresses, to which it refers by the name `reference`.
    file: str
    address: str
    reference: str

    def values(self) -> list[Json]:
        """Returns what is written, as parts of requests."""
        if self.name == "PROTOBUF":
            return [{"message": message, "value": value} for message, value in MESSAGES.items()]
        return [{"value": ORDER}]


AVRO = Format("AVRO", "order.avsc", "address.avsc", "shop.Address")
JSON = Format("JSON", "order.json", "address.json", "address.json")
PROTOBUF = Format("PROTOBUF", "shop/order.proto", "shop/address.proto", "shop/address.proto")
FORMATS = (AVRO, JSON, PROTOBUF)


def http_listener(context: Context) -> dict[str, str]:
    return {"listen.http": f"127.0.0.1:{context.free_port()}"}


class Shop:
    """The first of `names` must be Python. `access` and `kafka` say how programs reach the registry and the topics."""

    def __init__(self, context: Context, names: Sequence[str], cluster: Cluster | None = None) -> None:
        self.context = context
        self.programs = [Program(context, name) for name in names]
        self.python = self.programs[0]
        self.cluster = cluster or context.cluster(1, http_listener(context))
        self.access: Json = {"url": f"http://{self.cluster.broker(1).settings['listen.http']}"}
        self.kafka: Json = {"bootstrap.servers": self.cluster.bootstrap}

    def create_addresses(self, *formats: Format) -> None:
        for format in formats:
            self.cluster.cli("schema", "create", format.reference, FILES / format.address)

    def create_schema(self, topic: str, format: Format, old: str = "", new: str = "") -> None:
        """Registers the file of orders with the command line, after replacing the first `old` in it with `new`."""
        file = self.context.path(format.file.split("/")[-1])
        file.write_text((FILES / format.file).read_text().replace(old, new, 1))
        reference = f"{format.reference}={format.reference}:1"
        self.cluster.cli("schema", "create", f"{topic}-value", file, "--reference", reference)

    def request(self, topic: str, format: Format, **more: Any) -> Json:
        references = [{"name": format.reference, "subject": format.reference, "version": 1}]
        schema = {"format": format.name, "schema": (FILES / format.file).read_text(), "references": references}
        return self.access | schema | {"topic": topic} | more

    def write(self, program: Program, topic: str, format: Format, values: list[Json], **options: Any) -> list[Json]:
        """Returns the records that a program makes of the values."""
        answers = [program.call("write", self.request(topic, format, **value, **options)) for value in values]
        read, written = [answer["value"] for answer in answers], [value["value"] for value in values]
        expect_equal(read, written, f"what {program.name} reads from its own records for {topic}")
        return [answer["record"] for answer in answers]

    def send(self, topic: str, records: list[Json], errors: list[str | None] | None = None) -> None:
        answer = self.python.call("send", {"kafka": self.kafka, "topic": topic, "records": records})
        expect_equal(answer["errors"], errors or [None] * len(records), f"errors of the producer in {topic}")

    def produce(self, topic: str, values: list[Json], version: str = "latest") -> None:
        for value in values:
            message = ["--message", value["message"]] if "message" in value else []
            self.cluster.cli("produce", topic, "--schema", version, *message, input=json.dumps(value["value"]) + "\n")

    def fetch(self, topic: str, count: int) -> list[Json]:
        return self.python.call("fetch", {"kafka": self.kafka, "topic": topic, "count": count})["records"]

    def expect_all_to_read(self, topic: str, format: Format, values: list[Json]) -> None:
        """Expects that the command line and each program find exactly these values in the topic."""
        decoded = [json.loads(line) for line in self.cluster.cli("consume", topic, "-e", "--decode").splitlines()]
        expect_equal(decoded, [value["value"] for value in values], f"what `consume --decode` reads from {topic}")
        for record, value in zip(self.fetch(topic, len(values)), values):
            for program in self.programs:
                answer = program.call("read", self.request(topic, format, record=record, **value))
                expect_equal(answer["value"], value["value"], f"what {program.name} reads from {topic}")


def schema_id(record: Json) -> int:
    return int(record["value"][2:10], 16)

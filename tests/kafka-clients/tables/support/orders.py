"""Writes Avro orders in transactions with confluent-kafka, and keeps a ledger of the committed ones."""

import json
import os
import random
from collections.abc import Callable
from typing import Any

from harness import Context
from harness.cluster import Cluster
from harness.outcome import TIMEOUT
from systems.support.client import Client

# Number of orders in the large checks.
COUNT = int(os.environ.get("TABLES_ORDERS", "5_000_000"))
CUSTOMERS = 50_000
# The query whose result must equal `Orders.ledger`.
TOTALS = "SELECT count(id), count(DISTINCT id), sum(total), count(coupon), count(_error), count(*) FROM {}"


def schema(version: int) -> str:
    """Version 2 adds `coupon`, and version 3 widens `total`."""
    types = {"id": "long", "customer": "string", "item": "string", "total": "long" if version == 3 else "int"}
    fields = [{"name": name, "type": kind} for name, kind in types.items()]
    fields += [{"name": "coupon", "type": "string", "default": ""}] * (version > 1)
    return json.dumps({"type": "record", "name": "Order", "fields": fields})


class Orders:
    def __init__(self, context: Context, cluster: Cluster, partitions: int, topic: str = "orders") -> None:
        cluster.create_topic(topic, partitions)
        client, self._topic = Client(context, cluster.bootstrap), topic
        create = ["schema", "create", f"{topic}-value", "-", "--format", "avro", "-o", "json"]
        self._ids = {version: json.loads(cluster.cli(*create, input=schema(version)))["id"] for version in (1, 2, 3)}
        self._failure = client.library.KafkaException
        self._producer = client.library.Producer(client.settings | {"transactional.id": topic})
        self._repeat(self._producer.init_transactions)
        self._random = random.Random(1)
        self.count = self.total = self._coupons = self._bad = 0

    def ledger(self) -> tuple[int, ...]:
        return self.count, self.count, self.total, self._coupons, self._bad, self.count + self._bad

    def write(self, count: int, version: int = 1, bad: int = 0, aborts: bool = False) -> None:
        """Writes one transaction, with `bad` further records that are cut off. A broker's death may abort it."""
        prefix, total = b"\0" + self._ids[version].to_bytes(4, "big"), 0
        try:
            self._producer.begin_transaction()
            for number in range(self.count, self.count + count):
                bits, customer = self._random.getrandbits(40), b"customer-%d" % (number * 7919 % CUSTOMERS)
                cents = bits if version == 3 else bits >> 24
                value = prefix + _long(number) + _text(customer) + _text(b"item-%d" % (bits % 500)) + _long(cents)
                self._producer.produce(self._topic, value + _text(b"spring") if version > 1 else value, customer)
                total += cents
            for _ in range(bad):
                self._producer.produce(self._topic, prefix + b"\x02\x40cut")
            self._producer.flush(TIMEOUT)
            self._repeat(self._producer.abort_transaction if aborts else self._producer.commit_transaction)
        except self._failure:
            self._repeat(self._producer.abort_transaction)
            return
        if not aborts:
            self.count, self.total, self._bad = self.count + count, self.total + total, self._bad + bad
            self._coupons += count * (version > 1)

    def _repeat(self, call: Callable[[int], Any]) -> None:
        for is_last in (False, False, True):
            try:
                call(TIMEOUT)
                return
            except self._failure as failure:
                if is_last or not failure.args[0].retriable():
                    raise


def _long(number: int) -> bytes:
    bits, encoded = number << 1, []
    while bits > 0x7F:
        encoded.append(bits & 0x7F | 0x80)
        bits >>= 7
    return bytes([*encoded, bits])


def _text(text: bytes) -> bytes:
    return bytes([len(text) << 1]) + text

"""Turns each order into an invoice, exactly once. It decodes the orders with the cluster's registry."""

import contextlib
import io
import json
import time

import fastavro
from confluent_kafka import Consumer, TopicPartition
from harness import expect
from harness.outcome import TIMEOUT

from .. import office, reading
from ..business import Shop
from ..catalog import trade
from ..ledger import Group, Place, Record, expect_booked
from ..writing import transact

SETTINGS = {"group.id": "billing", "enable.auto.commit": False, "auto.offset.reset": "earliest"}


def set_up(shop: Shop) -> None:
    office.create_topic(shop, "invoices")
    office.allow(shop, "group", "billing", "read")
    office.allow(shop, "transactional-id", "billing", "write")
    shop.ledger.groups["billing"] = Group(output="invoices")


@trade(set_up, stage=2)
def billing(shop: Shop) -> None:
    group = shop.ledger.groups["billing"]
    due = {
        place: it for place, it in shop.ledger.of("orders").items() if place.offset >= group.offsets.get(place[:2], 0)
    }
    with contextlib.closing(Consumer(shop.primary.kafka() | SETTINGS)) as consumer:
        consumer.subscribe(["orders"])
        expect_booked(_poll(consumer, len(due)), due, "the orders after the offsets of billing")
        # One order is left, so that the group's offsets differ from the ends of the partitions.
        due.popitem()
        offsets = {place[:2]: place.offset + 1 for place in due}
        positions = [TopicPartition(*partition, offset) for partition, offset in offsets.items()]
        transact(
            shop,
            "billing",
            [("invoices", _invoice(shop, order)) for order in due.values()],
            lambda producer: producer.send_offsets_to_transaction(
                positions, consumer.consumer_group_metadata(), TIMEOUT
            ),
        )
        group.offsets |= offsets
    # A producer that was idle while all brokers restarted has hung in `send_offsets_to_transaction`, past its timeout.
    shop.primary.stop_clients("billing")


def _poll(consumer: Consumer, count: int) -> dict[Place, Record]:
    found: dict[Place, Record] = {}
    deadline = time.monotonic() + TIMEOUT
    while len(found) < count and time.monotonic() < deadline:
        if (message := consumer.poll(1)) is not None and not message.error():
            found.update([reading.entry(message)])
    return found


def _invoice(shop: Shop, order: Record) -> Record:
    assert order.value
    schema = shop.primary.clerk.get(f"/schemas/ids/{int.from_bytes(order.value[1:5], 'big')}")["schema"]
    rest = io.BytesIO(order.value[5:])
    cents = fastavro.schemaless_reader(rest, json.loads(schema))["cents"]
    expect(not rest.read(), f"the registry's schema does not fit {order}: {schema}")
    return Record(order.key, b"%d" % cents)

"""Takes orders. One transaction has the Avro orders, which the brokers validate, and their jobs."""

import io
import struct

import fastavro

from .. import jobs, office
from ..business import Shop
from ..catalog import trade
from ..ledger import Record
from ..writing import transact

ORDER = {"type": "record", "name": "Order", "fields": [{"name": "cents", "type": "int"}]}
TIERED = {"segment.ms": "5000", "local.retention.ms": "1000"}


def set_up(shop: Shop) -> None:
    office.register(shop, "orders-value", ORDER)
    office.create_topic(shop, "orders", 2, {"flowstone.schema.value": "full"} | TIERED)
    office.create_topic(shop, "mails")
    office.create_topic(shop, "parcels", 1, TIERED)
    office.create_topic(shop, jobs.RECEIPTS)
    office.allow(shop, "transactional-id", "checkout", "write")


@trade(set_up, stage=1)
def checkout(shop: Shop) -> None:
    for _ in range(2):
        batch = []
        for _ in range(3):
            batch += [("orders", _order(shop)), ("mails", jobs.draw(shop)), ("parcels", jobs.draw(shop, b"postponed"))]
        transact(shop, "checkout", batch)


def _order(shop: Shop) -> Record:
    """Returns an order with any version of the schema, in the framing of Confluent's serializers."""
    id, schema = shop.dice.choice(list(shop.ledger.subjects["orders-value"].versions.values()))
    value = io.BytesIO()
    value.write(struct.pack(">bi", 0, id))
    fastavro.schemaless_writer(value, schema, {"cents": shop.dice.randrange(10_000)})
    return Record(shop.unique("order"), value.getvalue())

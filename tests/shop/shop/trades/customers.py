"""Changes and deletes customers in an indexed, compacted topic, on the condition that they are unchanged."""

from harness import expect_equal

from .. import office
from ..business import Shop
from ..catalog import trade
from ..ledger import Place, Record

COMPACTED = {"cleanup.policy": "compact", "segment.ms": "5000", "min.cleanable.dirty.ratio": "0.01"}


@trade(lambda shop: office.create_topic(shop, "customers", 1, office.INDEXED | COMPACTED), stage=1)
def customers(shop: Shop) -> None:
    for number in shop.dice.sample(range(5), 3):
        change(shop, f"customer-{number}", None if shop.dice.random() < 0.2 else shop.unique("address"))


def change(shop: Shop, key: str, value: str | None) -> None:
    path, newest = f"topics/customers/keys/{key}", shop.ledger.newest("customers").get(key)
    booked = shop.ledger.records[newest].value if newest else None
    found = shop.primary.clerk.call("GET", path, also=[404])
    expect_equal(found.body.get("value"), booked and booked.decode(), f"the value of {key}")
    shop.reach("customers")
    headers = {"If-Match": found.tag, "Idempotency-Key": shop.unique("change")}
    stored = shop.primary.clerk.call("POST", path, {"records": [{"value": value}]}, headers).body
    place = Place("customers", 0, stored["offset"])
    shop.ledger.book({place: Record(key, value.encode() if value else None)})

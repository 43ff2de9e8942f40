"""Chores with topics."""

from harness import expect

from .. import office, reading
from ..audit import eventually
from ..business import Shop
from ..catalog import step


@step
def add_partitions(shop: Shop) -> None:
    """Two topics that a group or a queue reads get another partition."""
    for name in shop.random.sample(["orders", "mails", "parcels"], 2):
        shop.ledger.topics[name].partitions += 1
        shop.primary.api.call("PATCH", f"topics/{name}", {"partitions": shop.ledger.topics[name].partitions})
    # Running producers would notice only after five minutes.
    shop.primary.stop_clients()
    shop.trade()


@step
def recreate_topic(shop: Shop) -> None:
    """A topic that a group or a queue reads is deleted and created again. The standby's is then deleted by hand."""
    name = shop.random.choice(["orders", "mails", "parcels"])
    settings = shop.ledger.topics[name].settings
    shop.primary.stop_clients()
    shop.primary.api.call("DELETE", f"topics/{name}")
    shop.ledger.drop_topic(name)
    office.create_topic(shop, name, shop.random.choice([1, 2]), settings)
    shop.trade()
    shop.standby.api.call("DELETE", f"topics/{name}")


@step
def age(shop: Shop) -> None:
    """The shop trades until orders are only in the archive, and compaction has removed records."""

    def trade_and_look() -> None:
        shop.trade()
        partitions = shop.primary.api.get("topics/orders")["partitions"]
        expect(any(row["local_start"] for row in partitions), "all orders are still on the disks")
        left = reading.records(shop.ledger, shop.primary, ["customers"])
        expect(len(left) < len(shop.ledger.of("customers")), "no customer's record is compacted")

    eventually(trade_and_look)

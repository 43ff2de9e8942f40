"""Writes large records, which reach the other racks in parcels."""

import json
import time

from harness import wait_for

from .. import office
from ..business import Shop
from ..catalog import trade
from ..ledger import Record
from ..writing import write

# The shop's `parcels.gather`, in seconds.
GATHER = 1


def set_up(shop: Shop) -> None:
    """Trades until a follower has taken a record from a parcel."""

    def is_carried() -> bool:
        clicks(shop)
        topics = json.loads(shop.primary.cli("cluster", "traffic", "-o", "json"))["topics"]
        return any(row["parcel_bytes"] for row in topics)

    office.create_topic(shop, "clicks", 1, {"flowstone.replication": "bucket"})
    wait_for("a record in a parcel", is_carried)


@trade(set_up, stage=1)
def clicks(shop: Shop) -> None:
    """The first record makes the leader gather in its next interval, and the second fills a parcel."""

    def interrupt_the_wait() -> None:
        time.sleep(GATHER / 2)
        shop.reach("clicks")

    write(shop, [("clicks", _click(shop, 450_000))], lambda: time.sleep(1.1 * GATHER))
    write(shop, [("clicks", _click(shop, 300_000))], interrupt_the_wait)


def _click(shop: Shop, size: int) -> Record:
    key = shop.unique("click")
    return Record(key, key.encode().ljust(size, b"."))

"""Writes jobs for tomorrow into a topic that keeps almost nothing. Only the hold of their queue keeps them."""

import time

from .. import jobs, office
from ..business import Shop
from ..catalog import trade
from ..ledger import DELIVER_AT, Record
from ..writing import write

HOLD = {"flowstone.hold.bytes": "1000000"}


def set_up(shop: Shop) -> None:
    # A limit of size, because a restore would raise one of time.
    office.create_topic(shop, "reminders", 1, {"retention.bytes": "1", "segment.ms": "1000"})
    office.create_queue(shop, "reminding", "reminders")
    shop.primary.api.call("PATCH", "queues/reminding", {"set": HOLD})
    shop.ledger.queues["reminding"].settings |= HOLD


@trade(set_up, stage=2)
def reminders(shop: Shop) -> None:
    tomorrow = ((DELIVER_AT, b"%d" % ((time.time() + jobs.DAY) * 1000)),)
    write(shop, [("reminders", Record(shop.unique("job"), b"good", tomorrow))])

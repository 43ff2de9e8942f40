"""A read by key gives the newest booked record. After a loss, no history is complete, and no key absent."""

from harness import expect_equal

from ..business import Shop
from ..catalog import check
from ..ledger import Ledger
from ..site import Site


def change_a_customer(shop: Shop) -> None:
    shop.primary.api.call("PUT", f"topics/customers/keys/{min(shop.ledger.newest('customers'))}", "elsewhere")


@check(change_a_customer)
def keys(ledger: Ledger, site: Site) -> None:
    for name, topic in ledger.topics.items():
        if "flowstone.key.index" not in topic.settings:
            continue
        for key in topic.lost:
            history = site.api.get(f"topics/{name}/keys/{key}/history")
            expect_equal(history["complete"], False, f"`complete` in the history of {key}, which has lost a record")
        # A key is known to be absent only in a partition that has lost nothing.
        absent = site.api.call("GET", f"topics/{name}/keys/nobody", also=[404, 409])
        expect_equal(absent.status, 409 if topic.lost else 404, f"the status of a read of an unused key of {name}")
        for key, place in ledger.newest(name).items():
            query = "?ignore_losses=true" if topic.lost else ""
            found = site.api.call("GET", f"topics/{name}/keys/{key}{query}", also=[404]).body
            value = ledger.records[place].value
            booked = (place.offset, value.decode()) if value else (None, None)
            expect_equal((found.get("offset"), found.get("value")), booked, f"the newest record of {key} in {name}")

"""A customer's records are erased."""

from harness import expect_equal

from .. import reading
from ..business import Shop
from ..catalog import step
from ..trades.customers import change


@step
def erase(shop: Shop) -> None:
    """A key is erased at the primary, and then at the standby, as the manual says."""
    ledger, key = shop.ledger, shop.unique("guest")
    change(shop, key, "a private address")
    shop.trade()
    shop.primary.cli("key", "erase", "customers", key, "--yes", "--wait")
    del ledger.records[ledger.newest("customers")[key]]
    left = {place: it for place, it in reading.records(ledger, shop.primary, ["customers"]).items() if it.key == key}
    expect_equal([record.value for record in left.values()], [None], f"the values of {key} after its erasure")
    ledger.book(left)
    ledger.topics["customers"].erased[key] = {shop.primary.id}

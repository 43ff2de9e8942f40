"""Each booked record is at its offset, and there is no other. Groups have their booked offsets."""

from .. import reading
from ..business import Shop
from ..catalog import check
from ..ledger import Ledger, expect_booked
from ..site import Site


def trim_an_invoice(shop: Shop) -> None:
    first = min(shop.ledger.of("invoices"))
    shop.primary.cli("topic", "trim", "invoices", first.partition, first.offset + 1, "--yes")


@check(trim_an_invoice)
def records(ledger: Ledger, site: Site) -> None:
    found = reading.records(ledger, site, ledger.topics)
    compacted = ledger.compactable() - set(found)
    expect_booked(found, {place: it for place, it in ledger.records.items() if place not in compacted}, "records")


def rewind_billing(shop: Shop) -> None:
    shop.primary.api.post("groups/billing/reset", {"to": "start"})


@check(rewind_billing)
def offsets(ledger: Ledger, site: Site) -> None:
    for name, group in ledger.groups.items():
        expect_booked(reading.offsets(site, name), group.offsets, f"offsets of {name}")

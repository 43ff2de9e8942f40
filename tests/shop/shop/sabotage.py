"""Shows that the shop can fail: each check and each rule must pass first, and then notice a fault."""

import copy
import functools
from collections.abc import Callable

from harness import Failed, expect_in

from . import audit, jobs, setback
from .business import Shop
from .catalog import CHECKS
from .ledger import Place


def run(shop: Shop) -> None:
    shop.copier.kill()
    _forge_disasters(shop)
    _forge_deliveries(shop)
    audit.against_ledger(shop, shop.primary, "the primary")
    for name, check in CHECKS.items():
        attempt = functools.partial(check.run, shop.ledger, shop.primary)
        # An earlier sabotage may have disturbed this check already. Its complaint must then change.
        before = _complaint(attempt)
        check.sabotage(shop)
        audit.eventually(functools.partial(_expect_noticed, f"check {name}", attempt, other_than=before))
    _expect_noticed("cluster compare", lambda: audit.compare(shop, shop.primary, shop.standby), "different")
    shop.primary.stop_clients()


def _forge_disasters(shop: Shop) -> None:
    """Gives the rules for a setback the primary's true state, with one thing removed."""
    earlier = copy.deepcopy(shop.ledger)
    shop.trade()
    audit.wait_for_markers(shop.primary)
    ledger = shop.ledger
    whole = setback.read(ledger, shop.primary)

    def without(topic: str) -> setback.Remains:
        records = {place: it for place, it in whole.records.items() if place.topic != topic or place in earlier.records}
        return setback.Remains(whole.progress, whole.offsets, records)

    rewound, reopened = copy.deepcopy(whole), copy.deepcopy(whole)
    rewound.offsets["billing"] = earlier.groups["billing"].offsets
    reopened.progress["mail"].unread.clear()
    effects = functools.partial(setback.expect_effects, ledger, earlier)
    transactions = functools.partial(setback.expect_whole_transactions, ledger)

    def promise(remains: setback.Remains) -> None:
        setback.accept(copy.deepcopy(ledger), ledger, remains)

    cases: list[tuple[Callable[[setback.Remains], None], setback.Remains, str]] = [
        (effects, without("receipts"), "receipts lacks it"),
        (effects, without("mail.dead"), "mail.dead lacks it"),
        (effects, without("invoices"), "invoices lacks it"),
        (transactions, without("parcels"), "torn"),
        (transactions, rewound, "not billing's offset"),
        (promise, without("orders"), "is lost"),
        (promise, rewound, "billing is at"),
        (promise, reopened, "mail repeats"),
    ]
    for rule, remains, words in cases:
        rule(whole)
        _expect_noticed("a setback", functools.partial(rule, remains), words)


def _forge_deliveries(shop: Shop) -> None:
    def deliver(job: Place) -> None:
        jobs.expect_allowed(shop.ledger, "shipping", jobs.Delivery(job, *shop.ledger.records[job][:2], 1, None))

    queue = shop.ledger.queues["shipping"]
    _expect_noticed("a worker", lambda: deliver(min(queue.finished)), "is finished")
    _expect_noticed("a worker", lambda: deliver(min(queue.released)), "before its time")
    _expect_noticed("a worker", lambda: deliver(min(shop.ledger.of("mails"))), "none of its jobs")


def _complaint(attempt: Callable[[], None]) -> str:
    try:
        attempt()
    except Failed as failure:
        return str(failure)
    return ""


def _expect_noticed(who: str, attempt: Callable[[], None], words: str = "", other_than: str = "") -> None:
    complaint = _complaint(attempt)
    if complaint in ("", other_than):
        raise Failed(f"{who} does not notice its sabotage {words}")
    expect_in(words, complaint)
    print(f"        {who} notices: {'; '.join(complaint.splitlines()):.150}", flush=True)

"""Compares clusters with the ledger, and with each other."""

import functools
import json
import time
from collections.abc import Callable

from harness import Failed, expect, wait_for
from harness.outcome import TIMEOUT
from harness.paths import FLOWSTONE

from . import log
from .business import Shop
from .catalog import CHECKS
from .ledger import expect_booked
from .site import Site

# Exit codes of `cluster compare` that a move or an election may cause for a moment.
BEHIND, UNKNOWN = 7, 8
NOT_COPIED = ("local.", "flowstone.replication")


def everything(shop: Shop) -> None:
    """Runs after each step."""
    shop.primary.wait_until_healthy()
    wait_for_markers(shop.primary)
    moment = time.time()
    against_ledger(shop, shop.primary, "the primary")
    shop.standby.wait_until_healthy()
    shop.copier.wait_until_synced(moment)
    mirrored = {topic["name"] for topic in shop.copier.describe()["topics"]}
    expect_booked(mirrored, set(shop.ledger.topics), "the topics of the synced mirror")
    do_by_hand(shop)
    against_ledger(shop, shop.standby, "the standby")
    eventually(shop.copier.expect_no_problem)
    compare(shop, shop.primary, shop.standby)
    shop.close_books()


def do_by_hand(shop: Shop) -> None:
    """Gives the standby what the manual says that a copier leaves out."""
    for name, topic in shop.ledger.topics.items():
        if left_out := {key: value for key, value in topic.settings.items() if key.startswith(NOT_COPIED)}:
            shop.standby.api.call("PATCH", f"topics/{name}", {"set": left_out})


def against_ledger(shop: Shop, site: Site, role: str) -> None:
    for name, check in sorted(CHECKS.items(), key=lambda it: it[1].may_lag):
        log.info("check %s of %s", name, role)
        try:
            eventually(functools.partial(check.run, shop.ledger, site), TIMEOUT if check.may_lag else 0)
        except Failed as failure:
            raise Failed(f"check `{name}` of {role} ({site.name}): {failure}") from None


def compare(shop: Shop, original: Site, copy: Site) -> None:
    """Expects `flowstone cluster compare` to find every kind of state equal. Call it when the ledger fits both."""
    command = [FLOWSTONE, "cluster", "compare", original.servers, copy.servers, "--records", "-o", "json"]

    def attempt() -> tuple[int, str] | None:
        process = shop.context.start([*command, *original.login()], name="compare")
        status = process.wait(2 * TIMEOUT)
        log.info("%s ended with %s", process.name, status)
        if not process.output():
            raise process.failure(f"ended with status {status}")
        return None if status in (BEHIND, UNKNOWN) and time.monotonic() < deadline else (status, process.output())

    deadline = time.monotonic() + TIMEOUT / 2
    status, output = wait_for("a comparison", attempt)
    kinds = json.loads(output)["kinds"]
    lines = [
        f"{kind['kind']} is {verdict}: {row['item']}: {row['what']}"
        for kind in kinds
        for rows, verdict in (("differences", "different"), ("behind", "behind"), ("unknown", "unknown"))
        for row in kind[rows]
    ]
    heading = f"`cluster compare` of {original.name} and {copy.name} ends with {status}"
    expect(status == 0 and not lines, "\n".join([heading, *lines]))


def wait_for_markers(site: Site) -> None:
    """Waits until no transaction is being ended: a commit is acknowledged before its records become visible."""

    def expect_none() -> None:
        listed = site.api.get("transactions")
        ending = [row for row in listed["items"] if row["state"].startswith("prepare")]
        expect(not ending and not listed["missing"], f"transactions do not end: {listed}")

    eventually(expect_none)


def eventually(attempt: Callable[[], object], timeout: float = TIMEOUT) -> None:
    """Repeats `attempt` until it does not fail. After the timeout, its last failure counts."""
    deadline, pause = time.monotonic() + timeout, 0.3
    while True:
        try:
            attempt()
            return
        except Failed as failure:
            if time.monotonic() >= deadline:
                raise
            log.info("not yet: %s", failure)
        time.sleep(pause)
        pause = min(pause * 1.5, 3)

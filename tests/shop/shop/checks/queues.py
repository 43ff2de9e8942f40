"""Queues have their topics and settings. Finished jobs are finished, and open ones have their attempts and delays."""

import time

from harness import expect

from .. import reading
from ..business import Shop
from ..catalog import check
from ..ledger import Ledger, expect_booked
from ..site import Site


def change_the_attempts(shop: Shop) -> None:
    shop.primary.api.call("PATCH", "queues/mail", {"set": {"share.delivery.count.limit": "9"}})


@check(change_the_attempts, may_lag=True)
def queues(ledger: Ledger, site: Site) -> None:
    expect_booked({row["queue"]["name"] for row in site.api.get("queues")["items"]}, set(ledger.queues), "queues")
    for name, queue in ledger.queues.items():
        shown = site.api.get(f"queues/{name}")["queue"]
        expect_booked({topic["name"] for topic in shown["topics"]}, queue.topics, f"topics of {name}")
        settings = {row["key"]: row["value"] for row in shown["configs"] if row["key"] in queue.settings}
        expect_booked(settings, queue.settings, f"settings of {name}")


def repeat_all_jobs(shop: Shop) -> None:
    shop.primary.api.post("queues/shipping/seek?force=true", {"to": "start"})


@check(repeat_all_jobs)
def jobs(ledger: Ledger, site: Site) -> None:
    for name, queue in ledger.queues.items():
        began = time.time()
        progress, all_jobs = reading.progress(site, name), ledger.of(*queue.topics)
        expect_booked(set(filter(progress.is_finished, all_jobs)), set(queue.finished), f"finished jobs of {name}")
        attempts = {job: shown["deliveries"] for job, shown in progress.open.items() if shown["deliveries"]}
        expect_booked(attempts, {job: it.deliveries for job, it in queue.released.items()}, f"attempts in {name}")
        for job, shown in progress.open.items():
            expect(job in all_jobs, f"{name} has the open job {job}, which is not booked")
            due, remaining = ledger.due(queue, job), (shown["remaining_ms"] or 0) / 1000
            # A release is booked with the time at which it was sent, and a failover may delay its arrival.
            is_right = due - time.time() - 1 <= remaining <= max(due - began, 0) + 60
            expect(is_right, f"{job} of {name} is due in {due - began:.0f} s, but the cluster has {shown}")

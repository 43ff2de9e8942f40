"""What the workers of all queues do with jobs, and which deliveries the ledger allows."""

import time
from collections.abc import Callable
from typing import Any, NamedTuple

from harness import expect, expect_equal
from harness.outcome import TIMEOUT

from . import reading
from .business import Shop
from .ledger import DELIVER_AT, Ledger, Place, Queue, Record, Release
from .office import ATTEMPTS
from .writing import write

# A worker writes here before it accepts a job.
RECEIPTS = "receipts"
# A delay that outlasts the run.
DAY = 86_400


class Delivery(NamedTuple):
    place: Place
    key: str
    value: bytes | None
    deliveries: int
    # What the worker's client needs to settle the job.
    handle: Any

    @property
    def outcome(self) -> str:
        if self.value == b"invalid":
            return "reject"
        fails = self.value in (b"poison", b"postponed") or (self.value == b"flaky" and self.deliveries == 1)
        return "release" if fails else "accept"

    @property
    def delay(self) -> int:
        return DAY if self.value == b"postponed" and self.deliveries == 2 else 0


def draw(shop: Shop, *further_values: bytes) -> Record:
    """Returns a new job. Its value decides what a worker does with it."""
    value = shop.dice.choice([b"good", b"good", b"good", b"flaky", b"invalid", b"poison", *further_values])
    delay = shop.dice.choice([0, 0, 0, 0, 0, 1, DAY])
    headers = ((DELIVER_AT, b"%d" % ((time.time() + delay) * 1000)),) if delay else ()
    return Record(shop.unique("job"), value, headers)


def work(
    shop: Shop, name: str, take: Callable[[], list[Delivery]], settle: Callable[[list[Delivery]], set[Place]]
) -> None:
    """Works until only jobs with long delays are left. `settle` returns the jobs whose outcomes were confirmed."""
    ledger, queue = shop.ledger, shop.ledger.queues[name]
    unconfirmed: dict[Place, tuple[Delivery, float]] = {}
    finished_before = set(queue.finished)
    deadline = time.monotonic() + 2 * TIMEOUT
    while left := _due_soon(ledger, queue):
        expect(time.monotonic() < deadline, f"the queue {name} does not deliver {left}")
        if taken := take():
            for job in taken:
                expect_allowed(ledger, name, job)
            write(shop, [(RECEIPTS, Record(job.key, name.encode())) for job in taken if job.outcome == "accept"])
            shop.reach(name)
            unconfirmed |= {job.place: (job, time.time()) for job in taken}
            for place in settle(taken):
                _book(queue, *unconfirmed.pop(place))
        elif unconfirmed:
            progress = reading.progress(shop.primary, name)
            for place in list(unconfirmed):
                if progress.is_finished(place) or progress.open.get(place, {}).get("state") == "waiting":
                    _book(queue, *unconfirmed.pop(place))
    reading.progress(shop.primary, name)
    letters = book_dead_letters(ledger, queue, reading.records(ledger, shop.primary, [queue.dead_letters]))
    for place in set(queue.finished) - finished_before:
        if queue.finished[place] == queue.dead_letters:
            expect(ledger.records[place].key in letters, f"{name} has given up {place} without a dead letter")


def expect_allowed(ledger: Ledger, name: str, job: Delivery) -> None:
    queue, what = ledger.queues[name], f"the queue {name} delivers {job.place}"
    expect(job.place in ledger.records and job.place.topic in queue.topics, f"{what}, which is none of its jobs")
    expect_equal((job.key, job.value), ledger.records[job.place][:2], what)
    expect(job.place not in queue.finished, f"{what}, which is finished")
    expect(time.time() >= ledger.due(queue, job.place) - 0.1, f"{what} before its time")
    if release := queue.released.get(job.place):
        expect(job.deliveries > release.deliveries, f"{what} as attempt {job.deliveries}, after {release}")


def book_dead_letters(ledger: Ledger, queue: Queue, found: dict[Place, Record]) -> set[str]:
    """Books the new letters among `found`, and returns their keys. Brokers write them, and may write one twice."""
    new = {
        place: it for place, it in found.items() if place.topic == queue.dead_letters and place not in ledger.records
    }
    for place, letter in new.items():
        expect(letter.key in queue.given_up, f"{place} is a dead letter of a job that nobody gave up: {letter}")
    ledger.book(new)
    return {letter.key for letter in new.values()}


def _due_soon(ledger: Ledger, queue: Queue) -> list[Place]:
    jobs = ledger.of(*queue.topics)
    return [job for job in jobs if job not in queue.finished and ledger.due(queue, job) < time.time() + 60]


def _book(queue: Queue, job: Delivery, settled_at: float) -> None:
    queue.released.pop(job.place, None)
    if job.outcome == "accept":
        queue.finished[job.place] = RECEIPTS
    elif job.outcome == "reject" or job.deliveries >= ATTEMPTS:
        queue.finished[job.place] = queue.dead_letters
        queue.given_up.add(job.key)
    else:
        queue.released[job.place] = Release(job.deliveries, settled_at + job.delay)

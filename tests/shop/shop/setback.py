"""Takes the ledger back after a disaster, if the surviving state is one that the manual allows.

That state lies between two ledgers: the one at the recovery point, and the newest. The checks that follow a setback
compare the records themselves, and so find a hole before the end of a partition.
"""

import time
from collections.abc import Container
from dataclasses import dataclass

from harness import expect

from . import jobs, log, reading
from .ledger import Ledger, Place, Record, Release
from .site import Site


@dataclass
class Remains:
    progress: dict[str, reading.Progress]
    offsets: dict[str, dict[tuple[str, int], int]]
    records: dict[Place, Record]

    def keys(self, topic: str) -> set[str]:
        return {record.key for place, record in self.records.items() if place.topic == topic}


def read(ledger: Ledger, site: Site) -> Remains:
    # The queues come first, because they may still write dead letters.
    progress = {name: reading.progress(site, name) for name in ledger.queues}
    offsets = {name: reading.offsets(site, name) for name in ledger.groups}
    return Remains(progress, offsets, reading.records(ledger, site, ledger.topics))


def expect_effects(ledger: Ledger, promised: Ledger, remains: Remains, except_in: Container[str] = ()) -> None:
    """Expects the output of each input that counts as done, and was not yet done at the recovery point."""
    for name, queue in ledger.queues.items():
        for job, output in queue.finished.items():
            if remains.progress[name].is_finished(job) and job not in promised.queues[name].finished:
                is_there = ledger.records[job].key in remains.keys(output)
                expect(is_there or output in except_in, f"{name} has finished {job}; {output} lacks it")
    for name, group in ledger.groups.items():
        outputs = remains.keys(group.output)
        for place, record in ledger.records.items():
            if (
                promised.groups[name].offsets.get(place[:2], 0)
                <= place.offset
                < remains.offsets[name].get(place[:2], 0)
            ):
                expect(
                    record.key in outputs or group.output in except_in,
                    f"{name} has passed {place}; {group.output} lacks it",
                )


def expect_whole_transactions(ledger: Ledger, remains: Remains) -> None:
    for places in ledger.transactions:
        kept = places & set(remains.records)
        expect(kept in (set(), places), f"a transaction is torn: it has {kept}, and lacks {places - kept}")
        for name, group in ledger.groups.items():
            keys = {ledger.records[place].key for place in kept if place.topic == group.output}
            for place, record in ledger.records.items():
                if record.key in keys and place[:2] in group.offsets:
                    is_passed = place.offset < remains.offsets[name].get(place[:2], 0)
                    expect(is_passed, f"a transaction is torn: it has the output of {place}, but not {name}'s offset")


def accept(ledger: Ledger, promised: Ledger, remains: Remains) -> None:
    """Removes from `ledger` what the disaster has taken. Fails if `promised` has any of that."""
    counts = len(ledger.records), len(promised.records)
    ends = {place[:2]: place.offset + 1 for place in sorted(remains.records)}
    dead_letters = {queue.dead_letters for queue in ledger.queues.values()}
    for place in list(ledger.records):
        is_gone = place.offset >= ends.get(place[:2], 0)
        if place in promised.records:
            expect(not is_gone, f"{place} is lost, although it is from before the recovery point")
        elif is_gone or place.topic in dead_letters:
            del ledger.records[place]
    for name, group in ledger.groups.items():
        found = remains.offsets[name]
        for partition in {*group.offsets, *found}:
            least = promised.groups[name].offsets.get(partition, 0)
            most = min(group.offsets.get(partition, 0), ends.get(partition, 0))
            offset = found.get(partition, 0)
            expect(least <= offset <= most, f"{name} is at {offset} in {partition}, and not from {least} to {most}")
        group.offsets = found
    for name, queue in ledger.queues.items():
        _accept_queue(ledger, promised, name, remains.progress[name])
        jobs.book_dead_letters(ledger, queue, remains.records)
    log.info("setback: %s of %s records are left; %s were promised", len(ledger.records), *counts)


def _accept_queue(ledger: Ledger, promised: Ledger, name: str, progress: reading.Progress) -> None:
    queue, before = ledger.queues[name], promised.queues[name]
    for job in before.finished:
        expect(progress.is_finished(job), f"{name} repeats {job}, which was finished before the recovery point")
    queue.finished = {
        job: it for job, it in queue.finished.items() if job in ledger.records and progress.is_finished(job)
    }
    released = {}
    for job, shown in progress.open.items():
        if job in queue.released and queue.released[job].deliveries == shown["deliveries"]:
            released[job] = queue.released[job]
        elif shown["deliveries"]:
            released[job] = Release(shown["deliveries"], 0)
    queue.released = released | {job: it for job, it in before.released.items() if it.due > time.time()}

"""Models of joins of two streams, and of lookups."""

import itertools
from typing import NamedTuple

from ..differences import Row
from ..inputs import HOUR
from .events import NEVER, NONE, Event, Run


class Span(NamedTuple):
    is_left: bool
    before: int
    after: int
    grace: int

    @staticmethod
    def of(word: str, sides: str, span: str, grace: str) -> Span:
        return Span(word == "left_join", 0 if sides == "after" else int(span), int(span), int(grace))

    def matches(self, left: Event, right: Event) -> bool:
        return left.key == right.key and -self.before <= right.time - left.time <= self.after

    def has_passed(self, left: Event, time: int) -> bool:
        return left.time + self.after + self.grace < time


def pair(left: Event, right: Event) -> Event:
    second = max(left, right, key=lambda it: it.after)
    return second._replace(value=f"{left.text}&{right.text}", time=max(left.time, right.time))


def alone(run: Run, left: Event, cause: Event) -> Event:
    return left._replace(value=f"{left.text}&{NONE}", headers="" if Row.HEADERS in run.rows else cause.headers)


def join(run: Run, left: list[Event], right: list[Event], span: Span) -> list[Event]:
    events = sorted(left + right, key=lambda it: it.after)
    step = all_partners if Row.JOIN_LATE in run.rows else stored_partners
    results, waiting = step(run, events, set(left), span)
    end = run.end(events)
    return results + [alone(run, it, it) for it in waiting if span.has_passed(it, end)]


def all_partners(run: Run, events: list[Event], left: set[Event], span: Span) -> tuple[list[Event], list[Event]]:
    """Drops late records, and joins all others. Returns the results, and the left records that have none."""
    on_time = [it for it, seen in zip(events, run.seen(events)) if not span.has_passed(it, seen)]
    run.dropped += [it.after for it in events if it not in on_time]
    lefts, rights = [it for it in on_time if it in left], [it for it in on_time if it not in left]
    results = [pair(it, other) for it in lefts for other in rights if span.matches(it, other)]
    return results, [it for it in lefts if span.is_left and not any(span.matches(it, other) for other in rights)]


def stored_partners(run: Run, events: list[Event], left: set[Event], span: Span) -> tuple[list[Event], list[Event]]:
    """Joins each record with those that the other side's store still has. Returns the same as `all_partners`."""
    retention = span.before + span.after + span.grace
    stored: dict[bool, list[Event]] = {True: [], False: []}
    newest = {True: NEVER, False: NEVER}
    results: list[Event] = []
    waiting: list[Event] = []
    # Kafka looks at the waiting records only once this time has passed. A look sets it to the newest one's time.
    look_at = -NEVER
    for it in events:
        is_left = it in left
        newest[is_left] = max(newest[is_left], it.time)
        now = max(newest.values())
        stored[is_left].append(it)
        if run.has_expired(it.time, newest[is_left] - retention):
            run.dropped.append(it.after)
        if it.time == now and look_at + (span.after if is_left else span.before) + span.grace < now:
            look_at = max((other.time for other in waiting), default=-NEVER)
            results += [alone(run, other, it) for other in waiting if span.has_passed(other, now)]
            waiting = [other for other in waiting if not span.has_passed(other, now)]
        others = [other for other in stored[not is_left] if other.time > newest[not is_left] - retention]
        pairs = [(it, other) if is_left else (other, it) for other in others]
        pairs = [both for both in pairs if span.matches(*both)]
        results += [pair(*both) for both in pairs]
        if not is_left:
            matched = {(other.key, other.time) for other, _ in pairs}
            waiting = [other for other in waiting if (other.key, other.time) not in matched]
        elif span.is_left and not pairs and it.time + span.after < now:
            results.append(alone(run, it, it))
        elif span.is_left and not pairs:
            waiting.append(it)
            look_at = min(look_at, it.time)
    return results, waiting


def lookup(run: Run, events: list[Event], changes: list[Event], is_versioned: bool) -> list[Event]:
    # The clock of `App::test` follows the records. So a record from the future lets the history of an hour pass.
    clock = list(itertools.accumulate((it.time for it in run.records), max))
    results = []
    for it in events:
        known = [change for change in changes if change.key == it.key and clock[change.after] <= clock[it.after] + HOUR]
        if is_versioned or Row.LOOKUP_TIME in run.rows:
            known = [change for change in known if change.time <= it.time]
        if Row.LOOKUP_CORRECTS not in run.rows:
            known = [change for change in known if change.after < it.after]
        if is_versioned and Row.TABLE_ORDER not in run.rows:
            known.sort(key=lambda change: change.time)
        results.append(it._replace(value=f"{it.text}&{known[-1].text if known else NONE}"))
    return results

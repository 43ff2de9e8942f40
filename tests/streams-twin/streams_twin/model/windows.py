"""Models of fixed windows and of sessions."""

import math
from collections import defaultdict
from dataclasses import dataclass

from ..differences import Row
from .events import NEVER, NONE, Event, Run
from .tables import total


def result(run: Run, events: list[Event], start: int, end: int, value: str) -> Event:
    time = end - 1 if Row.TIMESTAMP in run.rows else max(it.time for it in events)
    newest = max(events, key=lambda it: it.after)
    headers = "" if Row.HEADERS in run.rows else newest.headers
    return Event(newest.after, newest.key, f"{start}..{end}:{value}", time, headers)


def hopping(run: Run, events: list[Event], *arguments: str) -> list[Event]:
    (length, every, grace), (which, name) = map(int, arguments[:3]), arguments[3:]
    windows: dict[tuple[str | None, int], list[Event]] = defaultdict(list)
    early = []

    def place(it: Event) -> float:
        """Records go by their steps. Those that have missed their first window come last."""
        step_end = (it.time // every + 1) * every
        return step_end if step_end + grace > it.seen else math.inf

    def told(start: int, members: list[Event]) -> Event:
        ordered = sorted(members, key=place) if Row.ORDER in run.rows else members
        return result(run, members, start, start + length, total(name, ordered))

    for it, seen in zip(events, run.seen(events)):
        last = it.time // every * every
        starts = [start for start in range(last, last - length, -every) if start >= 0 or Row.EPOCH in run.rows]
        still_open = [start for start in starts if start + length + grace > seen]
        run.dropped += [it.after] * (not still_open if Row.LATE_COUNT in run.rows else len(starts) - len(still_open))
        for start in still_open:
            windows[it.key, start].append(it)
            early.append(told(start, windows[it.key, start]))
    if which == "early":
        return early
    end = run.end(events)
    return [told(start, members) for (_, start), members in windows.items() if start + length + grace <= end]


@dataclass(eq=False)
class Session:
    # In the order in which they are added up.
    events: list[Event]
    first: int
    last: int


def sessions(run: Run, events: list[Event], *arguments: str) -> list[Event]:
    (gap, grace), (which, name) = map(int, arguments[:2]), arguments[2:]
    # How far apart two records of a session may be.
    reach = gap - 1 if Row.SESSION_GAP in run.rows else gap
    by_key: dict[str | None, list[Session]] = defaultdict(list)
    early, seen_before = [], NEVER

    def told(session: Session, value: str | None = None) -> Event:
        end = session.last + gap if Row.SESSION_GAP in run.rows else session.last
        value = value or total(name, session.events)
        return result(run, session.events, session.first, end, value)._replace(headers="")

    for it, seen in zip(events, run.seen(events)):
        near = [
            session
            for session in sorted(by_key[it.key], key=lambda session: session.first)
            if session.first - reach <= it.time <= session.last + reach
            and (Row.SESSION_REOPENS in run.rows or session.last + gap + grace > seen_before)
        ]
        seen_before = seen
        helping = near
        if Row.SESSION_LATE in run.rows:
            helping = [session for session in near if run.is_direct and session.first <= it.time]
        if max([it.time, *(session.last for session in helping)]) + reach + grace < seen:
            run.dropped.append(it.after)
            continue
        parts = [*near, Session([it], it.time, it.time)]
        if Row.ORDER in run.rows:
            parts.sort(key=lambda part: part.first)
        members = [event for part in parts for event in part.events]
        joined = Session(members, min(part.first for part in parts), max(part.last for part in parts))
        by_key[it.key] = [session for session in by_key[it.key] if session not in near] + [joined]
        if run.has_expired(joined.last, seen - gap - grace):
            run.dropped.append(it.after)
        if Row.SESSION_EARLY not in run.rows and joined.first < joined.last:
            early += [told(session, NONE) for session in near]
        early.append(told(joined))
    if which == "early":
        return early
    end = run.end(events)
    return [told(session) for own in by_key.values() for session in own if session.last + gap + grace <= end]

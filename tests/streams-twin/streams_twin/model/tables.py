"""Models of sums for each key, of regrouping, and of the inner join by a foreign key."""

from collections import defaultdict
from collections.abc import Callable

from ..differences import Row
from .events import Event, Run, has_foreign_key, new_key, number

SUMS: dict[str, Callable[[list[str]], object]] = {
    "count": len,
    "sum": lambda values: sum(map(number, values)),
    "min": lambda values: min(map(number, values)),
    "max": lambda values: max(map(number, values)),
    "reduce": "+".join,
    "fold": lambda values: "(" * len(values) + "".join(f"{value})" for value in values),
}


def total(name: str, events: list[Event]) -> str:
    return str(SUMS[name]([it.text for it in events]))


def add_up(run: Run, events: list[Event], name: str) -> list[Event]:
    groups: dict[str, list[Event]] = defaultdict(list)
    changes = []
    for it in events:
        if it.key is None or it.value is None:
            run.dropped.append(it.after)
            continue
        groups[it.key].append(it)
        time = it.time if Row.TIMESTAMP in run.rows else max(part.time for part in groups[it.key])
        changes.append(it._replace(value=total(name, groups[it.key]), time=time))
    return changes


def regroup(run: Run, events: list[Event], name: str) -> list[Event]:
    table: dict[str | None, Event] = {}
    changes = []
    for it in events:
        touched = [table.pop(it.key)] if it.key in table else []
        if it.value is not None:
            table[it.key] = it
            touched.append(it)
        for group in (new_key(row.text) for row in touched):
            members = [row for row in table.values() if new_key(row.text) == group]
            value = total(name, members) if name in SUMS else "".join(f"[{row.text}]" for row in members)
            is_deleted = not members and Row.EMPTY_GROUP in run.rows
            changes.append(it._replace(key=group, value=None if is_deleted else value))
    return changes


def join_by(run: Run, left: list[Event], right: list[Event]) -> list[Event]:
    """Returns all rows of the join after each change."""
    rows: dict[str | None, str | None] = {}
    partners: dict[str | None, str | None] = {}
    changes = []

    def joined(value: str | None) -> str | None:
        partner = partners.get(new_key(value)) if value and has_foreign_key(value) else None
        return partner and f"{value}&{partner}"

    for it in sorted(left + right, key=lambda it: it.after):
        (rows if it in left else partners)[it.key] = it.value
        if it in left and it.value and not has_foreign_key(it.value) and Row.NO_FOREIGN_KEY not in run.rows:
            run.dropped.append(it.after)
        changes += [it._replace(key=key, value=joined(value)) for key, value in rows.items()]
    return changes

"""What is compared of a side's output."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple


class Result(NamedTuple):
    # The index of the input record after which the result was written.
    after: int
    key: str | None
    value: str | None
    time: int
    headers: str
    # The value that this result corrects or withdraws.
    earlier: str | None = None


@dataclass
class Output:
    results: list[Result] = field(default_factory=list)
    # The index of a record, for each time that it was counted as dropped.
    dropped: list[int] = field(default_factory=list)
    # The index of the record that has stopped the app, and the kind of the error.
    error: tuple[int, str] | None = None


# A fact is a tuple. If it has a timestamp and headers, they are a `Stamp` at its end.
Facts = list[tuple[Any, ...]]
View = Callable[[list[Result]], Facts]


class Stamp(NamedTuple):
    time: int
    headers: str


def facts(view: View, output: Output) -> Facts:
    stop = [("stopped", *output.error)] if output.error else []
    return view(output.results) + [("dropped", index) for index in sorted(output.dropped)] + stop


def without_stamps(found: Facts) -> Facts:
    return [fact[:-1] if isinstance(fact[-1], Stamp) else fact for fact in found]


def each_record(results: list[Result]) -> Facts:
    """Returns each result, in the order of its key."""
    ordered = sorted(results, key=lambda it: (it.after, it.key or ""))
    return [(it.after, it.key, it.value, it.earlier, Stamp(it.time, it.headers)) for it in ordered]


def corrected(results: list[Result]) -> Facts:
    """Returns the results that are left after all corrections, in no order."""
    left: Facts = []
    for it in results:
        if it.earlier is not None:
            earlier = next((fact for fact in left if fact[:2] == (it.key, it.earlier)), None)
            if earlier:
                left.remove(earlier)
            else:
                left.append(("corrects nothing", it.key, it.earlier))
        if it.value is not None or it.earlier is None:
            left.append((it.key, it.value, Stamp(it.time, it.headers)))
    return sorted(left, key=repr)


def each_value(results: list[Result]) -> Facts:
    """Returns all values that were ever written. Ours repeats the last early result of a window as its final one."""
    return sorted({(it.key, it.value) for it in results if it.value is not None})


def each_state(results: list[Result]) -> Facts:
    """Returns how each input record has changed the table that the output describes."""
    table: dict[str | None, str | None] = {}
    changes: Facts = []
    for (after, key), it in {(it.after, it.key): it for it in results}.items():
        if table.get(key) != it.value:
            changes.append((after, key, it.value))
        table[key] = it.value
    return sorted(changes, key=lambda change: change[:2])


def last_state(results: list[Result]) -> Facts:
    table = {it.key: it.value for it in results}
    return sorted((key, value) for key, value in table.items() if value is not None)

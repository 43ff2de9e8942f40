"""Judges the records of the chaos run. Each update of a row has raised its column `version` by one."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable

from harness import Failed, expect

# The template for `flowstone consume` that gives the lines.
LINE = r"%t\t%o\t%k\t%v\n"
KINDS = {"r": "copied rows", "c": "inserts", "u": "updates", "d": "deletes", "t": "truncations"}


def judge(lines: Iterable[bytes]) -> Counter[str]:
    """Fails if a change is there twice, or if an update is missing or out of order. Returns the counts of `KINDS`."""
    counts: Counter[str] = Counter()
    seen: set[tuple[str, str, int]] = set()
    versions: defaultdict[str, dict[str, int]] = defaultdict(dict)
    for line in lines:
        topic, offset, key, value = line.decode().split("\t")
        if not value.startswith("{"):
            continue
        event = json.loads(value)
        operation, place = event["op"], f"offset {offset} of {topic}"
        counts[KINDS[operation]] += 1
        if operation in "cud":
            change = (topic, operation, event["source"]["lsn"])
            expect(change not in seen, f"{place} repeats a change: {value}")
            seen.add(change)

        rows = versions[topic]
        if operation == "t":
            rows.clear()
        elif operation == "d":
            rows.pop(key, None)
        elif key.startswith("{"):
            # A row's changes may come before its copy, so its first record can have any version.
            before, after = rows.get(key), event["after"]["version"]
            if before is not None and (operation, after) not in (("u", before + 1), ("r", before)):
                raise Failed(f"{place} does not follow the version {before} of its row: {value}")
            rows[key] = after
    return counts

"""Holds the differences against the rules, and the rules against the manual."""

from collections import Counter

from harness.paths import REPOSITORY

from .comparison import compare
from .rules import RULES
from .sides import Topics

MANUAL = REPOSITORY / "docs/build/pipes.md"
HEADING = "Differences from Debezium"
SHOWN_MAX = 40


def judge(theirs: Topics, ours: Topics) -> list[str]:
    """Prints how often each row was needed, and returns the problems."""
    needed: Counter[str] = Counter()
    unexplained: dict[str, None] = {}
    for difference in compare(theirs, ours):
        if row := next((row for row, explains in RULES.items() if explains(difference)), None):
            needed[row] += 1
        else:
            unexplained[str(difference)] = None
    print(f"{sum(map(len, ours.values()))} records in {len(ours)} topics")
    for row in RULES:
        print(f"{needed[row]:6} places differ by: {row}")
    problems, manual = list(unexplained)[:SHOWN_MAX], _documented()
    if len(unexplained) > SHOWN_MAX:
        problems.append(f"{len(unexplained) - SHOWN_MAX} more differences")
    problems += [f'"{HEADING}" in {MANUAL.name} has no row "{row}"' for row in RULES if row not in manual]
    problems += [f'the twin does not know the row "{row}" of {MANUAL.name}' for row in manual if row not in RULES]
    return problems + [f"no longer occurs: {row}" for row in RULES if not needed[row]]


def _documented() -> list[str]:
    """Returns the first cells of the manual's table."""
    section = MANUAL.read_text().partition(f"## {HEADING}\n")[2].partition("\n#")[0]
    return [line.split("|")[1].strip() for line in section.splitlines() if line.startswith("|")][2:]

"""Counts requests and differences, and decides whether a run has passed."""

import re
from collections import Counter
from collections.abc import Sequence

from harness.paths import REPOSITORY

from .comparison import Difference
from .registry import KNOWN, Known

MANUAL = REPOSITORY / "docs/start/coming-from-kafka.md"


class Report:
    def __init__(self) -> None:
        self.requests: Counter[tuple[str, int]] = Counter()
        self.known: Counter[Known] = Counter()
        # By place in the scenario, field, and error codes.
        self.unknown: Counter[tuple[str, str, str]] = Counter()
        self.broken: list[str] = []
        # The versions of APIs that Flowstone and a Kafka of this run serve.
        self.served: set[tuple[str, int]] = set()

    def add(self, difference: Difference, known: Sequence[Known], place: str, version: int, request: object) -> None:
        """Counts a difference, and prints it if it is new."""
        if match := next((it for it in known if it.matches(difference)), None):
            self.known[match] += 1
            return
        values = f"Kafka {difference.kafka!r:.300}, Flowstone {difference.flowstone!r:.300}"
        key = (place, difference.field, values if difference.field.endswith("error_code") else "")
        self.unknown[key] += 1
        if self.unknown[key] == 1:
            print(f"  DIFFERENT {difference.path!r:.300}: {values}")
            if difference.note:
                print(f"    messages: {difference.note:.600}")
            print(f"    {place}, version {version}: {request!r:.500}", flush=True)

    def finish(self, is_full: bool) -> bool:
        """Prints the summary. Returns whether the run has passed."""
        subjects = documented_subjects()
        problems = [f"{name} did not run to its end" for name in self.broken]
        for subject in sorted({it.subject.lower() for it in KNOWN} - subjects):
            problems.append(f'"Differences from Kafka" in docs/start/coming-from-kafka.md has no entry "{subject}"')
        served = sorted(self.served)
        uncovered = [it for it in served if it not in self.requests]
        if is_full:
            problems += [f"no longer occurs: {it.subject}: {it.field}" for it in KNOWN if it not in self.known]
            for api in sorted({api for api, _ in uncovered}):
                problems.append(f"no request for {api} {[version for it, version in uncovered if it == api]}")
        for problem in problems:
            print(f"FAILED: {problem}")
        print(
            f"{sum(self.requests.values())} requests compared, in {len(served) - len(uncovered)} of the {len(served)} "
            f"API versions that both serve; differences: {len(self.known)} known, {len(self.unknown)} unknown"
            + (f", of {len({key[1:] for key in self.unknown})} kinds" if self.unknown else "")
        )
        return not problems and not self.unknown


def documented_subjects() -> set[str]:
    """Returns the bold titles of the manual's differences, in lower case."""
    section = MANUAL.read_text().partition("## Differences from Kafka")[2].partition("\n## ")[0]
    return set(re.findall(r"^- \*\*(.+?):\*\*", section.lower(), re.MULTILINE))

"""Chooses the cases, runs both sides, and judges their outputs."""

import argparse
import tempfile
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from harness import Context, Failed, Skipped

from . import model, sides
from .differences import HEADING, Row, documented
from .inputs import Kind, Record, generate
from .scenarios import AREAS, Scenario
from .views import Facts, Output, facts, without_stamps

ALL_ROWS = frozenset(Row)
SEEDS = 5
# Most facts that are printed of one side of a case.
SHOWN_MAX = 4


@dataclass
class Case:
    area: str
    scenario: Scenario
    kind: Kind
    seed: int
    records: list[Record]

    @property
    def on_disk(self) -> bool:
        """Whether Kafka Streams has its default stores, in RocksDB. Those in memory are ten times as fast."""
        return self.seed == 0

    def modelled(self, rows: frozenset[Row]) -> Facts:
        return facts(self.scenario.view, model.compute(self.scenario.program, self.records, rows, self.on_disk))


@dataclass
class Report:
    is_verbose: bool
    cases: Counter[str] = field(default_factory=Counter)
    # Cases whose outputs are equal, apart from timestamps and headers.
    equal: Counter[str] = field(default_factory=Counter)
    # By program: Kafka's results, and the cases that are not explained.
    results: Counter[str] = field(default_factory=Counter)
    failed: Counter[str] = field(default_factory=Counter)
    # The cases that cannot be explained without a row.
    needed: Counter[Row] = field(default_factory=Counter)

    def judge(self, case: Case, kafka: Output, flowstone: Output) -> None:
        theirs, ours = facts(case.scenario.view, kafka), facts(case.scenario.view, flowstone)
        self.cases[case.area] += 1
        self.equal[case.area] += without_stamps(theirs) == without_stamps(ours)
        self.results[case.scenario.program] += len(kafka.results)
        pairs = [("Kafka", theirs, "Flowstone", ours)]
        if case.scenario.has_model:
            pairs = [
                ("Kafka", theirs, "the model without rows", case.modelled(frozenset())),
                ("Flowstone", ours, "the model with all rows", case.modelled(ALL_ROWS)),
            ]
        if lines := [line for pair in pairs for line in differences(*pair)]:
            self.fail(case, lines)
        elif theirs != ours:
            self.needed.update(row for row in Row if case.modelled(ALL_ROWS - {row}) != ours)

    def fail(self, case: Case, lines: list[str]) -> None:
        program = case.scenario.program
        self.failed[program] += 1
        if self.failed[program] == 1 or self.is_verbose:
            print(f"DIFFERENT '{program}' --kind {case.kind.name} --seed {case.seed}", *lines, sep="\n  ")
        if self.is_verbose:
            print(*(f"    {index}: {record}" for index, record in enumerate(case.records)), sep="\n")

    def finish(self, is_full: bool) -> bool:
        """Prints the summary. Returns whether the run has passed."""
        for area, count in self.cases.items():
            print(f"{area}: {count} cases, {self.equal[area]} with the same values and drops")
        for row in Row:
            print(f"{self.needed[row]:6} cases differ by: {row.value}")
        problems = [f"'{program}' differs in {count} cases" for program, count in self.failed.items()]
        problems += [f"'{program}' gives no results" for program, count in self.results.items() if not count]
        names, manual = {row.value for row in Row}, documented()
        problems += [f'"{HEADING}" in docs/build/streams.md has no row "{name}"' for name in sorted(names - manual)]
        problems += [f'the twin does not know the row "{name}" of docs/build/streams.md' for name in sorted(manual - names)]
        problems += [f"no longer occurs: {row.value}" for row in Row if is_full and not self.needed[row]]
        for problem in problems:
            print(f"FAILED: {problem}")
        return not problems


def differences(name: str, found: Facts, other_name: str, other: Facts) -> list[str]:
    if found == other:
        return []
    lines = []
    for side, own, rest in ((name, found, other), (other_name, other, found)):
        if extra := list((Counter(own) - Counter(rest)).elements()):
            lines.append(f"only in {side}, {len(extra)}: {extra[:SHOWN_MAX]}")
    return lines or [f"{name} and {other_name} have other orders"]


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description="Sends the same records through Kafka Streams and flowstone-streams, and compares the results.",
        epilog="$STREAMS_TESTS names the test program `streams`. Without it, cargo builds that.",
    )
    parser.add_argument("names", nargs="*", help=f"areas ({', '.join(AREAS)}), or parts of programs; all by default")
    parser.add_argument("--kind", help="only this kind of input")
    parser.add_argument("--seed", type=int, help="only this seed")
    parser.add_argument("--seeds", type=int, default=SEEDS, help=f"seeds for each kind of input; {SEEDS} by default")
    parser.add_argument("-v", "--verbose", action="store_true", help="print each case that fails, with its records")
    return parser.parse_args()


def chosen(options: argparse.Namespace) -> list[Case]:
    return [
        Case(area, scenario, kind, seed, generate(kind, scenario.topics, seed))
        for area, scenarios in AREAS.items()
        for scenario in scenarios
        if not options.names or any(name == area or name in scenario.program for name in options.names)
        for kind in scenario.kinds
        if options.kind in (None, kind.name)
        for seed in (range(options.seeds) if options.seed is None else [options.seed])
    ]


def main() -> int:
    options, began = arguments(), time.monotonic()
    cases, report = chosen(options), Report(options.verbose)
    if not cases:
        print("FAILED: no case has these names and this kind")
        return 2
    lines = [sides.encode(it.scenario.program, it.records, it.kind.partitions, it.on_disk) for it in cases]
    try:
        class_path = sides.kafka_class_path()
        with tempfile.TemporaryDirectory(prefix="streams-twin-") as folder, Context(Path(folder)) as context:
            outputs = sides.kafka(context, class_path, lines), sides.flowstone(context, lines)
    except Skipped as reason:
        print(f"SKIPPED: {reason}, so the twin of Kafka Streams does not run")
        return 0
    except Failed as failure:
        print(f"FAILED: {failure}")
        return 1
    for case, kafka, flowstone in zip(cases, *outputs):
        report.judge(case, kafka, flowstone)
    is_full = not options.names and options.kind is None and options.seed is None and options.seeds >= SEEDS
    has_passed = report.finish(is_full)
    print(
        f"{len({it.scenario.program for it in cases})} programs, {len(cases)} cases and "
        f"{sum(len(it.records) for it in cases)} records beside Kafka Streams {sides.KAFKA}; "
        f"{sum(report.failed.values())} cases unexplained; {time.monotonic() - began:.0f} s"
    )
    return 0 if has_passed else 1

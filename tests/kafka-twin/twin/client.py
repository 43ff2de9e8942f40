"""Sends each request to both servers, and reports how the responses differ."""

import random
import traceback
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from harness.outcome import TIMEOUT, expect

from .comparison import Comparison, Difference, Mapping
from .connection import CLOSED, Connection, repeat
from .registry import Known, Scenario
from .report import Report
from .servers import Servers
from .values import FLOWSTONE, KAFKA, SIDES, Struct, fields_named

# Errors after which every client sends its request again.
TRANSIENT = ("COORDINATOR_LOAD_IN_PROGRESS", "CONCURRENT_TRANSACTIONS", "NOT_LEADER_OR_FOLLOWER")
# Seconds after which a transient error, or a response of Flowstone that `until` does not accept, is compared as it is.
PATIENCE = TIMEOUT / 8
# Kafka's controller responds to these before its broker has applied the change.
CONTROLLER_APIS = {
    *("CreateTopics", "DeleteTopics", "CreatePartitions", "AlterConfigs", "IncrementalAlterConfigs", "CreateAcls"),
    *("DeleteAcls", "AlterClientQuotas", "AlterUserScramCredentials", "AlterPartitionReassignments", "ElectLeaders"),
}


@dataclass
class Run:
    """The state that the clients of one scenario share."""

    scenario: Scenario
    servers: Servers
    report: Report
    mapping: Mapping
    random: random.Random
    is_short: bool
    is_verbose: bool
    case: str = ""
    connections: list[Connection] = field(default_factory=list)


class Client:
    """One connection to each server."""

    def __init__(self, run: Run, sasl: bool = False) -> None:
        self._run = run
        self.connections = {side: run.servers.connect(side, sasl) for side in SIDES}
        run.connections += self.connections.values()

    def versions(self, api: str, first: int = 0, last: int = 99) -> list[int]:
        """Returns the versions from `first` to `last` that both servers serve. A short run gets two of them."""
        common = self._common(api, first, last)
        return sorted(self._run.random.sample(common, min(2, len(common)))) if self._run.is_short else common

    def send(self, api: str, version: int | tuple[int, int] = (0, 99), /, **arguments: Any) -> Struct:
        """Sends a request to both servers, compares the responses, and returns them merged into one.

        `version` is a version, or the first and last of those from which the seed chooses. The arguments are the
        request's fields in snake case, with dictionaries for structures, and these options:

        - `known`: the `Known` differences that may occur.
        - `mapped`: names of further fields whose values must map one to one.
        - `loose`: names of further fields of which only the presence of a value is compared.
        - `until`: a condition on one server's response. The request is repeated for each server until it holds.
        - `retry`: the errors after which the request is repeated, instead of `TRANSIENT`.
        - `view`: a function that changes each server's response before the comparison.
        - `words`: a text that Flowstone's error messages must contain, as Kafka's do. Other text is not compared.
        """
        return self.start(api, version, **arguments)()

    def start(
        self,
        api: str,
        version: int | tuple[int, int] = (0, 99),
        /,
        *,
        known: Sequence[Known] = (),
        mapped: Collection[str] = (),
        loose: Collection[str] = (),
        until: Callable[[Struct], Any] | None = None,
        retry: Collection[str] = TRANSIENT,
        view: Callable[[Struct], Any] | None = None,
        words: str | None = None,
        **fields: Any,
    ) -> Callable[[], Struct]:
        """Like `send`, for a request that blocks. Returns a function that waits for the responses and compares them."""
        run, place = self._run, _place() + self._run.case
        chosen = version if isinstance(version, int) else self._choose(api, *version)
        readers = {side: self.connections[side].start(api, chosen, fields) for side in SIDES}

        def is_final(response: Struct) -> bool:
            codes = fields_named(response, "error_code")
            return CLOSED in codes or not any(code in retry for code in codes) and (not until or bool(until(response)))

        def receive(side: str) -> Struct:
            seconds = TIMEOUT if until and side == KAFKA else PATIENCE
            again = self.connections[side].start
            response = repeat(readers[side](), lambda: again(api, chosen, fields)(), is_final, seconds)
            expect(side == FLOWSTONE or not until or is_final(response), f"`until` never held for Kafka: {response}")
            if run.is_verbose:
                print(f"    {side}: {response!r:.3000}")
            if view and response.get("error_code") != CLOSED:
                view(response)
            return response

        def finish() -> Struct:
            if run.is_verbose:
                print(f"  {place} {api} {chosen}: {fields!r:.1000}")
            kafka, flowstone = map(receive, SIDES)
            if api in CONTROLLER_APIS:
                run.servers.settle()
            comparison = Comparison(run.mapping, [*run.scenario.mapped, *mapped], [*run.scenario.loose, *loose])
            merged: Struct = comparison.merge(api, api, kafka, flowstone)
            run.report.requests[api, chosen] += 1
            for difference in comparison.differences + _missing_words(api, words, kafka, flowstone):
                run.report.add(difference, [*known, *run.scenario.known], place, chosen, fields)
            return merged

        return finish

    def compare(self, what: str, kafka: Any, flowstone: Any, known: Sequence[Known] = ()) -> None:
        """Compares two values that a scenario has derived from several responses."""
        comparison = Comparison(self._run.mapping, self._run.scenario.mapped, self._run.scenario.loose)
        comparison.merge(what, what, kafka, flowstone)
        for difference in comparison.differences:
            self._run.report.add(difference, [*known, *self._run.scenario.known], _place() + self._run.case, -1, what)

    def _common(self, api: str, first: int, last: int) -> list[int]:
        return [version for version in self._run.servers.versions.get(api, ()) if first <= version <= last]

    def _choose(self, api: str, first: int, last: int) -> int:
        common = self._common(api, first, last)
        expect(common, f"the servers have no common version of {api} from {first} to {last}")
        return self._run.random.choice(common)


def _missing_words(api: str, words: str | None, kafka: Struct, flowstone: Struct) -> list[Difference]:
    texts = [" ".join(filter(None, fields_named(it, "error_message"))) for it in (kafka, flowstone)]
    # Old versions have no messages.
    if words is None or not texts[0]:
        return []
    expect(words in texts[0], f"Kafka's message lacks {words!r}: {texts[0]}")
    return [] if words in texts[1] else [Difference(f"{api}.error_message", f"{api}.error_message", texts[0], texts[1])]


def _place() -> str:
    """Returns the lines of the scenario's file that are being executed."""
    frames = [frame for frame in traceback.extract_stack() if Path(frame.filename).parent.name == "scenarios"]
    return f"{Path(frames[0].filename).name}:" + ">".join(str(frame.lineno) for frame in frames)

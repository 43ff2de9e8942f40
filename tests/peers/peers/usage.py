"""What running processes take of the cores, exactly enough for a measurement of a second."""

import contextlib
import os
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Thread:
    # The kernel's letter: `S` while it sleeps, `T` while it is suspended.
    state: str
    # How often it has left a core.
    switches: int


@dataclass(frozen=True)
class Usage:
    """Of several processes together."""

    cores: float
    switches_per_second: float


def usage_of_next(seconds: float, pids: list[str]) -> Usage:
    """Lets `seconds` pass. The switches leave out threads that end meanwhile."""
    threads_before = threads(pids)
    used_before, began = _processor_seconds(pids), time.monotonic()
    time.sleep(seconds)
    used, elapsed = _processor_seconds(pids) - used_before, time.monotonic() - began
    new = Thread("", 0)
    switches = sum(thread.switches - threads_before.get(id, new).switches for id, thread in threads(pids).items())
    return Usage(used / elapsed, switches / elapsed)


def threads(pids: list[str]) -> dict[str, Thread]:
    """Returns the threads of processes by their ids."""
    found = {}
    for folder in (folder for pid in pids for folder in Path(f"/proc/{pid}/task").iterdir()):
        # It may have ended.
        with contextlib.suppress(OSError):
            status = dict(line.split(":", 1) for line in (folder / "status").read_text().splitlines())
            switches = int(status["voluntary_ctxt_switches"]) + int(status["nonvoluntary_ctxt_switches"])
            found[folder.name] = Thread(status["State"].split()[0], switches)
    return found


@contextlib.contextmanager
def on_cores(cores: Iterable[int]) -> Iterator[None]:
    """Processes that this thread starts within the context keep to these cores."""
    allowed = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cores)
    try:
        yield
    finally:
        os.sched_setaffinity(0, allowed)


def _processor_seconds(pids: list[str]) -> float:
    # A process's clock, as `clock_getcpuclockid` names it. It counts nanoseconds, and `/proc` only 10 ms.
    return sum(time.clock_gettime(~int(pid) << 3 | 2) for pid in pids)

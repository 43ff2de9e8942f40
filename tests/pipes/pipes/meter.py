"""Measures the processor time and the peak memory of a process."""

import os
import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from harness import expect
from harness.process import Process

# Seconds after which a measurement fails.
MEASUREMENT_TIMEOUT = 1800
# Seconds between two looks at a condition.
LOOK_EVERY = 0.01
# Looks at a costly condition are this share of the time so far apart.
COSTLY_LOOK_SHARE = 0.01


@dataclass(frozen=True)
class Figures:
    records: int
    seconds: float
    processor_seconds: float
    peak_mib: float

    @property
    def rate(self) -> float:
        return self.records / self.seconds

    def __str__(self) -> str:
        return (
            f"{self.records} records in {self.seconds:.2f} s, {self.rate:.0f} a second; "
            f"{self.processor_seconds:.2f} processor seconds, {self.peak_mib:.0f} MiB"
        )


class Meter:
    def __init__(self, process: Process, is_new: bool = True) -> None:
        """Measures a new process from its start, and another one from now on."""
        self._folder = Path(f"/proc/{process.pid}")
        self._peak_kib = 0
        self._before = 0.0
        if not is_new:
            self._before = self._processor_seconds()
            # Sets the peak to the present size.
            (self._folder / "clear_refs").write_text("5")

    def wait(self, what: str, has_happened: Callable[[], object]) -> float:
        """Returns the time of an event. `has_happened` must wait for it a while, and return as soon as it comes."""
        deadline = time.monotonic() + MEASUREMENT_TIMEOUT
        while True:
            self._note_peak()
            if has_happened():
                return time.time()
            expect(time.monotonic() < deadline, f"waited {MEASUREMENT_TIMEOUT} s for {what}")

    def watch(self, what: str, condition: Callable[[], object], is_costly: bool = False) -> float:
        """Like `wait`, for a condition that returns at once. A costly one would slow down what is measured."""
        began = time.monotonic()

        def look() -> object:
            time.sleep(max(LOOK_EVERY, is_costly * COSTLY_LOOK_SHARE * (time.monotonic() - began)))
            return condition()

        return self.wait(what, look)

    def figures(self, records: int, seconds: float) -> Figures:
        """The process may have ended, if nobody has waited for it yet."""
        self._note_peak()
        return Figures(records, seconds, self._processor_seconds() - self._before, self._peak_kib / 1024)

    def _note_peak(self) -> None:
        if found := re.search(r"VmHWM:\s*(\d+)", (self._folder / "status").read_text()):
            self._peak_kib = max(self._peak_kib, int(found[1]))

    def _processor_seconds(self) -> float:
        user, system = (self._folder / "stat").read_text().rsplit(")", 1)[1].split()[11:13]
        # A process has used at least a part of one tick.
        return max(1, int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def ratio(what: str, value: float, least: float | None = None, most: float | None = None) -> str:
    """Returns a ratio with its goal."""
    is_met = (least is None or value >= least) and (most is None or value <= most)
    goal = f"at least {least}" if most is None else f"at most {most}"
    return f"{value:.3g} of {what} ({goal}: {'met' if is_met else 'MISSED'})"

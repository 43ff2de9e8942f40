"""Runs measurements in turns, each in a directory of its own."""

import collections
import contextlib
import os
import shutil
import sys
import tempfile
from pathlib import Path

from harness import Context, Skipped

# Comparisons whose ratio lies within the machine's noise of its goal get this many times the turns.
CLOSE_CALL_FACTOR = 3


class Turns:
    """`count` is the number of turns. `megabytes` is how much one measurement of throughput writes."""

    def __init__(self, directory, count, megabytes):
        self._directory, self.count, self.megabytes = directory, count, megabytes

    @contextlib.contextmanager
    def context(self):
        """Yields a `Context`. Afterwards its processes have ended, its files are gone and the disk is idle."""
        directory = Path(tempfile.mkdtemp(dir=self._directory))
        try:
            with Context(directory) as context:
                yield context
        finally:
            shutil.rmtree(directory)
            os.sync()

    def take(self, is_close_call=False, has_warm_up=True, **measurements):
        """Runs all measurements once per turn, and returns their figures as `figures[name][key][turn]`.

        A measurement is a function from a `Context` to a dictionary of numbers. One that raises `Skipped` has no
        figures. With `has_warm_up`, a first turn does not count: it meets code that a JVM has not compiled yet.
        """
        figures = {name: collections.defaultdict(list) for name in measurements}
        order = collections.deque(measurements)
        for turn in range(0 if has_warm_up else 1, self.count * (CLOSE_CALL_FACTOR if is_close_call else 1) + 1):
            for name in list(order):
                try:
                    with self.context() as context:
                        measured = measurements[name](context)
                except Skipped as reason:
                    say(f"SKIPPED {name}: {reason}")
                    order.remove(name)
                    continue
                shown = ", ".join(f"{key} {value:.4g}" for key, value in measured.items())
                say(f"{f'turn {turn}' if turn else 'warm-up'}, {name}: {shown}")
                for key, value in measured.items() if turn else ():
                    figures[name][key].append(value)
            # No measurement always comes first.
            order.rotate(-1)
        return figures


def finish_writing():
    """Waits until all that was written is on the disk, so that a flush does not slow down the reading that follows.

    The records stay in the page cache.
    """
    os.sync()


def say(text):
    print(text, file=sys.stderr, flush=True)

"""Keeps a producer busy while a check does other things."""

import contextlib
import threading

from . import numbered
from .outcome import TIMEOUT, Failed


class Feeder(threading.Thread):
    """Passes numbered records to a producer, about 30 per second, until the `with` block ends."""

    def __init__(self, producer):
        super().__init__(daemon=True)
        self.producer = producer
        self.count = 0
        self._ended = threading.Event()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, failure, *_):
        self._ended.set()
        self.join(0 if failure else TIMEOUT)
        if self.is_alive():
            # The thread may be blocked on a full pipe.
            self.producer.kill()

    def run(self):
        # The check itself reports a producer that has ended.
        with contextlib.suppress(Failed):
            while not self._ended.wait(0.03):
                self.producer.send(numbered.lines([self.count]))
                self.count += 1

"""The common command line (see ../../README.md) for the Python clients."""

import signal
import sys
import threading
from types import SimpleNamespace

HEADERS = [("origin", b"check")]
RECORDS_PER_TRANSACTION = 10

options = SimpleNamespace(**dict(argument.split("=", 1) for argument in sys.argv[2:]))
stopped = threading.Event()


def report(*words):
    sys.stdout.write(" ".join(word.decode() if isinstance(word, bytes) else str(word) for word in words) + "\n")
    sys.stdout.flush()


def input_records():
    return (line.split() for line in sys.stdin.buffer)


def commands():
    for line in sys.stdin:
        yield line.strip()
        report("done")


def main(*modes):
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    {mode.__name__: mode for mode in modes}[sys.argv[1]]()

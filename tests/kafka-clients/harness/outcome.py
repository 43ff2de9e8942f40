"""The ways in which a check fails or is skipped."""

import os
import time

# Seconds after which waiting fails. Only a failing check waits this long, so it is generous.
TIMEOUT = int(os.environ.get("KAFKA_CLIENTS_TIMEOUT", 120))


class Failed(Exception):
    """The check saw a wrong result."""


class Skipped(Exception):
    """A tool or package that the check needs is not available."""


def expect(condition, message):
    if not condition:
        raise Failed(message)


def expect_equal(actual, expected, what):
    if actual != expected:
        raise Failed(f"{what}: expected {expected!r:.1000}, got {actual!r:.1000}")


def expect_in(part, text):
    if part not in text:
        raise Failed(f"expected {part!r} in:\n{text[-3000:]}")


def wait_for(what, condition, timeout=TIMEOUT):
    """Calls `condition` until it returns a true value, and returns that value."""
    deadline = time.monotonic() + timeout
    pause = 0.02
    while not (value := condition()):
        expect(time.monotonic() < deadline, f"waited {timeout} s for {what}")
        time.sleep(pause)
        pause = min(pause * 1.3, 0.5)
    return value

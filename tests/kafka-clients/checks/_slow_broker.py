"""Builds and loads `_slow_broker.c`, which delays the flushes and connections of a broker."""

import os
from pathlib import Path
from unittest import mock

from harness import packages


def preloaded(**variables: str) -> mock._patch_dict:
    """Returns a context manager. Processes that start within it have `_slow_broker.c` and its `variables`."""
    source = Path(__file__).with_suffix(".c")
    command = [packages.tool("cc"), packages.C_STANDARD, "-shared", "-fPIC", "-o", "slow.so", source]
    directory = packages.cached("slow-broker", [source], lambda context: context.run(command))
    return mock.patch.dict(os.environ, LD_PRELOAD=str(directory / "slow.so"), **variables)


def delay_flushes(switch: Path, seconds: float) -> None:
    """Delays each flush of the brokers whose `SLOW_FLUSHES` is `switch`."""
    switch.write_bytes(bytes(round(seconds * 1000)))

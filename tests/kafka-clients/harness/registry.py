"""Finds the checks and selects them by name."""

import importlib
from dataclasses import dataclass
from typing import Callable

from .paths import SUITE


@dataclass(frozen=True)
class Check:
    name: str
    function: Callable
    default: bool

    def matches(self, name):
        """`kcat/codecs` matches `kcat`, `codecs` and `kcat/codecs`."""
        return f"/{name}/" in f"/{self.name}/"


_checks = []
# What `run --install` can install besides the clients and the tools, by name.
installations = {}


def check(name, default=True):
    """Registers a function that takes a `Context`. It may return a line of text for the report.

    A check with `default=False` runs only if it is named, and never at the same time as another check.
    """

    def register(function):
        _checks.append(Check(name, function, default))
        return function

    return register


def load():
    """Imports the modules in the directories of checks, and returns their checks."""
    for directory in ("checks", "security", "systems", "archive", "mirror", "schemas", "tables", "parcels"):
        for module in sorted((SUITE / directory).glob("[!_]*.py")):
            importlib.import_module(f"{directory}.{module.stem}")
    return _checks

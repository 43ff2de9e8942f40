"""The lists of steps, checks and trades. A file in one of their folders adds itself with a decorator."""

import importlib
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from .ledger import Ledger
from .site import Site

if TYPE_CHECKING:
    from .business import Shop

Action = Callable[["Shop"], None]
Comparison = Callable[[Ledger, Site], None]


@dataclass(frozen=True)
class Check:
    run: Comparison
    sabotage: Action
    may_lag: bool


@dataclass(frozen=True)
class Trade:
    run: Action
    set_up: Action
    stage: int


STEPS: dict[str, Action] = {}
CHECKS: dict[str, Check] = {}
TRADES: list[Trade] = []


def step(run: Action) -> Action:
    STEPS[run.__name__.replace("_", "-")] = run
    return run


def check(sabotage: Action, may_lag: bool = False) -> Callable[[Comparison], Comparison]:
    """`sabotage` changes the primary without booking it.

    A check with `may_lag` is repeated until it passes. That is for state which the recovery point does not cover.
    """

    def add(run: Comparison) -> Comparison:
        CHECKS[run.__name__.replace("_", "-")] = Check(run, sabotage, may_lag)
        return run

    return add


def trade(set_up: Action, stage: int) -> Callable[[Action], Action]:
    """`set_up` runs once, when the shop opens. Trades of a lower `stage` come first."""

    def add(run: Action) -> Action:
        TRADES.append(Trade(run, set_up, stage))
        TRADES.sort(key=lambda it: (it.stage, it.run.__name__))
        return run

    return add


def load() -> None:
    for file in sorted(Path(__file__).parent.glob("*/[a-z]*.py")):
        importlib.import_module(f"{__package__}.{file.parent.name}.{file.stem}")

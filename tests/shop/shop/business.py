"""The running shop: its clusters, its ledger, and its rounds of trade."""

import copy
import itertools
import random
import time
from collections.abc import Callable
from pathlib import Path

from harness import Context

from . import log
from .catalog import TRADES
from .copier import Copier
from .ledger import Ledger, User
from .site import ADMINISTRATORS, CLERK, Certificates, Site

# Backups, sweeps and the autopilot act within a step.
SETTINGS = {
    "backup.interval": "30s",
    "archive.sweep_interval": "1m",
    "autopilot.window": "20s",
    "autopilot.dead_after": "15s",
    # All brokers share the machine's disk. By default, the autopilot moves no replica to one that is 75 % full.
    "autopilot.disk_max": "95%",
    # Long enough that two records of the trade `clicks` make a parcel pay.
    "parcels.gather": "1s",
    "parcels.deadline": "5s",
}


class Shop:
    def __init__(self, context: Context, seed: int) -> None:
        self.context = context
        # Steps draw from `random`, and trades from `dice`. So the timing of a round does not change what steps do.
        self.random, self.dice = random.Random(f"steps {seed}"), random.Random(f"trades {seed}")
        self.ledger = Ledger(users={name: User({"admin"}) for name in ADMINISTRATORS}, settings=dict(SETTINGS))
        self._numbers = itertools.count(1)
        self._history: list[tuple[float, Ledger]] = []
        self._interruptions: dict[str, Callable[[], object]] = {}
        self._certificates = Certificates(context)
        self.primary = self._new_archiving_site(3)
        self.primary.api.post("users", {"user": CLERK, "no_password": True, "roles": ["staff"]})
        self.ledger.users[CLERK] = User({"staff"})
        for trade in TRADES:
            trade.set_up(self)
        self.new_standby()

    def unique(self, stem: str) -> str:
        return f"{stem}-{next(self._numbers)}"

    def new_site(self, archive: Path, size: int) -> Site:
        return Site(self.context, self._certificates, archive, size)

    def new_standby(self) -> None:
        self.standby = self._new_archiving_site(self.random.choice([1, 1, 3]))
        self.copier = Copier(self.context, self.unique("standby"), self.primary, self.standby)
        self.copier.start()

    def trade(self, interruption: Callable[[], object] | None = None) -> None:
        """Runs one round. `interruption` is called in a drawn trade, with a transaction open or with jobs locked."""
        if interruption:
            self._interruptions[self.random.choice(TRADES).run.__name__] = interruption
        for trade in TRADES:
            log.info("trade %s", trade.run.__name__)
            trade.run(self)
            self.reach(trade.run.__name__)
            self._history.append((time.time(), copy.deepcopy(self.ledger)))

    def reach(self, trade: str) -> None:
        """Marks the worst moment of a trade for an interruption."""
        if interruption := self._interruptions.pop(trade, None):
            log.info("interruption in %s", trade)
            interruption()

    def close_books(self) -> None:
        """Forgets the earlier ledgers. Call it when the standby has all that is booked."""
        self.ledger.transactions.clear()
        self._history = [(0, copy.deepcopy(self.ledger))]

    def ledger_at(self, moment: float) -> Ledger:
        """Returns the ledger after the last trade that ended before a moment of the present step."""
        return next(ledger for at, ledger in reversed(self._history) if at <= moment)

    def _new_archiving_site(self, size: int) -> Site:
        archive = self.context.path("archive")
        archive.mkdir()
        site = self.new_site(archive, size)
        site.configure(self.ledger.settings)
        site.api.post("archive/enable")
        return site

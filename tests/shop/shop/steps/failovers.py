"""The shop moves to its standby."""

import time
from collections.abc import Callable

from harness.outcome import TIMEOUT

from .. import audit, setback
from ..business import Shop
from ..catalog import step
from ..copier import Copier
from .changes import reorganize


@step
def planned_failover(shop: Shop) -> None:
    """The standby is promoted, and nothing is lost or repeated. It gets a new standby."""
    _change_places(shop)
    shop.standby.destroy()
    shop.trade()
    shop.new_standby()


@step
def reversal(shop: Shop) -> None:
    """After a planned failover, and changes at the new primary, the former primary becomes the standby."""
    _change_places(shop)
    reorganize(shop)
    shop.copier = Copier(shop.context, shop.unique("standby"), shop.primary, shop.standby)
    shop.copier.command("reverse", "--drop-history", "--yes").finish()
    shop.copier.start()


@step
def forced_failover(shop: Shop) -> None:
    """The copier dies during a round, and then the primary is lost. The standby is promoted with `--force`."""
    lose_primary(shop)
    shop.trade()
    shop.new_standby()


def lose_primary(shop: Shop, unseen: Callable[[], object] = lambda: None) -> None:
    """Promotes the standby by force. `unseen` changes the primary when the copier is dead."""

    def cut() -> None:
        # The copier's rounds take five seconds, so it may or may not see this moment.
        time.sleep(shop.random.uniform(0, 5))
        shop.copier.kill()

    shop.trade()
    shop.trade(cut)
    unseen()
    shop.primary.destroy()
    promised = shop.ledger_at(shop.copier.recovery_point())
    left_behind = [topic["name"] for topic in shop.copier.describe()["topics"] if topic["left_behind"]]
    named = [f"--topic={name}" for name in shop.ledger.topics] if left_behind else []
    shop.copier.command("promote", "--force", "--yes", *named).finish()
    shop.primary = shop.standby
    remains = setback.read(shop.ledger, shop.primary)
    # The manual promises no outputs in a topic that was left behind.
    setback.expect_effects(shop.ledger, promised, remains, except_in=left_behind)
    setback.accept(shop.ledger, promised, remains)
    audit.against_ledger(shop, shop.primary, "the promoted standby")


def _change_places(shop: Shop) -> None:
    # Without a copier, the promotion has to bring the last round by itself.
    shop.trade(shop.random.choice([None, shop.copier.kill]))
    shop.primary.stop_clients()
    shop.primary.cli("topic", "freeze", ".*")
    shop.copier.command("promote", "--yes").finish(2 * TIMEOUT)
    shop.copier.kill()
    shop.primary, shop.standby = shop.standby, shop.primary
    audit.against_ledger(shop, shop.primary, "the promoted standby")
    audit.compare(shop, shop.standby, shop.primary)

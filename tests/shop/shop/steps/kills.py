"""Processes get SIGKILL in the middle of a round."""

from ..business import Shop
from ..catalog import step
from ..site import Site


@step
def kill_broker(shop: Shop) -> None:
    """A broker of the primary is killed. It stays down for the round if the others can serve without it."""
    broker = shop.random.choice(shop.primary.brokers)

    def restart() -> None:
        broker.kill()
        broker.start()

    if len(shop.primary.brokers) > 1:
        shop.trade(broker.kill)
        broker.start()
    else:
        shop.trade(restart)


@step
def kill_primary(shop: Shop) -> None:
    """All brokers of the primary are killed at once, and start again."""
    shop.trade(lambda: _restart_all(shop.primary))


@step
def kill_standby(shop: Shop) -> None:
    """The copier is killed in one round, and all brokers of the standby in the next."""
    shop.trade(shop.copier.kill)
    shop.copier.start()
    shop.trade(lambda: _restart_all(shop.standby))


def _restart_all(site: Site) -> None:
    for broker in site.brokers:
        broker.kill()
    for broker in site.brokers:
        broker.start()

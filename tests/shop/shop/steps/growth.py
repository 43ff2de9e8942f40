"""The primary gains and loses brokers, and the autopilot moves the replicas."""

from harness import expect

from ..audit import eventually
from ..business import Shop
from ..catalog import step
from ..site import Site


@step
def grow(shop: Shop) -> None:
    """A broker joins, and gets replicas from the autopilot. A single broker grows to three, with three replicas."""
    site = shop.primary
    if len(site.brokers) == 1:
        site.cli("autopilot", "pause")
        site.add_broker()
        site.add_broker()
        site.wait_until_healthy()
        site.cli("topic", "alter", "__cluster_metadata", ".*", "-r", 3)
        site.cli("autopilot", "resume")
        shop.trade()
        return
    new = site.add_broker()
    shop.trade()
    eventually(lambda: expect(_replicas(site, new.id), f"the autopilot gives broker {new.id} no replica"))


@step
def lose_broker(shop: Shop) -> None:
    """One of at least four brokers is lost for good. The autopilot replaces its replicas, and it is decommissioned."""
    site = shop.primary
    while len(site.brokers) < 4:
        grow(shop)
        site.wait_until_healthy()
    lost = shop.random.choice(site.brokers)
    shop.trade(lost.kill)
    site.brokers.remove(lost)
    eventually(lambda: expect(not _replicas(site, lost.id), f"the autopilot leaves replicas on broker {lost.id}"))
    site.cli("broker-admin", "decommission", lost.id, "--yes")


def _replicas(site: Site, broker: int) -> int:
    return sum(row["replicas"] for row in site.api.get("brokers")["items"] if row["id"] == broker)

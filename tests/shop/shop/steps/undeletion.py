"""A topic is deleted by mistake, and undeleted. The ledger does not change, and the standby must go on by itself."""

from harness import expect, expect_equal

from .. import jobs
from ..audit import eventually, wait_for_markers
from ..business import Shop
from ..catalog import step
from ..writing import transact


@step
def undelete_topic(shop: Shop) -> None:
    """A topic is deleted and undeleted while a transaction is open, or while jobs are locked."""
    name = shop.random.choice(["orders", "mails", "parcels", "customers"])

    def delete_and_undelete() -> None:
        shop.primary.cli("topic", "delete", name, "--yes")
        shop.primary.cli("topic", "undelete", name)

    shop.trade(delete_and_undelete)
    shop.trade()


@step
def undelete_with_kill(shop: Shop) -> None:
    """A transaction commits while one of its topics is deleted. A broker is killed, and then the topic is undeleted."""
    site, name = shop.primary, shop.random.choice(["mails", "parcels"])
    broker = shop.random.choice(site.brokers)
    id = site.api.get(f"topics/{name}")["topic_id"]
    batch = [(topic, jobs.draw(shop)) for topic in ("mails", "parcels")]
    transact(shop, "checkout", batch, lambda _: site.api.call("DELETE", f"topics/{name}"), may_abort=False)
    wait_for_markers(site)
    site.stop_clients()
    eventually(lambda: _expect_noticed(shop, name))
    broker.kill()
    broker.start()
    site.wait_until_healthy()
    site.cli("topic", "undelete", name)
    expect_equal(site.api.get(f"topics/{name}")["topic_id"], id, f"the id of {name}")
    shop.trade()


@step
def undelete_in_full_space(shop: Shop) -> None:
    """A topic is deleted in a full space, whose limit is then lowered. It comes back, although it breaks a rule too."""
    site, name = shop.primary, shop.random.choice(["mails", "parcels", "customers"])

    def expect_full(wanted: bool) -> None:
        [space] = (row for row in site.api.get("spaces")["items"] if row["name"] == "tight")
        expect(("disk_bytes" in space["reached"]) == wanted, f"the space has reached {space['reached']}")

    site.api.call("POST", "spaces", {"name": "tight", "prefix": name, "limits": {"disk_bytes": 1}})
    eventually(lambda: expect_full(True))
    site.cli("topic", "delete", name, "--yes")
    site.cli("space", "alter", "tight", "--partitions", 0, "--require", "partitions>=100")
    eventually(lambda: expect_full(False))
    site.cli("topic", "undelete", name)
    site.api.call("DELETE", "spaces/tight")
    shop.trade()


def _expect_noticed(shop: Shop, name: str) -> None:
    [topic] = (it for it in shop.copier.describe()["topics"] if it["name"] == name)
    expect_equal([row for row in topic["partitions"] if not row["stopped"]], [], f"running partitions of {name}'s copy")

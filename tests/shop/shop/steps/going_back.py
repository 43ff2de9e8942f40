"""One side goes back in time, or deletes what the other still has. Then a guest of the shop is erased."""

import copy
import shutil
import time
from typing import Any

from confluent_kafka import Producer
from harness import expect, wait_for

from .. import audit, forgetting, office, traces, writing
from ..business import Shop
from ..catalog import step
from ..copier import Copier
from ..ledger import Ledger, Record
from .changes import reorganize
from .failovers import lose_primary
from .restores import restore_into


@step
def restore_behind_standby(shop: Shop) -> None:
    """The primary is restored from an old backup while the copier runs. A guest is erased, and a side is chosen."""
    guest = Guest(shop)
    site = shop.primary
    backup = office.back_up(site.api)
    earlier = copy.deepcopy(shop.ledger)
    _move_on(shop, guest)

    lost_cluster = site.id
    site.destroy()
    site.start_empty()
    restore_into(site, lost_cluster, backup)
    _settle(shop, guest, earlier, lost_cluster)


@step
def older_disks(shop: Shop) -> None:
    """The primary returns with old copies of its disks while the copier runs. The rest is the same."""
    guest = Guest(shop)
    site = shop.primary
    site.destroy()
    # The archive goes back too. A newer backup would tell the brokers, and they would wait for a recovery.
    folders = [site.archive, *(broker.data for broker in site.brokers)]
    copies = [shutil.copytree(folder, shop.context.path("disk"), ignore=_sockets) for folder in folders]
    earlier = copy.deepcopy(shop.ledger)
    site.start()
    _move_on(shop, guest)

    site.destroy()
    for folder, older in zip(folders, copies):
        shutil.rmtree(folder)
        older.rename(folder)
    for broker in site.brokers:
        # Without this file the brokers cannot tell that they have gone back, as on new machines.
        (broker.data / "progress").unlink(missing_ok=True)
    site.start()
    _settle(shop, guest, earlier, site.id)


@step
def forget_in_recreated_topic(shop: Shop) -> None:
    """A topic is deleted and created again. A guest is erased, whom only the standby's stopped copy still serves."""
    guest = Guest(shop)
    shop.primary.cli("topic", "delete", guest.topic, "--yes", *shop.random.choice([[], ["--now"]]))
    shop.ledger.drop_topic(guest.topic)
    office.create_topic(shop, guest.topic, 1, forgetting.BRIEF)
    shop.trade()

    guest.erase()
    guest.expect_forgotten()
    shop.standby.api.call("DELETE", f"topics/{guest.topic}")


@step
def failback(shop: Shop) -> None:
    """After a forced promotion, the former primary returns as the standby. The promoted one has missed an erasure."""
    missed = Guest(shop)
    later = Guest(shop)
    former = shop.primary

    def unseen() -> None:
        missed.erase()
        later.visit()

    lose_primary(shop, unseen)
    reorganize(shop)

    former.start()
    former.cli("topic", "freeze", ".*")
    shop.standby = former
    shop.copier = Copier(shop.context, shop.unique("standby"), shop.primary, former)
    shop.copier.command("reverse", "--drop-ends", "--drop-history", "--repeat-erasures", "--yes").finish()
    shop.copier.start()
    shop.copier.wait_until_synced(time.time())

    later.erase()
    later.expect_forgotten()
    missed.expect_forgotten()


class Guest:
    """A guest whose records are in a topic of their own, on both clusters. A neighbour's records lie between them."""

    def __init__(self, shop: Shop) -> None:
        self._shop = shop
        self.topic = shop.unique("guests")
        self._key = f"{shop.unique('guest')}@example.com"
        self._secret = f"{shop.unique('house')} Oak Lane".encode()
        office.create_topic(shop, self.topic, 1, forgetting.BRIEF)
        self.visit()
        shop.copier.wait_until_synced(time.time())
        self.expect_at_standby()

    def visit(self) -> None:
        shop = self._shop
        producer = Producer(shop.primary.kafka("ops") | writing.SETTINGS)
        records = [Record(self._key, self._secret), Record(shop.unique("neighbour"), b"stays")]
        shop.ledger.book(writing.send(producer, [(self.topic, record) for record in records]))
        producer.close()

    def erase(self) -> None:
        self._shop.primary.cli("key", "erase", self.topic, self._key, "--yes")

    def expect_at_standby(self) -> None:
        found = [path for it in self._shop.standby.brokers for path in traces.files_with(it.data, self._secret)]
        expect(found, "the search misses the disks of the standby")

    def expect_forgotten(self, to_adopt: str | None = None) -> None:
        forgetting.expect_forgotten(self._shop, self._receipt, self._key, self._secret, to_adopt)
        self.strike_from(self._shop.ledger)

    def strike_from(self, ledger: Ledger) -> None:
        ledger.records = {place: record for place, record in ledger.records.items() if record.key != self._key}

    def _receipt(self) -> dict[str, Any]:
        return self._shop.primary.api.post("erasures/status", {"topics": [self.topic], "keys": [self._key]})


def _move_on(shop: Shop, guest: Guest) -> None:
    """Gives the standby what the primary will lose: records, schemas, offsets, and the end of a user's rights."""
    guest.visit()
    reorganize(shop)
    audit.wait_for_markers(shop.primary)
    shop.copier.wait_until_synced(time.time())
    # Settings and permissions may arrive after the recovery point.
    audit.do_by_hand(shop)
    audit.eventually(lambda: audit.compare(shop, shop.primary, shop.standby))


def _settle(shop: Shop, guest: Guest, earlier: Ledger, lost_cluster: str) -> None:
    """The primary is at the `earlier` ledger, and the standby must stay at the newest until a side is chosen."""
    verdict = wait_for("the copier's verdict", lambda: shop.copier.describe().get("verdict"))
    expect(guest.topic in verdict["topics_ahead"], f"the verdict overlooks {guest.topic}: {verdict}")
    guest.expect_at_standby()
    guest.erase()
    guest.expect_forgotten(to_adopt=lost_cluster)
    audit.against_ledger(shop, shop.standby, "the standby of a primary that has gone back")

    side = shop.random.choice(["source", "standby"])
    shop.copier.command("choose", "--keep", side, "--yes").finish()
    if side == "source":
        _delete_lost_schemas(shop, earlier)
        guest.strike_from(earlier)
        shop.ledger = earlier
        shop.trade()
        return

    shop.copier.kill()
    refused = shop.primary.api.call("POST", "topics/invoices/records", {"records": [{"value": "late"}]}, also=[409])
    expect("frozen" in str(refused.body), f"the former primary still takes records: {refused.body}")
    shop.primary.destroy()
    shop.primary = shop.standby
    shop.trade()
    shop.new_standby()


def _delete_lost_schemas(shop: Shop, earlier: Ledger) -> None:
    """Deletes the versions that only the standby has, as the choice of the source advises."""
    api = shop.standby.api
    for name, subject in shop.ledger.subjects.items():
        kept = earlier.subjects[name].versions if name in earlier.subjects else {}
        for number in sorted(set(subject.versions) - set(kept), reverse=True):
            if subject.mode == "READONLY":
                api.call("DELETE", f"/mode/{name}", also=[404])
            # The copier may have taken the first step already.
            api.call("DELETE", f"/subjects/{name}/versions/{number}", also=[404])
            api.call("DELETE", f"/subjects/{name}/versions/{number}?permanent=true")


def _sockets(_folder: str, names: list[str]) -> list[str]:
    return [name for name in names if name.endswith(".sock")]

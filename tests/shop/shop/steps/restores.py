"""Restores of the cluster and of a topic."""

from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any

from harness import expect

from .. import audit, office, setback, traces
from ..business import Shop
from ..catalog import step
from ..copier import Copier
from ..ledger import Record
from ..site import Site
from ..writing import write


@step
def restore_cluster(shop: Shop) -> None:
    """The primary is lost, and restored from a backup that was taken during a round. The standby follows it."""
    # The step `restore-behind-standby` leaves the copier running.
    shop.copier.kill()
    backups: list[Future[dict[str, Any]]] = []
    with ThreadPoolExecutor() as pool:

        def begin_backup() -> None:
            backups.append(pool.submit(office.back_up, shop.primary.connect("ops")))
            wait(backups, timeout=shop.random.choice([0, 0, 0.1, 5]))

        shop.trade(begin_backup)
        shop.trade()
    backup = backups[0].result()
    shop.primary.destroy()
    shop.primary = _restore(shop, shop.primary, backup, shop.random.choice([1, 1, 3]))
    promised, remains = shop.ledger_at(backup["at"] / 1000), setback.read(shop.ledger, shop.primary)
    setback.expect_whole_transactions(shop.ledger, remains)
    setback.expect_effects(shop.ledger, promised, remains)
    setback.accept(shop.ledger, promised, remains)
    audit.against_ledger(shop, shop.primary, "the restored cluster")
    shop.copier = Copier(shop.context, shop.copier.name, shop.primary, shop.standby)
    shop.copier.start()
    shop.trade()


@step
def drill(shop: Shop) -> None:
    """A backup of the primary or of the standby is restored beside it, and must equal it."""
    original = shop.random.choice([shop.primary, shop.primary, shop.standby])
    restored = _restore(shop, original, office.back_up(original.api), 1)
    audit.against_ledger(shop, restored, f"a drill of the {'primary' if original is shop.primary else 'standby'}")
    audit.compare(shop, original, restored)
    restored.destroy()
    office.release_holds(original, restored)


@step
def restore_topic(shop: Shop) -> None:
    """A topic is deleted by mistake, and restored with the progress of its readers."""
    name = shop.random.choice(["orders", "mails", "parcels", "customers"])
    shop.primary.stop_clients()
    backup = office.back_up(shop.primary.api)
    shop.primary.api.call("DELETE", f"topics/{name}")
    shop.primary.cli("topic", "restore", name, "--backup", backup["number"], "--with-groups")
    shop.trade()


@step
def restore_with_loss(shop: Shop) -> None:
    """A topic is restored with `--skip-lost`, since the archive lacks one of its objects. Then it is mirrored."""
    shop.copier.kill()
    site, name = shop.primary, shop.unique("vouchers")
    office.create_topic(shop, name, 1, office.INDEXED)
    # Each backup puts the new record into an object of its own.
    for event in (b"issued", b"redeemed", b"expired"):
        write(shop, [(name, Record("voucher", event))])
        backup = office.back_up(site.api)
    id = site.api.get(f"topics/{name}")["topic_id"]
    site.stop_clients()
    site.api.call("DELETE", f"topics/{name}")
    _, lost, _ = shop.ledger.of(name)
    objects = [path for path in traces.files_below(site.archive, f"{lost.offset:020}-*") if id in str(path)]
    expect(objects, f"the archive has no object that begins with {lost}")
    for path in objects:
        path.unlink()
    site.cli("topic", "restore", name, "--backup", backup["number"], "--skip-lost")
    shop.ledger.topics[name].lost.add(shop.ledger.records.pop(lost).key)
    shop.copier.start()


def _restore(shop: Shop, original: Site, backup: dict[str, Any], size: int) -> Site:
    site = shop.new_site(original.archive, size)
    restore_into(site, original.id, backup)
    return site


def restore_into(site: Site, cluster_id: str, backup: dict[str, Any]) -> None:
    site.cli("cluster", "restore", cluster_id, "--backup", backup["number"], "--yes")
    site.wait_until_healthy()
    size = len(site.brokers)
    if size > 1:
        # The topics of a single broker come back with one replica. The restore warns of that, and gives this remedy.
        audit.eventually(lambda: site.cli("topic", "alter", ".*", "-r", size))

"""Changes that a standby and a backup must follow. Each adds some things, and removes others."""

from .. import office
from ..business import Shop
from ..catalog import step
from ..ledger import Acl, User


@step
def reorganize(shop: Shop) -> None:
    """Users, rights, quotas, schemas, queues and the settings of topics are added, changed and removed."""
    for change in (_replace_the_temp, _evolve_schemas, _rearrange_queues, _change_settings):
        change(shop)
    shop.trade()


def _replace_the_temp(shop: Shop) -> None:
    api, ledger = shop.primary.api, shop.ledger
    for name in [name for name in ledger.users if name.startswith("temp")]:
        rights = {acl for acl in ledger.acls if acl.principal == f"User:{name}"}
        api.post("acls/remove", {"acls": [acl._asdict() for acl in rights]})
        api.call("DELETE", f"quotas/User:{name}")
        api.call("DELETE", f"users/{name}")
        ledger.acls -= rights
        del ledger.users[name], ledger.quotas[f"User:{name}"]
    name, role = shop.unique("temp"), shop.random.choice(["staff", "viewer"])
    ledger.users[name] = User({role}, api.post("users", {"user": name, "roles": [role]})["password"])
    resources = {"topic": "orders", "group": "mail", "transactional-id": "billing", "subject": "orders-value"}
    office.add_acls(shop, [Acl(f"User:{name}", "deny", "describe", *it) for it in resources.items()])
    office.add_acls(shop, [Acl(f"User:{name}", "allow", "write", "subject", "drafts")])
    rate = ledger.quotas[f"User:{name}"] = shop.random.randrange(10**6, 10**7)
    api.call("PATCH", f"quotas/User:{name}", {"bytes_in": rate})


def _evolve_schemas(shop: Shop) -> None:
    api, subjects = shop.primary.api, shop.ledger.subjects
    orders = subjects["orders-value"]
    _, newest = orders.versions[max(orders.versions)]
    field = {"name": f"note{len(newest['fields'])}", "type": "string", "default": "none"}
    office.register(shop, "orders-value", newest | {"fields": [*newest["fields"], field]})
    orders.level = shop.random.choice(["FULL", "FORWARD", "BACKWARD_TRANSITIVE"])
    api.call("PUT", "/config/orders-value", {"compatibility": orders.level})
    for name in [name for name in subjects if name.startswith("price-list")]:
        api.call("DELETE", f"/mode/{name}")
        api.call("DELETE", f"/subjects/{name}")
        del subjects[name]
    name = shop.unique("price-list")
    office.register(shop, name, {"type": "record", "name": name.replace("-", "_"), "fields": [field]})
    subjects[name].mode = "READONLY"
    api.call("PUT", f"/mode/{name}", {"mode": "READONLY"})


def _rearrange_queues(shop: Shop) -> None:
    api, queues = shop.primary.api, shop.ledger.queues
    shipping = queues["shipping"]
    change = "remove_topics" if "returns" in shipping.topics else "add_topics"
    backoff = {"flowstone.backoff.ms": str(shop.random.randrange(50, 150))}
    api.call("PATCH", "queues/shipping", {change: ["returns"], "set": backoff})
    shipping.topics ^= {"returns"}
    shipping.settings |= backoff
    shipping.forget("returns")
    if queues.pop("survey", None):
        api.call("DELETE", "queues/survey")
    else:
        office.create_queue(shop, "survey", "parcels")


def _change_settings(shop: Shop) -> None:
    settings = shop.ledger.topics["invoices"].settings
    old = list(settings)
    settings.clear()
    settings |= {"max.message.bytes": "500000"} if "retention.ms" in old else {"retention.ms": "31536000000"}
    change = {"set": settings, "unset": old}
    # While a partition does not answer, the cluster cannot tell that the shorter retention costs no record.
    if shop.primary.api.call("PATCH", "topics/invoices", change, also=(409,)).status == 409:
        shop.primary.api.call("PATCH", "topics/invoices", {**change, "accept_loss": True})

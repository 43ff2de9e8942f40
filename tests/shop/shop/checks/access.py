"""The cluster has the booked users, passwords, roles, ACLs and quotas, and no others."""

import base64

from ..business import Shop
from ..catalog import check
from ..ledger import Acl, Ledger, expect_booked
from ..site import CLERK, Site


def grant_a_role(shop: Shop) -> None:
    shop.primary.api.post("roles/viewer/grant", {"principals": [CLERK]})


@check(grant_a_role, may_lag=True)
def users(ledger: Ledger, site: Site) -> None:
    found = {row["user"]: set(row["roles"]) for row in site.api.get("users")["items"]}
    expect_booked(found, {name: user.roles for name, user in ledger.users.items()}, "users and their roles")
    for name, user in ledger.users.items():
        if user.password:
            login = base64.b64encode(f"{name}:{user.password}".encode()).decode()
            site.api.call("GET", "/subjects", headers={"Authorization": f"Basic {login}"})


def revoke_a_right(shop: Shop) -> None:
    shop.primary.api.post("acls/remove", {"acls": [min(shop.ledger.acls)._asdict()]})


@check(revoke_a_right, may_lag=True)
def acls(ledger: Ledger, site: Site) -> None:
    rows = site.api.get("acls?limit=1000")["items"]
    expect_booked({Acl(*(row[name] for name in Acl._fields)) for row in rows}, ledger.acls, "ACLs")


def set_a_quota(shop: Shop) -> None:
    shop.primary.api.call("PATCH", f"quotas/User:{CLERK}", {"bytes_in": 123_456})


@check(set_a_quota, may_lag=True)
def quotas(ledger: Ledger, site: Site) -> None:
    expect_booked({row["entity"]: row["bytes_in"] for row in site.api.get("quotas")["items"]}, ledger.quotas, "quotas")

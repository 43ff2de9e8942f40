"""The registry has the booked schemas, ids, levels and modes, and validating topics refuse other bytes."""

import json

from harness import expect

from ..business import Shop
from ..catalog import check
from ..ledger import Ledger, expect_booked
from ..site import Site


def register_a_schema(shop: Shop) -> None:
    shop.primary.api.post("/subjects/stray/versions", {"schema": '"string"'})


@check(register_a_schema)
def schemas(ledger: Ledger, site: Site) -> None:
    found = {(it["subject"], it["version"]): (it["id"], json.loads(it["schema"])) for it in site.api.get("/schemas")}
    booked = {
        (name, number): it for name, subject in ledger.subjects.items() for number, it in subject.versions.items()
    }
    expect_booked(found, booked, "schemas")


def allow_any_change(shop: Shop) -> None:
    shop.primary.api.call("PUT", "/config/orders-value", {"compatibility": "NONE"})


@check(allow_any_change, may_lag=True)
def schema_settings(ledger: Ledger, site: Site) -> None:
    found = {
        name: (
            site.api.get(f"/config/{name}?defaultToGlobal=true")["compatibilityLevel"],
            site.api.get(f"/mode/{name}?defaultToGlobal=true")["mode"],
        )
        for name in ledger.subjects
    }
    expect_booked(found, {name: (it.level, it.mode) for name, it in ledger.subjects.items()}, "levels and modes")


def stop_validating(shop: Shop) -> None:
    shop.primary.api.call("PATCH", "topics/orders", {"unset": ["flowstone.schema.value"]})


@check(stop_validating)
def validation(ledger: Ledger, site: Site) -> None:
    for name, topic in ledger.topics.items():
        if "flowstone.schema.value" in topic.settings:
            answer = site.api.call("POST", f"topics/{name}/value", "no order", also=[400, 409]).body
            code = answer.get("error", {}).get("code")
            expect(code in ("INVALID_RECORD", "TOPIC_READ_ONLY"), f"{name} answers a malformed record with {answer}")

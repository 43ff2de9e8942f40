"""The cluster has the booked topics, partitions and settings."""

from ..business import Shop
from ..catalog import check
from ..ledger import Ledger, expect_booked
from ..site import Site

# Settings that a step may remove, with their defaults.
DEFAULTS = {"max.message.bytes": "1048588", "retention.ms": "604800000", "flowstone.schema.value": "none"}


def shorten_a_retention(shop: Shop) -> None:
    shop.primary.api.call("PATCH", "topics/receipts", {"set": {"retention.ms": "86400000"}})


@check(shorten_a_retention, may_lag=True)
def topics(ledger: Ledger, site: Site) -> None:
    listed = {row["name"]: row["partitions"] for row in site.api.get("topics")["items"] if not row["internal"]}
    expect_booked(listed, {name: topic.partitions for name, topic in ledger.topics.items()}, "numbers of partitions")
    found, booked = {}, {}
    for name, topic in ledger.topics.items():
        shown = {row["key"]: row["value"] for row in site.api.get(f"topics/{name}")["configs"]}
        for key, value in (DEFAULTS | topic.settings).items():
            found[name, key], booked[name, key] = shown.get(key), value
    expect_booked(found, booked, "settings of topics")


@check(lambda shop: shop.primary.configure({"backup.interval": "1h"}), may_lag=True)
def cluster_settings(ledger: Ledger, site: Site) -> None:
    booked = ledger.settings | {"security.access": "enforce"}
    found = {row["key"]: row["value"] for row in site.api.get("cluster/config")["configs"] if row["key"] in booked}
    expect_booked(found, booked, "the cluster's settings")

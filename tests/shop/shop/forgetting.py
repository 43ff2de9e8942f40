"""Waits until a receipt calls all copies of a key gone, and then searches every file for them."""

import contextlib
import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness import expect
from harness.outcome import TIMEOUT

from . import traces
from .audit import eventually
from .business import Shop
from .site import Site

# Tombstones and backups go within seconds.
BRIEF = {"delete.retention.ms": "5000"}
HASTY = {"backup.retention": "0s", "archive.sweep_interval": "1s"}


def expect_forgotten(
    shop: Shop, receipt: Callable[[], dict[str, Any]], key: str, secret: bytes, to_adopt: str | None = None
) -> None:
    """`secret` is a part of each value that the key has had. `to_adopt` is a cluster that has left backups behind."""
    sites = (shop.primary, shop.standby)
    for site in sites:
        site.configure(HASTY)
        _age_interrupted_uploads(site)

    def expect_all_gone() -> None:
        nonlocal to_adopt
        shown = receipt()
        left = [place for place in shown["places"] if place["all"] != "done"]
        if left:
            # Only now, so that the search catches a receipt which overlooks these places.
            _purge_deleted_topics(sites)
            if to_adopt:
                shop.primary.cli("archive", "adopt", to_adopt, "--yes")
                to_adopt = None
        expect(shown["all_copies"] == "done", f"the tombstone is {shown['tombstone']}; copies: {left}")

    eventually(expect_all_gone, 4 * TIMEOUT)
    for site in sites:
        left = files_with(site, key.encode(), secret)
        expect(not left, f"all copies are called gone, but these files have the key or a value: {left}")
        expect(all(key not in broker.log() for broker in site.brokers), f"a log of {site.name} has the key")

    usual = {name: shop.ledger.settings[name] for name in HASTY if name in shop.ledger.settings}
    for site in sites:
        site.api.call("PATCH", "cluster/config", {"set": usual, "unset": sorted(HASTY.keys() - usual.keys())})


def files_with(site: Site, *needles: bytes) -> list[Path]:
    folders = [site.archive, *(broker.data for broker in site.brokers)]
    return [path for folder in folders for path in traces.files_with(folder, *needles)]


def _age_interrupted_uploads(site: Site) -> None:
    """A killed broker may leave a part of an upload, which sweeps delete only after an hour. Lets that hour pass."""
    for path in traces.files_below(site.archive, "*~unfinished"):
        with contextlib.suppress(FileNotFoundError):
            long_ago = path.stat().st_mtime - 2 * 60 * 60
            os.utime(path, (long_ago, long_ago))


def _purge_deleted_topics(sites: tuple[Site, Site]) -> None:
    for site in sites:
        for name in {topic["name"] for topic in json.loads(site.cli("topic", "list", "--deleted", "-o", "json"))}:
            site.cli("topic", "purge", name, "--yes")

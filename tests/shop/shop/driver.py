"""Runs one seed: opens a shop, and audits it after each step."""

import random
import time

from harness import Context

from . import audit, log
from .business import Shop
from .catalog import STEPS


def draw(seed: int, count: int) -> list[str]:
    """Draws steps as from a deck of cards, so that a few seeds have every step."""
    dice, names = random.Random(seed), list[str]()
    while len(names) < count:
        names += dice.sample(sorted(STEPS), len(STEPS))
    return names[:count]


def run(context: Context, seed: int, names: list[str]) -> Shop:
    began = time.monotonic()
    shop = Shop(context, seed)
    # Step 0 creates what later changes remove.
    for number, name in enumerate(["reorganize", *names]):
        sites = f"{len(shop.primary.brokers)} + {len(shop.standby.brokers)} brokers"
        print(f"        seed {seed}, step {number}: {name} ({sites}, at {time.monotonic() - began:.0f} s)", flush=True)
        log.info("step %s: %s; primary %s, standby %s", number, name, shop.primary.name, shop.standby.name)
        STEPS[name](shop)
        audit.everything(shop)
    shop.primary.stop_clients()
    return shop

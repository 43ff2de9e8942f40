"""The command line. Each seed runs in a process of its own."""

import argparse
import faulthandler
import logging
import multiprocessing
import multiprocessing.connection
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
import traceback
from pathlib import Path

from harness import Context, Failed, Skipped, packages, process
from harness.clients import CONFLUENT_KAFKA
from harness.outcome import TIMEOUT
from harness.paths import FLOWSTONE

from . import catalog, log


def main() -> int:
    parser = argparse.ArgumentParser(description="Runs a shop through mishaps and chores, with the program $FLOWSTONE.")
    parser.add_argument("names", nargs="*", metavar="STEP", help="run these steps, and draw none")
    parser.add_argument("--seed", type=int, default=1, help="the first seed (default: 1)")
    parser.add_argument("--seeds", type=_positive, default=1, help="number of seeds (default: 1)")
    parser.add_argument("--steps", type=_positive, default=15, help="steps that each seed draws (default: 15)")
    parser.add_argument("--jobs", type=_positive, default=3, help="seeds that run at the same time (default: 3)")
    parser.add_argument("--sabotage", action="store_true", help="show that each check notices a fault")
    parser.add_argument("--keep", action="store_true", help="also keep the logs and data of seeds that pass")
    parser.add_argument("--list", action="store_true", help="print the steps")
    options = parser.parse_args()
    try:
        sys.path.append(str(packages.pip(*CONFLUENT_KAFKA, "fastavro==1.16.0")))
    except Skipped as reason:
        print(f"SKIPPED: {reason}")
        return 0
    catalog.load()
    if options.list:
        print("\n".join(f"{name:18} {step.__doc__}" for name, step in sorted(catalog.STEPS.items())))
        return 0
    for name in options.names:
        if name not in catalog.STEPS:
            parser.error(f"no step is named `{name}`; `--list` prints the steps")
    if not FLOWSTONE.is_file():
        parser.error(f"{FLOWSTONE} is missing; run `cargo build --release`, or set FLOWSTONE")
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, _exit_once)
    return _run_seeds(options)


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"`{text}` is not a whole number above 0")
    return int(text)


def _exit_once(number: int, _frame: object) -> None:
    # Exiting ends the child processes. The parent's SIGTERM must not interrupt that in a seed's process.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    sys.exit(128 + number)


def _run_seeds(options: argparse.Namespace) -> int:
    seeds = range(options.seed, options.seed + options.seeds)
    fork = multiprocessing.get_context("fork")
    children = [fork.Process(target=_run_seed, args=(seed, options), daemon=True) for seed in seeds]
    for child in children:
        while len(running := multiprocessing.active_children()) >= options.jobs:
            multiprocessing.connection.wait([it.sentinel for it in running])
        child.start()
    for child in children:
        child.join()
    failed = [seed for seed, child in zip(seeds, children) if child.exitcode]
    print(f"{len(seeds) - len(failed)} of {len(seeds)} seeds passed, in {sum(os.times()[:4]):.0f} s of processor time")
    return 1 if failed else 0


def _watch(seed: int, directory: Path) -> None:
    """Ends a seed whose log stands still, since a call into librdkafka can ignore its timeout and all signals."""
    with (directory / "shop.log").open() as file:
        while time.time() - os.fstat(file.fileno()).st_mtime < 3 * TIMEOUT:
            time.sleep(5)
    print(f"FAILED  seed {seed} hangs; logs and data: {directory}", flush=True)
    faulthandler.dump_traceback()
    process.kill_all()
    os._exit(1)


def _run_seed(seed: int, options: argparse.Namespace) -> None:
    # These import the packages that `main` has installed.
    from . import driver, sabotage

    directory, began = Path(tempfile.mkdtemp(prefix=f"flowstone-shop-{seed}-")), time.monotonic()
    logging.basicConfig(filename=directory / "shop.log", level=logging.INFO, format="%(asctime)s %(name)s %(message)s")
    # Commands must neither use nor change the profiles of the user.
    os.environ["XDG_CONFIG_HOME"] = str(directory)
    names = options.names or driver.draw(seed, 0 if options.sabotage else options.steps)
    threading.Thread(target=_watch, args=(seed, directory), daemon=True).start()
    try:
        with Context(directory) as context:
            shop = driver.run(context, seed, names)
            if options.sabotage:
                sabotage.run(shop)
        finished = sum(len(queue.finished) for queue in shop.ledger.queues.values())
        result, detail = "ok", f"the ledger has {len(shop.ledger.records)} records and {finished} finished jobs"
    except Exception as error:  # noqa: BLE001
        log.exception("the seed failed")
        reason = str(error) if isinstance(error, Failed) else traceback.format_exc()
        words = names + ["--sabotage"] * options.sabotage
        result, detail = "FAILED", f"{reason}\nto repeat: tests/shop/run --seed {seed} {' '.join(words)}"
    if result == "ok" and not options.keep:
        shutil.rmtree(directory)
    else:
        detail += f"\nlogs and data: {directory}"
    times = f"{time.monotonic() - began:.0f} s, {sum(os.times()[:4]):.0f} s of processor time"
    print("\n        ".join([f"{result:7} seed {seed} ({times})", *detail.splitlines()]), flush=True)
    # A Kafka client whose brokers are gone would block in its destructor.
    os._exit(result != "ok")

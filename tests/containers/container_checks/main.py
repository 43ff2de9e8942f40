"""Prepares an engine and the images, runs the checks, and removes all that they have made."""

import argparse
import contextlib
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from . import compose, engine, images, manual, single, stand_ins
from .docker import Docker
from .images import Images
from .workspace import Failed, Skipped, Workspace

CHECKS = {
    "broker": single.broker,
    "dev": single.dev,
    "dev-port": single.dev_port,
    "unhealthy": single.unhealthy,
    "compose-clients": compose.clients,
    "compose-commands": compose.commands,
    "compose-kill": compose.kill,
    "compose-down-and-up": compose.down_and_up,
    "manual-dev": manual.dev,
    "manual-tls": manual.tls,
    "manual-compose": manual.cluster,
}
STOP_SIGNALS = [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]


def main() -> int:
    parser = argparse.ArgumentParser(
        description="Checks the image and the Compose file. The program is $FLOWSTONE.",
        epilog="checks:\n" + "\n".join(f"  {name:21} {check.__doc__}" for name, check in CHECKS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("checks", nargs="*", metavar="CHECK", help="all by default")
    parser.add_argument("--stand-ins", action="store_true", help="do not ask a registry for the base images")
    options = parser.parse_args()
    if unknown := set(options.checks) - set(CHECKS):
        parser.error(f"there is no check {', '.join(unknown)}")
    if not (program := shutil.which(os.environ.get("FLOWSTONE", ""))):
        parser.error("FLOWSTONE does not name the program")
    for stop in STOP_SIGNALS:
        signal.signal(stop, _exit)
    try:
        with contextlib.ExitStack() as cleanup:
            try:
                built = _prepare(cleanup, Path(program).resolve(), options.stand_ins)
                failed = [name for name in options.checks or CHECKS if not _passes(name, built)]
            finally:
                _ignore_signals()
    except Skipped as reason:
        print(f"SKIPPED: {reason}, so the image and the Compose file are not checked")
        return 0
    except Failed as failure:
        print(f"FAILED: {failure}", file=sys.stderr)
        return 1
    if failed:
        print(f"FAILED: {' '.join(failed)}", file=sys.stderr)
    return 1 if failed else 0


def _prepare(cleanup: contextlib.ExitStack, program: Path, wants_stand_ins: bool) -> Images:
    if not shutil.which("docker"):
        raise Skipped("no `docker` on the PATH")
    folder = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="flowstone-containers-"))
    workspace = Workspace(Path(folder), f"flowstone-check-{secrets.token_hex(4)}")
    (workspace.bin / "flowstone").symlink_to(program)
    has_engine = engine.answers(workspace)
    if not has_engine and (why := engine.obstacle()):
        raise Skipped(f"no Docker engine answers, and {why}")
    # Downloads come first, because an engine of this run cuts the process off from the network.
    engine.provide_compose(workspace)
    has_bases = has_engine and not wants_stand_ins and images.pull_bases(workspace)
    archive = None if has_bases else stand_ins.root_archive(workspace, images.suite())
    if has_engine:
        cleanup.callback(Docker(workspace).remove_all)
        print(f"Engine: the one that runs. All names start with {workspace.name}.", flush=True)
    else:
        cleanup.enter_context(engine.own(workspace))
        print("Engine: started for this run, in a network namespace that reaches no registry.", flush=True)

    rust, debian = images.bases()
    if archive is None:
        print(f"Base images: {rust} and {debian}. The image's program is built from the sources.", flush=True)
        return images.build(workspace, (rust, debian))
    print(f"Base images: STAND-INS from debootstrap, with the program {program}.")
    print(f"Not checked: {rust}, {debian}, the Dockerfile's build of the program and its downloads.", flush=True)
    return images.build(workspace, stand_ins.create(workspace, archive, program))


def _passes(name: str, built: Images) -> bool:
    began = time.monotonic()
    has_passed = True
    try:
        CHECKS[name](built)
        print(f"ok: {name}, {time.monotonic() - began:.0f} s", flush=True)
    except (Failed, OSError, subprocess.TimeoutExpired) as failure:
        print(f"FAILED: {name}: {failure}{built.docker.logs()}", file=sys.stderr, flush=True)
        has_passed = False
    built.docker.remove_containers()
    return has_passed


def _exit(number: int, _frame: object) -> None:
    _ignore_signals()
    sys.exit(128 + number)


def _ignore_signals() -> None:
    """Lets the cleanup finish. Each of its steps has a time limit."""
    for stop in STOP_SIGNALS:
        signal.signal(stop, signal.SIG_IGN)

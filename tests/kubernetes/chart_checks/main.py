"""Finds the tools, and runs the levels that this machine can run."""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path

from . import brokers, containers, ipv6, objects, rendering
from .control_plane import ControlPlane
from .workspace import REPOSITORY, Failed, Workspace

TOOLS = REPOSITORY / "target/kubernetes/tools"
PACKAGES = ["kubernetes-helm=4.2.0", "kubernetes-server=1.34.3", "kubernetes-client=1.34.3", "etcd=3.4.16"]
API_SERVER = ["helm", "kubectl", "etcd", "kube-apiserver"]
CONTROLLERS = ["kube-controller-manager", "kube-scheduler"]
NEEDS = {
    "rendering": ["helm"],
    "ipv6": ["openssl"],
    "objects": [*API_SERVER, "openssl"],
    "brokers": [*API_SERVER, *CONTROLLERS, *containers.HOST_PROGRAMS, *containers.IMAGE_PROGRAMS],
}


def missing(programs: Iterable[str]) -> list[str]:
    return [program for program in programs if not shutil.which(program)]


def install_tools(levels: list[str]) -> None:
    """Puts the installed tools first on the PATH, so that their versions match, unless the PATH has all of them."""
    wanted = [name for level in levels for name in NEEDS[level] if name in API_SERVER + CONTROLLERS]
    if not missing(wanted):
        return
    os.environ["PATH"] = f"{TOOLS}/bin:{os.environ['PATH']}"
    if missing(wanted) and shutil.which("micromamba"):
        create = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(TOOLS)]
        subprocess.run([*create, "--override-channels", "--channel", "conda-forge", *PACKAGES], check=False)


def obstacle(level: str, program: str, has_own_network: bool) -> str:
    """Returns why the level cannot run, or nothing."""
    if absent := missing(NEEDS[level]):
        return f"no {', '.join(absent)} on the PATH or from micromamba"
    if level == "ipv6" and not Path("/proc/net/if_inet6").exists():
        return "no IPv6"
    if level == "brokers" and not program:
        return "FLOWSTONE does not name the program"
    if level == "brokers" and not has_own_network:
        return "no namespaces, which need root"
    return ""


def main() -> int:
    parser = argparse.ArgumentParser(description="Checks the Helm chart. The program is $FLOWSTONE.")
    parser.add_argument("levels", nargs="*", metavar="LEVEL", help=f"{', '.join(NEEDS)}; all by default")
    named = parser.parse_args().levels
    if unknown := set(named) - set(NEEDS):
        parser.error(f"there is no level {', '.join(unknown)}")
    levels = [level for level in NEEDS if level in named or not named]
    program = os.environ.get("FLOWSTONE", "")
    if program and not (program := shutil.which(program) or ""):
        parser.error("FLOWSTONE is not a program")
    install_tools(levels)
    has_own_network = containers.enter_own_network()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))

    workspace = Workspace(Path(tempfile.mkdtemp(prefix="flowstone-chart-")))
    plane = None
    try:
        for level in levels:
            if why := obstacle(level, program, has_own_network):
                print(f"SKIPPED: {why}, so the chart's level `{level}` is not checked", flush=True)
                continue
            began = time.monotonic()
            if level == "rendering":
                rendering.check(workspace)
            elif level == "ipv6":
                ipv6.check(workspace)
            else:
                plane = plane or ControlPlane(workspace)
                if level == "objects":
                    objects.check(workspace, plane)
                else:
                    brokers.check(workspace, plane, Path(program).resolve())
            print(f"ok: {level}, {time.monotonic() - began:.0f} s", flush=True)
    except Failed as failure:
        print(f"FAILED: {failure}\nThe logs are in {workspace.logs}", file=sys.stderr)
        return 1
    finally:
        workspace.stop_all()
    shutil.rmtree(workspace.folder)
    return 0

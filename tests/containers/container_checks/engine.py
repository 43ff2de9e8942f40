"""Finds a Docker engine that answers, or starts one that the host does not notice."""

import contextlib
import ctypes
import os
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from .workspace import CACHE, CONFINED, INSTALL_TIMEOUT, TIMEOUT, Skipped, Workspace, expect, until

CLONE_NEWNET = 0x40000000
PROGRAMS = ["dockerd", "ip", "iptables", "mount", "setpriv", "unshare"]
# dockerd and containerd use these folders whatever their flags say. They get empty ones.
FIXED_FOLDERS = ["/run", "/etc/docker", "/opt/containerd"]
COMPOSE_PACKAGE = "docker-compose=5.5.1"


def answers(workspace: Workspace) -> bool:
    return workspace.attempt("docker", "version", timeout=30).code == 0


def obstacle() -> str:
    """Returns why this process cannot start an engine, or nothing."""
    if absent := [program for program in PROGRAMS if not shutil.which(program)]:
        return f"there is no {', '.join(absent)} to start one"
    return "" if os.geteuid() == 0 else "only root can start one"


def provide_compose(workspace: Workspace) -> None:
    """Makes `docker compose` work for the workspace's commands. May need the network."""
    if workspace.attempt("docker", "compose", "version").code == 0:
        return
    prefix = CACHE / "compose"
    program = prefix / "bin/docker-compose"
    if not program.exists() and shutil.which("micromamba"):
        create = ["micromamba", "create", "--yes", "--prefix", str(prefix), "--override-channels", "--channel"]
        workspace.attempt(*create, "conda-forge", COMPOSE_PACKAGE, timeout=INSTALL_TIMEOUT)
    if not program.exists():
        raise Skipped("no `docker compose`, and none from micromamba")
    compose, docker = shlex.quote(str(program)), shlex.quote(str(shutil.which("docker")))
    script = workspace.bin / "docker"
    script.write_text(f'#!/bin/sh\n[ "$1" = compose ] && shift && exec {compose} "$@"\nexec {docker} "$@"\n')
    script.chmod(0o755)


@contextlib.contextmanager
def own(workspace: Workspace) -> Iterator[None]:
    """Runs an engine for the workspace's commands, and moves this process into its network namespace.

    That namespace has no route to anything else, and ends with this process. The engine's bridges, firewall rules and
    published ports are in it. The engine also has its own mounts and process ids, so no container outlives it.
    """
    if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        raise Skipped("no Docker engine answers, and no network namespace can be made to start one")
    workspace.run("ip", "link", "set", "lo", "up")
    folder = workspace.folder / "engine"
    folder.mkdir()
    address = f"unix://{folder}/socket"
    workspace.env = {key: value for key, value in workspace.env.items() if not key.startswith("DOCKER_")}
    workspace.env.update(DOCKER_HOST=address, DOCKER_BUILDKIT="0")
    daemon = ["dockerd", "--host", address, "--group", "root", "--pidfile", f"{folder}/pid"]
    daemon += ["--data-root", f"{folder}/data", "--exec-root", f"{folder}/exec"]
    # A relative parent keeps the containers within the limits of this process.
    daemon += ["--exec-opt", "native.cgroupdriver=cgroupfs", "--cgroup-parent", workspace.name]
    mounts = [f"mount -t tmpfs tmpfs {fixed}" for fixed in FIXED_FOLDERS]
    # The shell stays as process 1, which must wait for orphans.
    script = " && ".join([*mounts, shlex.join(daemon), "exit"])

    with contextlib.ExitStack() as stack:
        for fixed in map(Path, FIXED_FOLDERS):
            if not fixed.exists():
                fixed.mkdir()
                stack.callback(fixed.rmdir)
        stack.callback(until, "the containers' cgroups to be empty", lambda: _remove_cgroups(workspace.name))
        log = folder / "log"
        output = stack.enter_context(log.open("w"))
        process = stack.enter_context(workspace.started([*CONFINED, "sh", "-c", script], output))
        stack.callback(_stop, process)
        until("the engine", lambda: process.poll() is not None or answers(workspace))
        expect(process.poll() is None, f"dockerd has ended:\n{log.read_text()[-3000:]}")
        yield


def _stop(confined: subprocess.Popen[str]) -> None:
    """Kills process 1 of the engine's namespace. Its parent ends only after all other processes in there."""
    if confined.poll() is None:
        for child in Path(f"/proc/{confined.pid}/task/{confined.pid}/children").read_text().split():
            os.kill(int(child), signal.SIGKILL)
        with contextlib.suppress(subprocess.TimeoutExpired):
            confined.wait(TIMEOUT)


def _remove_cgroups(name: str) -> bool:
    """Removes the cgroups of this name, and those below them. Returns false if one still has a process."""
    try:
        for folder, _, _ in os.walk("/sys/fs/cgroup", topdown=False):
            if name in Path(folder).parts:
                os.rmdir(folder)
    except OSError:
        return False
    return True

"""Containers without an engine: a network namespace, a read-only root with a few programs, and a user without rights.

    this process    192.0.2.1, on a bridge; its namespace has no route to anything else
    each pod        192.0.2.129 and up, never the same address twice
"""

import ctypes
import itertools
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from .workspace import Workspace, expect, kill, until

HOST_PROGRAMS = ["chroot", "env", "ip", "ldd", "mount", "nsenter", "setpriv", "unshare"]
# All that the chart's scripts may use. The Dockerfile's image has them: openssl comes with ca-certificates, and the
# others are in Debian's essential packages.
IMAGE_PROGRAMS = ["cat", "cut", "getent", "grep", "openssl", "rm", "sed", "sh", "sleep", "timeout"]
SUBNET = "192.0.2"
CLONE_NEWNET = 0x40000000


def enter_own_network() -> bool:
    """Moves this process into a network namespace that has only loopback. Returns whether that was possible."""
    if os.geteuid() != 0 or not shutil.which("ip") or ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        return False
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    return True


def build_image(workspace: Workspace, root: Path, programs: dict[str, Path]) -> None:
    """Copies the programs and their libraries into `root`. Names are resolved only from the file /dns/hosts."""
    for folder in ("bin", "dev", "dns", "etc/flowstone", "proc"):
        (root / folder).mkdir(parents=True)
    for name, program in programs.items():
        shutil.copy(program, root / "bin" / name)
        for library in re.findall(r"(/\S+) \(0x", workspace.attempt(["ldd", str(program)]).stdout):
            copy = root / library.lstrip("/")
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(library, copy)
    (root / "dev/null").touch()
    (root / "dev/urandom").touch()
    (root / "etc/hosts").symlink_to("/dns/hosts")
    (root / "etc/host.conf").write_text("multi on\n")
    (root / "etc/nsswitch.conf").write_text("hosts: files\n")


class Network:
    """The bridge between the pods."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self._numbers = itertools.count(129)
        workspace.run(["sh", "-ec", f"ip link add lan up type bridge; ip address add {SUBNET}.1/24 dev lan"])

    def attach(self) -> Attachment:
        return Attachment(self._workspace, next(self._numbers))


class Attachment:
    """The network namespace of one pod."""

    def __init__(self, workspace: Workspace, number: int) -> None:
        expect(number < 255, "the pods have used up their addresses")
        self._workspace = workspace
        self.address = f"{SUBNET}.{number}"
        self._holder = workspace.start("namespaces", ["unshare", "--net", "sleep", "infinity"])
        pid = self._holder.pid
        until("a namespace", lambda: os.readlink(f"/proc/{pid}/ns/net") != os.readlink("/proc/self/ns/net"))
        self.enter = ["nsenter", f"--target={pid}", "--net"]
        workspace.run(f"ip link add pod{number} up master lan type veth peer name eth0 netns {pid}".split())
        self._run(f"ip link set lo up; ip address add {self.address}/24 dev eth0; ip link set eth0 up")

    def _run(self, script: str) -> None:
        self._workspace.run([*self.enter, "sh", "-ec", script])

    def cut_off(self, is_cut_off: bool) -> None:
        """Separates the pod from the other pods, or joins it again. Probes still reach it."""
        self._run(f"ip route {'add' if is_cut_off else 'delete'} unreachable {SUBNET}.128/25")

    def release(self) -> None:
        kill(self._holder)


@dataclass
class Container:
    root: Path
    # Without one, the container shares the network of this process.
    network: Attachment | None
    user: int
    group: int
    env: dict[str, str] = field(default_factory=dict)
    # Source, path in the container, and whether it is read-only.
    mounts: list[tuple[Path, str, bool]] = field(default_factory=list)

    def command(self, words: Sequence[str]) -> list[str]:
        """Returns the command that runs `words` in the container. They replace its process, and so get its signals."""
        root = str(self.root)
        steps = [["mount", "--bind", "-o", "ro", root, root], ["mount", "--rbind", "/proc", f"{root}/proc"]]
        steps += [["mount", "--bind", device, root + device] for device in ("/dev/null", "/dev/urandom")]
        for source, path, is_read_only in self.mounts:
            Path(root + path).mkdir(parents=True, exist_ok=True)
            steps.append(["mount", "--bind", "-o", "ro" if is_read_only else "rw", str(source), root + path])
        env = [f"{name}={value}" for name, value in ({"PATH": "/bin"} | self.env).items()]
        chroot = [str(shutil.which("chroot")), f"--userspec={self.user}:{self.group}", f"--groups={self.group}", root]
        steps.append(["exec", "setpriv", "--no-new-privs", "env", "-i", *env, *chroot])
        script = "\n".join(shlex.join(step) for step in steps) + ' "$@"'
        enter = self.network.enter if self.network else []
        return [*enter, "unshare", "--mount", "--propagation=private", "sh", "-ec", script, "container", *words]

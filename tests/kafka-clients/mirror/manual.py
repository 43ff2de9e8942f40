"""Runs the commands of `docs/operate/mirroring.md` unchanged, on a host whose network has only loopback.

A `toml` block is saved under the name in its first line. A `sh` block that starts a server stays running. A `sh` block
that is followed by a `text` block is repeated until it prints that text, since mirroring takes a moment.
"""

import os
import re
from typing import Any

from harness import Context, Failed, Skipped, check, packages, tools, wait_for
from harness.paths import REPOSITORY
from harness.process import Process
from security.support.network import Host
from systems.support import apache_kafka

SERVER = re.compile(r"^flowstone (dev|broker|mirror run)\b(?!.*--dry-run)", re.MULTILINE)


class Inside(Context):
    """A context whose processes run on a `host` of their own. Its ports are Kafka's usual ones."""

    def __init__(self, context: Context) -> None:
        super().__init__(context.path("inside"))
        self.directory.mkdir()
        context.enter_context(self)
        for name in ("unshare", "nsenter", "ip", "mount", "bash"):
            packages.tool(name)
        try:
            self.host = Host(context, "host", ["unshare"] + ([] if os.geteuid() == 0 else ["--map-root-user"]))
        except Failed as failure:
            raise Skipped(f"cannot create a network namespace; this needs root or user namespaces: {failure}") from None
        self._ports = iter((9092, 9093))

    def free_port(self) -> int:
        return next(self._ports)

    def start(self, command: list[Any], name: Any = None, env: Any = None, cwd: Any = None) -> Process:
        return super().start([*self.host.enter, *command], name, env, cwd)


def follow(host: Host, *headings: str) -> None:
    page = (REPOSITORY / "docs/operate/mirroring.md").read_text()
    sections = [page.split(f"\n## {heading}\n")[1].split("\n## ")[0] for heading in headings]
    blocks = re.findall(r"^```(\w+)\n(.*?)^```", "".join(sections), re.DOTALL | re.MULTILINE)
    for (kind, text), (next_kind, expected) in zip(blocks, [*blocks[1:], ("", "")]):
        if kind == "toml":
            (host.home / text.split()[1]).write_text(text)
        elif kind == "sh" and SERVER.search(text):
            server = host.start(text, TMPDIR=host.home)
            if text.startswith("flowstone dev"):
                server.wait_for_text("is ready")
        elif kind == "sh" and next_kind == "text":
            repeat(host, text, expected)
        elif kind == "sh":
            host.run(text)


def repeat(host: Host, script: str, expected: str) -> None:
    runs: list[Process] = []

    def prints_it() -> bool:
        runs.append(host.start(script))
        return runs[-1].wait() == 0 and runs[-1].output() == expected

    try:
        wait_for("the page's output", prints_it)
    except Failed:
        raise runs[-1].failure(f"did not print {expected!r} for {script!r}") from None


@check("mirror/manual-edge")
def edge(context: Context) -> None:
    follow(Inside(context).host, "Try it", "From the edge to a centre")


@check("mirror/manual-standby")
def standby(context: Context) -> None:
    follow(Inside(context).host, "Try it", "Keep a standby", "Watch a mirror")


@check("mirror/manual-kafka", default=False)
def kafka(context: Context) -> None:
    inside = Inside(context)
    for script in tools.scripts().glob("*.sh"):
        (inside.host.home / "bin" / script.name).symlink_to(script)
    apache_kafka.start(inside)
    follow(inside.host, "Try it", "Move in from Kafka")

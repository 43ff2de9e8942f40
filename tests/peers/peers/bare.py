"""Builds and starts the bare server of `tests/peers/floor`."""

import platform
from pathlib import Path

from harness import Context, Failed, Skipped, packages
from security.support.secured import Authority

from . import zones
from .servers import Server

SOURCES = Path(__file__).resolve().parent.parent / "floor"
FLAGS = (packages.C_STANDARD, "-O2", "-flto", "-msse4.2", "-pthread", "-lssl", "-lcrypto")


def program() -> Path:
    if platform.machine() != "x86_64":
        raise Skipped("the bare server computes its checksums with an instruction of x86-64")
    compiler = packages.tool("cc")

    def build(context: Context) -> None:
        try:
            context.run([compiler, "-E", "-"], input="#include <openssl/ssl.h>\n")
        except Failed:
            raise Skipped("the bare server needs OpenSSL's headers; Debian has them in `libssl-dev`") from None
        context.run([compiler, "-o", "bare", *sorted(SOURCES.glob("*.c")), *FLAGS])

    return Path(packages.cached("floor", [*sorted(SOURCES.iterdir()), *FLAGS], build) / "bare")


def start(context: Context, size: int, on_volume: bool, in_zones: bool) -> Server:
    """With `in_zones` it has the TLS and the delay of `zones`, but no logins."""
    clients, peers = (zones.addresses(context, size) for _ in range(2))
    dialled = zones.link(context, peers) if in_zones else peers
    ports = [":".join(address.split(":")[1] for address in own) for own in zip(clients, peers, dialled)]
    options: list[object] = ["-v"] if on_volume else []
    client_options: list[object] = []
    if in_zones:
        authority, identity = Authority(context), context.path("bare.pem")
        identity.write_text("".join(file.read_text() for file in authority.server("bare")))
        options += ["-t", identity]
        client_options += ["-ca", authority.ca]
    pids = []
    for id in range(size):
        process = context.start([program(), *options, id, *ports])
        process.wait_for_text("ready")
        pids.append(str(process.pid))
    return Server(clients[0], size, pids, client_options=client_options)

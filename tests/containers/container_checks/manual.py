"""Runs the blocks of "As a container" in docs/start/install.md. Only the names of images, containers and volumes change."""

import re
import urllib.request

from . import compose
from .images import BUILD_TIMEOUT, Images
from .records import expect_kafka_round_trip, expect_round_trip
from .workspace import REPOSITORY, TIMEOUT, expect, until

# `flowstone` as a name in Docker. It is the program at the start of a line, and after the name of a container.
NAME = re.compile(r"(?<=[ =])(?<!flowstone )(?<!flowstone-\d )flowstone(?=(-ca)?([\s:]|$))")
# A text of each block, by which its check finds it.
DEV, TLS, COMPOSE = "flowstone dev", "cert create-ca", "docker compose up"
# An image whose broker starts later than a command's patience ends, as on a busy machine.
SLOW_START = """FROM {image}
ENTRYPOINT ["sh", "-c", "[ $1 != broker ] || sleep 15; exec flowstone \\"$@\\"", "sh"]
CMD {command}
"""


def dev(images: Images) -> None:
    """The first block gives a healthy broker that the host reaches on all three ports."""
    workspace, docker = images.workspace, images.docker
    build, run = _block(DEV, images.flowstone).splitlines()
    workspace.run(*_shell(build), cwd=images.clone, timeout=BUILD_TIMEOUT)
    with workspace.started(_shell(run)) as process:
        running = ["ps", "--quiet", "--filter", f"ancestor={images.flowstone}"]
        until("the container", lambda: process.poll() is not None or docker(*running))
        expect(process.poll() is None, f"`{run}` has ended")
        docker.expect_health(docker.containers()[0], "healthy")
        expect_round_trip(workspace, ["flowstone"], "orders")
        expect_kafka_round_trip(workspace, images.kcat("host", "localhost:9092"), "greetings")
        _expect_console()


def tls(images: Images) -> None:
    """The block with TLS waits for a slow broker, and gives it nothing of the CA but the certificate."""
    workspace, docker = images.workspace, images.docker
    command = docker("image", "inspect", "--format", "{{json .Config.Cmd}}", images.flowstone)
    name = images.derive("tls", SLOW_START.format(image=images.flowstone, command=command))
    folder = workspace.folder / "tls"
    folder.mkdir()
    printed = workspace.run(*_shell(_block(TLS, name)), cwd=folder)
    expect("ops" in printed, f"`whoami` does not name the user:\n{printed}")
    keys = docker("exec", name, "find", "/var/lib/flowstone", "-name", "*.key", "-printf", "%f\\n").split()
    expect(keys == ["localhost.key"], f"the broker has these keys: {keys}")
    expect((folder / "ops.password").stat().st_mode & 0o077 == 0, "other users can read ops.password")
    docker.expect_health(name, "healthy")
    flowstone = ["flowstone", "--server", "localhost:7070", "--ca", f"{folder}/ca.crt"]
    expect(workspace.attempt(*flowstone, "topic", "create", "t").code != 0, "a topic was created without a login")
    expect_round_trip(workspace, [*flowstone, "--user", "ops", "--password-file", f"{folder}/ops.password"], "orders")


def cluster(images: Images) -> None:
    """The block with Compose writes a record in one container, and reads it in another."""
    compose.configure(images)
    printed = images.workspace.run(*_shell(_block(COMPOSE, images.flowstone)), timeout=BUILD_TIMEOUT)
    expect(printed.splitlines()[-1:] == ["hello"], f"the record is not printed:\n{printed}")
    _expect_console()


def _block(text: str, name: str) -> str:
    """Returns the block that has `text`, with `name` for its image, container and volume."""
    section = (REPOSITORY / "docs/start/install.md").read_text().partition("\n## As a container\n")[2].partition("\n## ")[0]
    blocks = re.findall(r"^```\w*\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    unchecked = [block for block in blocks if not any(known in block for known in (DEV, TLS, COMPOSE))]
    expect(not unchecked, f"no check runs these blocks of docs/start/install.md: {unchecked}")
    found = [block for block in blocks if text in block]
    expect(len(found) == 1, f"{len(found)} blocks of docs/start/install.md have `{text}`")
    return NAME.sub(name, found[0])


def _shell(script: str) -> list[str]:
    return ["bash", "-euo", "pipefail", "-c", script]


def _expect_console() -> None:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with without_proxy.open("http://localhost:7073", timeout=TIMEOUT) as answer:
        expect(b"<html" in answer.read(), "the console's page is not served")

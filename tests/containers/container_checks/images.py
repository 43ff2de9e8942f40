"""Builds the project's image, and one with a Kafka client."""

import re
import shutil
from dataclasses import dataclass
from pathlib import Path

from .docker import Docker
from .workspace import INSTALL_TIMEOUT, REPOSITORY, Workspace

# Long enough for the profile `dist` on two cores.
BUILD_TIMEOUT = 2 * 3600


@dataclass
class Images:
    """What every check starts from."""

    workspace: Workspace
    docker: Docker
    # Folder with the Dockerfile and the Compose file.
    clone: Path
    flowstone: str
    kcat_image: str

    def kcat(self, network: str, servers: str) -> list[str]:
        """Returns the command that runs kcat in this network. In `host`, it has only the published ports."""
        container = ["docker", "run", "--rm", "--interactive", "--network", network, self.kcat_image]
        return [*container, "kcat", "-b", servers, "-m", "30"]

    def derive(self, suffix: str, dockerfile: str) -> str:
        """Builds another image, and returns its name."""
        name = f"{self.workspace.name}-{suffix}"
        command = ["docker", "build", "--force-rm", "--tag", name, "-"]
        self.workspace.run(*command, stdin=dockerfile, timeout=INSTALL_TIMEOUT)
        return name


def bases() -> tuple[str, str]:
    """Returns the Dockerfile's base images: that of Rust, and that of Debian."""
    rust, debian = re.findall(r"^FROM (\S+)", (REPOSITORY / "Dockerfile").read_text(), re.MULTILINE)
    return rust, debian


def suite() -> str:
    """Returns the name of the base image's release of Debian."""
    return bases()[1].partition(":")[2].partition("-")[0]


def pull_bases(workspace: Workspace) -> bool:
    return all(workspace.attempt("docker", "pull", base, timeout=INSTALL_TIMEOUT).code == 0 for base in bases())


def build(workspace: Workspace, used: tuple[str, str]) -> Images:
    """Builds the images from the base images `used`."""
    clone = REPOSITORY if used == bases() else _clone_with(workspace, used)
    images = Images(workspace, Docker(workspace), clone, workspace.name, kcat_image="")
    workspace.run("docker", "build", "--force-rm", "--tag", images.flowstone, ".", cwd=clone, timeout=BUILD_TIMEOUT)
    install = "apt-get update && apt-get install --yes --no-install-recommends kcat"
    images.kcat_image = images.derive("kcat", f"FROM {used[1]}\nRUN {install}\n")
    return images


def _clone_with(workspace: Workspace, stand_ins: tuple[str, str]) -> Path:
    """Copies what a build needs apart from the sources. The names after `FROM` change, and nothing is compiled."""
    clone = workspace.folder / "clone"
    shutil.copytree(REPOSITORY / "packaging", clone / "packaging")
    for file in (".dockerignore", "docker-compose.yml"):
        shutil.copy(REPOSITORY / file, clone)
    dockerfile = (REPOSITORY / "Dockerfile").read_text()
    for base, stand_in in zip(bases(), stand_ins):
        dockerfile = dockerfile.replace(f"FROM {base}", f"FROM {stand_in}")
    without_compiling = re.sub(r"(?<= AS build\n).*?(?=^FROM )", "", dockerfile, flags=re.MULTILINE | re.DOTALL)
    (clone / "Dockerfile").write_text(without_compiling)
    return clone

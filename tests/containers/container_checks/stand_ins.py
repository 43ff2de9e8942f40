"""Images that take the place of the Dockerfile's base images where no registry answers."""

import shutil
from pathlib import Path

from .workspace import CACHE, CONFINED, INSTALL_TIMEOUT, Skipped, Workspace

# With these, the builds' `apt-get install` has nothing to download.
PACKAGES = ["ca-certificates", "kcat"]


def root_archive(workspace: Workspace, suite: str) -> Path:
    """Returns a minimal system of this release of Debian as a tar file. Makes it once, which needs the network."""
    archive = CACHE / f"{'+'.join([suite, *PACKAGES])}.tar"
    if archive.exists():
        return archive
    if not shutil.which("debootstrap"):
        raise Skipped("no registry is used, and there is no debootstrap to make stand-ins for the base images")
    root = workspace.folder / "root"
    make = ["debootstrap", "--variant=minbase", f"--include={','.join(PACKAGES)}", suite, str(root)]
    ended = workspace.attempt(*CONFINED, *make, timeout=INSTALL_TIMEOUT)
    if ended.code != 0:
        last_line = (ended.stdout + ended.stderr).strip().rpartition("\n")[2]
        raise Skipped(f"no registry is used, and debootstrap cannot make stand-ins for the base images ({last_line})")
    (root / "etc/apt/sources.list").write_text("")
    unused = [f"--exclude=./{folder}/*" for folder in ("var/cache/apt", "var/lib/apt/lists", "usr/share/locale")]
    CACHE.mkdir(parents=True, exist_ok=True)
    partial = archive.with_suffix(f".{workspace.name}")
    try:
        workspace.run("tar", "--create", "--file", str(partial), *unused, ".", cwd=root)
        partial.rename(archive)
    finally:
        partial.unlink(missing_ok=True)
    return archive


def create(workspace: Workspace, archive: Path, program: Path) -> tuple[str, str]:
    """Returns the names of two new images: one that has `program` where the build would leave it, and Debian."""
    rust, debian = f"{workspace.name}-rust", f"{workspace.name}-debian"
    # The label marks the unnamed images that builds leave.
    workspace.run("docker", "import", "--change", f"LABEL {workspace.name}=1", str(archive), debian)
    context = workspace.folder / "rust"
    context.mkdir()
    shutil.copy(program, context / "flowstone")
    (context / "Dockerfile").write_text(f"FROM {debian}\nCOPY flowstone /src/target/dist/\n")
    workspace.run("docker", "build", "--tag", rust, str(context))
    return rust, debian

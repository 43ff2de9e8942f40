"""Finds the programs under test. Cargo builds those that no environment variable names."""

import os
import shutil
import subprocess
from pathlib import Path

from harness import expect, packages
from harness.paths import FLOWSTONE, REPOSITORY

TARGET = REPOSITORY / "target"


def build_flowstone() -> None:
    if not os.environ.get("FLOWSTONE"):
        _build(REPOSITORY, "-p", "flowstone")
    _executable(FLOWSTONE)


def example(name: str) -> Path:
    """Returns the program of `streams/examples/NAME.rs`."""
    if folder := os.environ.get("STREAMS_EXAMPLES"):
        return _executable(Path(folder) / name)
    _build(REPOSITORY, "-p", "flowstone-streams", "--example", name)
    return TARGET / "release/examples" / name


def hashtags_cassandra() -> Path:
    if program := os.environ.get("HASHTAGS_CASSANDRA"):
        return _executable(Path(program))
    package = REPOSITORY / "streams/examples/cassandra"
    # The libraries that the package shares with the workspace get the workspace's versions.
    shutil.copy(REPOSITORY / "Cargo.lock", package)
    _build(package)
    return TARGET / "release/hashtags-cassandra"


def _build(folder: Path, *arguments: str) -> None:
    command = [packages.tool("cargo"), "build", "--release", "--target-dir", str(TARGET), *arguments]
    expect(subprocess.run(command, cwd=folder, check=False).returncode == 0, f"`{' '.join(command)}` failed")


def _executable(path: Path) -> Path:
    expect(path.is_file() and os.access(path, os.X_OK), f"cannot run {path}; `--help` says how programs are found")
    return path.absolute()

"""Installs pinned packages into the cache and builds programs there.

A failed download skips the check. A failed build of our own source fails it.
"""

import contextlib
import fcntl
import hashlib
import os
import shutil
import sys
from pathlib import Path

from .context import Context
from .outcome import Failed, Skipped
from .paths import CACHE

INSTALL_TIMEOUT = 900
# Short-lived JVMs need about half the processor time with these options.
JVM_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
C_STANDARD = "-std=gnu23"

# Downloads that failed in this run, by directory. They are not tried again for each check.
_unavailable = {}


def tool(name):
    """Returns the path of an installed program, or skips the check."""
    if path := shutil.which(name):
        return path
    raise Skipped(f"`{name}` is not installed")


def cached(name, inputs, build):
    """Returns a directory that `build(context)` has filled. It is built once for the same strings and files."""
    contents = [item.read_bytes() if isinstance(item, Path) else item for item in inputs]
    directory = CACHE / f"{name}-{hashlib.sha256(repr(contents).encode()).hexdigest()[:12]}"
    with _locked(directory):
        if directory in _unavailable:
            raise Skipped(_unavailable[directory])
        if not (directory / "complete").exists():
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            try:
                with Context(directory) as context:
                    build(context)
            except Skipped as reason:
                _unavailable[directory] = str(reason).splitlines()[0]
                raise
            (directory / "complete").touch()
    return directory


def download(context, what, command, **options):
    try:
        context.run(command, timeout=INSTALL_TIMEOUT, **options)
    except Failed as failure:
        raise Skipped(f"cannot install {what}: {failure}") from None


def pip(*requirements):
    """Installs Python packages, and returns the directory for PYTHONPATH."""
    command = [sys.executable, "-m", "pip", "install", "--target", "packages", *requirements]
    inputs = [sys.version, *requirements]
    return cached("pip", inputs, lambda context: download(context, requirements[0], command)) / "packages"


def npm(*packages):
    """Installs Node.js packages, and returns the directory for NODE_PATH."""
    command = [tool("npm"), "install", "--prefix", ".", "--ignore-scripts", "--no-audit", "--no-fund", *packages]
    return cached("npm", packages, lambda context: download(context, packages[0], command)) / "node_modules"


def maven(*artifacts):
    """Installs `group:artifact:version[:classifier]` with its dependencies, and returns the class path."""

    def dependency(artifact):
        fields = zip(("groupId", "artifactId", "version", "classifier"), artifact.split(":"))
        return "<dependency>" + "".join(f"<{tag}>{value}</{tag}>" for tag, value in fields) + "</dependency>"

    def build(context):
        (context.directory / "pom.xml").write_text(
            "<project><modelVersion>4.0.0</modelVersion>"
            "<groupId>flowstone</groupId><artifactId>checks</artifactId><version>1</version>"
            f"<dependencies>{''.join(map(dependency, artifacts))}</dependencies></project>"
        )
        command = [tool("mvn"), "--batch-mode", "--quiet", "--update-snapshots", f"-Dmaven.repo.local={CACHE}/m2"]
        command += ["org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"]
        command += ["-Dmdep.outputFile=class-path", "-DincludeScope=runtime"]
        options = " ".join([os.environ.get("MAVEN_OPTS", ""), *JVM_OPTIONS])
        # Two Maven processes must not write to one local repository.
        with _locked(CACHE / "m2"):
            download(context, artifacts[0], command, env={"MAVEN_OPTS": options})

    return (cached("maven", [str(CACHE), *artifacts], build) / "class-path").read_text().strip()


def javac(class_path, *sources):
    """Compiles source files, and returns `class_path` with their classes in front."""
    command = [tool("javac"), *(f"-J{option}" for option in JVM_OPTIONS), "-proc:none", "-d", "classes"]
    command += ["-cp", class_path, *sources]
    directory = cached("javac", [class_path, *sources], lambda context: context.run(command, timeout=INSTALL_TIMEOUT))
    return f"{directory}/classes:{class_path}"


def java(class_path, *arguments):
    """Returns the command line of a JVM. `arguments` are further options, the main class and its arguments."""
    return [tool("java"), *JVM_OPTIONS, "-cp", class_path, *arguments]


def go(*arguments, cgo=False):
    """Returns a `go` command line that keeps modules and compiled packages in the cache."""
    settings = [f"GOMODCACHE={CACHE}/go-modules", f"GOCACHE={CACHE}/go-build", "GOFLAGS=-modcacherw -buildvcs=false"]
    return ["env", *settings, f"CGO_ENABLED={cgo:d}", tool("go"), *arguments]


def go_build(module, package, pins="go.mod", cgo=False):
    """Builds a command of a Go module, and returns its path. The module's file `pins` has the dependencies."""
    modfile = f"-modfile={pins}"
    if cgo:
        tool("gcc")

    def build(context):
        # One build at a time: the next one then finds the common packages compiled.
        with _locked(CACHE / "go"):
            download(context, "Go modules", go("mod", "download", modfile), name="go", cwd=module)
            output = context.directory / "program"
            command = go("build", modfile, "-ldflags=-s -w", "-o", output, f"./{package}", cgo=cgo)
            context.run(command, name="go", cwd=module, timeout=INSTALL_TIMEOUT)

    return cached("go", [package, module / pins, *sorted(module.rglob("*.go"))], build) / "program"


@contextlib.contextmanager
def _locked(directory):
    """Excludes other threads and other runs of the suite."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(f"{directory}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield

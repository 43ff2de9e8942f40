"""Runs the recipes of `docs/build/integration-tests.md` as they are printed, each with its test framework."""

import os
import re
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

from harness import check, clients, expect_equal, expect_in, packages
from harness.context import Context
from harness.paths import FLOWSTONE, REPOSITORY

PYTEST = "pytest==9.2.0"
JUNIT = "org.junit.platform:junit-platform-console-standalone:6.1.3"
SECTIONS = (REPOSITORY / "docs/build/integration-tests.md").read_text().split("\n## ")[1:]
# The code blocks under each heading.
BLOCKS = {part.split("\n")[0]: re.findall(r"^```\w*\n(.*?)^```", part, re.DOTALL | re.MULTILINE) for part in SECTIONS}
# Turns the recipe in a file into the command line that runs it.
Prepare = Callable[[Path], list[str]]
_covered: list[str] = []


def recipe(name: str, heading: str, file: str, passed: str) -> Callable[[Prepare], Prepare]:
    """Registers a recipe. Its framework prints `passed` after one successful test."""
    _covered.append(heading)

    def register(prepare: Prepare) -> Prepare:
        @check(f"recipes/{name}")
        def run(context: Context) -> None:
            project, programs, temporary = folders = [context.path(it) for it in ("project", "bin", "tmp")]
            for folder in folders:
                folder.mkdir()
            [code] = BLOCKS[heading]
            (project / file).write_text(code)
            command = prepare(project / file)
            env = {"PATH": f"{programs}:{os.environ['PATH']}", "TMPDIR": str(temporary)}

            (programs / "flowstone").symlink_to(FLOWSTONE)
            expect_in(passed, context.run(command, timeout=packages.INSTALL_TIMEOUT, name=name, env=env, cwd=project))
            expect_equal(list(temporary.glob("flowstone-dev-*")), [], "data that the broker has left")

            # A broker that cannot start fails the test, and does not make it hang.
            broken = context.start(command, name=name, env={**env, "FLOWSTONE_DEV_LISTEN": "no address"}, cwd=project)
            expect_equal(broken.wait(), 1, "exit code without a broker")
            expect_in("flowstone did not start", broken.output())

        return prepare

    return register


@check("recipes/all-are-run")
def all_are_run(_context: Context) -> None:
    expect_equal([heading for heading, blocks in BLOCKS.items() for _ in blocks], _covered, "recipes on the page")


@recipe("pytest", "pytest", "test_orders.py", "1 passed")
def pytest(path: Path) -> list[str]:
    libraries = f"PYTHONPATH={packages.pip(PYTEST)}:{packages.pip(*clients.CONFLUENT_KAFKA)}"
    return ["env", libraries, "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1", sys.executable, "-B", "-m", "pytest", path.name]


@recipe("go", "Go", "orders_test.go", "--- PASS")
def go(path: Path) -> list[str]:
    # Downloads and compiles the client, or skips the check.
    packages.go_build(clients.PROGRAMS / "go", "franz-go")
    for pins in ("go.mod", "go.sum"):
        shutil.copy(clients.PROGRAMS / "go" / pins, path.parent)
    return packages.go("test", "-v", "-vet=off", "-timeout=60s")


@recipe("junit", "JUnit", "OrdersTest.java", " 1 tests successful")
def junit(path: Path) -> list[str]:
    class_path = packages.javac(f"{packages.maven(JUNIT)}:{clients.java_class_path(clients.KAFKA)}", path)
    return packages.java(class_path, "org.junit.platform.console.ConsoleLauncher", "execute", "-c", path.stem)


@recipe("node", "Node.js", "orders.test.mjs", "# pass 1")
def node(path: Path) -> list[str]:
    (path.parent / "node_modules").symlink_to(packages.npm(clients.KAFKAJS))
    return [packages.tool("node"), "--test", "--test-reporter=tap"]

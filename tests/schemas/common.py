"""What the checks of schemas with other languages' libraries share. Import it before `harness`.

Packages are installed once, into target/schemas. A check whose packages cannot be installed prints SKIPPED and passes.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NoReturn

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parent.parent
TIMEOUT = 900

sys.dont_write_bytecode = True
# Processes and packages are handled as in the checks with Kafka's clients.
sys.path.append(str(HERE.parent / "kafka-clients"))
os.environ.setdefault("KAFKA_CLIENTS_CACHE", str(REPOSITORY / "target/schemas"))

from harness import Context, Failed, Skipped, expect, packages

__all__ = ["HERE", "REPOSITORY", "Context", "Failed", "Skipped", "expect", "main", "packages", "run_cases", "use_pip"]


def main(what: str, check: Callable[[Context], None]) -> NoReturn:
    """Runs `check` in a temporary folder, and exits. `check` may raise `Skipped` or `Failed`."""
    try:
        with tempfile.TemporaryDirectory(prefix="schemas-") as folder, Context(Path(folder)) as context:
            check(context)
    except Skipped as reason:
        print(f"SKIPPED: {reason}, so {what} does not run")
    except Failed as failure:
        sys.exit(f"FAILED: {failure}")
    sys.exit(0)


def use_pip(*requirements: str) -> Path:
    """Installs pinned Python packages, lets this process import them, and returns their folder for PYTHONPATH."""
    folder = Path(packages.pip(*requirements))
    sys.path.insert(0, str(folder))
    return folder


def run_cases(context: Context, module: str, cases: Sequence[Any]) -> list[Any]:
    """Runs the ignored unit test `MODULE::twin::run_cases` of `flowstone-schemas`, and returns a result for each case.

    The test reads a case from each line of the file TWIN_CASES, and writes a line to TWIN_RESULTS. All lines are JSON.
    """
    source, results = context.path("cases"), context.path("results")
    source.write_text("".join(json.dumps(case) + "\n" for case in cases))
    test = f"{module}::twin::run_cases"
    command = [test_program(), "--exact", test, "--ignored"]
    context.run(command, env={"TWIN_CASES": source, "TWIN_RESULTS": results}, timeout=TIMEOUT)
    expect(results.exists(), f"{command[0]} has no test `{test}`")
    outputs = [json.loads(line) for line in results.read_bytes().splitlines()]
    expect(len(outputs) == len(cases), f"{len(outputs)} results for {len(cases)} cases")
    return outputs


def test_program() -> Path:
    """Returns the unit tests of `flowstone-schemas`: the program that SCHEMAS_TESTS names, or one that cargo builds."""
    if program := os.environ.get("SCHEMAS_TESTS"):
        return Path(program).absolute()
    command = [packages.tool("cargo"), "test", "--workspace", "--lib", "--no-run"]
    command += ["--message-format", "json-render-diagnostics"]
    built = subprocess.run(command, cwd=REPOSITORY, stdout=subprocess.PIPE, text=True, check=False)
    expect(built.returncode == 0, f"`{' '.join(command)}` failed")
    programs = [it for it in map(json.loads, built.stdout.splitlines()) if it.get("executable")]
    return next(Path(it["executable"]) for it in programs if it["target"]["name"] == "flowstone_schemas")

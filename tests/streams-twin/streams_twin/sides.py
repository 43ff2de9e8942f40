"""Runs cases through Kafka Streams and through `flowstone-streams`, each side in one process."""

import dataclasses
import hashlib
import json
import os
import subprocess
from pathlib import Path

from harness import Context, expect, packages
from harness.clients import KAFKA, LOGGING
from harness.paths import CACHE, REPOSITORY

from .inputs import Record
from .views import Output, Result

TIMEOUT = 3600


def encode(program: str, records: list[Record], partitions: int, on_disk: bool) -> str:
    listed = [dataclasses.asdict(record) for record in records]
    return json.dumps({"program": program, "partitions": partitions, "on_disk": on_disk, "records": listed})


def decode(line: str) -> Output:
    output = Output()
    for index, effect in enumerate(json.loads(line)):
        if "error" in effect:
            output.error = (index, effect["error"])
        output.results += [Result(index, *result) for result in effect.get("results", [])]
        output.dropped += [index] * effect.get("dropped", 0)
    return output


def kafka_class_path() -> str:
    packages.tool("java")
    modules = [f"org.apache.kafka:{name}:{KAFKA}" for name in ("kafka-streams-test-utils", "kafka-streams")]
    return packages.javac(packages.maven(*modules, *LOGGING), Path(__file__).resolve().parent.parent / "Twin.java")


def kafka(context: Context, class_path: str, cases: list[str]) -> list[Output]:
    """Runs the cases whose output is not in the cache. The class path changes with `Twin.java` and the version."""
    folder = CACHE / f"streams-twin-{digest(class_path)}"
    folder.mkdir(exist_ok=True)
    if missing := [case for case in cases if not (folder / digest(case)).exists()]:
        source, results = context.path("cases"), context.path("results")
        source.write_text("\n".join(missing))
        options = [f"-Djava.io.tmpdir={context.directory}", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
        context.run(packages.java(class_path, *options, "Twin", source, results), timeout=TIMEOUT)
        for case, line in zip(missing, results.read_text().splitlines()):
            unfinished = folder / f"{os.getpid()}.new"
            unfinished.write_text(line)
            unfinished.replace(folder / digest(case))
    return [decode((folder / digest(case)).read_text()) for case in cases]


def flowstone(context: Context, cases: list[str]) -> list[Output]:
    source, results = context.path("cases"), context.path("results")
    source.write_text("\n".join(cases))
    command = [test_program(), "--exact", "twin::run_cases", "--ignored"]
    context.run(command, env={"TWIN_CASES": source, "TWIN_RESULTS": results}, timeout=TIMEOUT)
    expect(results.exists(), f"{command[0]} has no test `twin::run_cases`")
    outputs = [decode(line) for line in results.read_text().splitlines()]
    expect(len(outputs) == len(cases), f"{len(outputs)} outputs for {len(cases)} cases")
    return outputs


def test_program() -> Path:
    if program := os.environ.get("STREAMS_TESTS"):
        return Path(program).absolute()
    command = [packages.tool("cargo"), "test", "--workspace", "--test", "streams", "--no-run"]
    command += ["--message-format", "json-render-diagnostics"]
    built = subprocess.run(command, cwd=REPOSITORY, stdout=subprocess.PIPE, text=True, check=False)
    expect(built.returncode == 0, f"`{' '.join(command)}` failed")
    messages = [json.loads(line) for line in built.stdout.splitlines()]
    return next(Path(it["executable"]) for it in messages if it.get("executable") and it["target"]["name"] == "streams")


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:24]

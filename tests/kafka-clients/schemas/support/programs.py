"""Installs and starts the programs with serializers.

A program reads a request in JSON from each line, and answers with a line. It makes a new client of the registry for
each request, so that no cache hides a call. A request has these fields:

- `do`: `write` answers with the `record` for `value`, and with the `value` that the same client reads from it. `read`
  answers with the `value` of `record`. A failure answers with `error`.
- `url`, and for a login `login` and `ca`; `topic`; `format`, `schema`, `references`, and for Protobuf `message`.
- What differs from the defaults: `known` (`auto.register.schemas=false`), `latest` (also `use.latest.version`),
  `header` (the schema is named in a header), `strategy` (of subject names).

Only Python has a Kafka client, which carries the records of all. That saves building the others.
"""

import json
import sys
from pathlib import Path
from typing import Any

from harness import Context, expect, packages, registry
from harness.clients import CONFLUENT_KAFKA
from harness.paths import SUITE

Json = dict[str, Any]

FILES = SUITE / "schemas/files"
PROGRAMS = SUITE / "schemas/programs"
PYTHON = [
    CONFLUENT_KAFKA[0].replace("==", "[avro,json,protobuf]=="),
    "fastavro==1.16.0",
    "jsonschema==4.26.0",
    "protobuf==7.37.1",
    "googleapis-common-protos==1.76.1",
    "grpcio-tools==1.86.1",
]
JAVASCRIPT = "@confluentinc/schemaregistry@1.10.1"
ALL = ("python", "go", "javascript", "franz-go")


def _generated() -> Path:
    """Returns a directory with the output of `protoc`: Python's modules, and `descriptors` for the others."""
    libraries, sources = packages.pip(*PYTHON), sorted(FILES.rglob("*.proto"))
    command = [sys.executable, "-B", "-m", "grpc_tools.protoc", f"-I{FILES}", f"-I{libraries}", *sources]
    command += ["--python_out=.", "--descriptor_set_out=descriptors", "--include_imports"]
    return packages.cached("protoc", [*PYTHON, *sources], lambda c: c.run(command, env={"PYTHONPATH": libraries}))


def _command(name: str) -> list[object]:
    generated = _generated()
    if name == "python":
        path = f"PYTHONPATH={packages.pip(*PYTHON)}:{generated}"
        return ["env", path, sys.executable, "-B", PROGRAMS / "with_python.py"]
    if name == "javascript":
        node = ["env", f"NODE_PATH={packages.npm(JAVASCRIPT)}", packages.tool("node")]
        return [*node, PROGRAMS / "with-javascript.js", generated / "descriptors"]
    # Confluent's serializers import the package of its Kafka client, which links librdkafka.
    return [packages.go_build(PROGRAMS / "go", ".", cgo=True), generated / "descriptors", name]


registry.installations["schemas/python"] = _generated


class Program:
    def __init__(self, context: Context, name: str) -> None:
        self.name = name
        self.process = context.start(_command(name), name=name)
        self._asked = 0

    def ask(self, do: str, request: Json) -> None:
        """Sends a request, and does not wait."""
        self.process.send(json.dumps(request | {"do": do}) + "\n")
        self._asked += 1

    def answers(self) -> list[Json]:
        """Waits until all requests are answered, and returns all answers."""
        self.process.wait_until("its answer", lambda: len(self.process.lines()) == self._asked)
        return [json.loads(line) for line in self.process.lines()]

    def attempt(self, do: str, request: Json) -> Json:
        self.ask(do, request)
        return self.answers()[-1]

    def call(self, do: str, request: Json) -> Json:
        answer = self.attempt(do, request)
        expect("error" not in answer, f"{self.name} cannot {do} in {request['topic']}: {answer.get('error')}")
        return answer

"""Runs one workload on one stream processor and its broker, and returns its rate and its memory."""

import json
import os
import re
import time
from dataclasses import dataclass
from pathlib import Path

from harness import Context, packages, wait_for
from harness.clients import KAFKA
from harness.process import Process
from systems.support import jvm

from .cores import ticks
from .servers import start_kafka
from .turns import finish_writing, say

Figures = dict[str, float]

SOURCES = Path(__file__).resolve().parent.parent / "streams"
PARTITIONS, THREADS, COMMIT_MS = 4, 2, 100
# `App::memory` in the workloads about the size of the state.
MEMORY_MIB = 64
# The results of these workloads come only at the end, so a part of them says nothing. They get more time instead.
WHOLE_ONLY = ("restore-fill", "restore", "large-state", "small-state")
WHOLE_LIMIT_FACTOR = 4
# `flowstone-streams` gets more time, so that it is measured with the whole state.
FLOWSTONE_LIMIT_FACTOR = 8
# The input of the JVM's warm-up, as a share of the measured input.
WARM_UP_SCALE = 0.2

JVM_OPTIONS = ["-Xmx512m", "-XX:+UseParallelGC"]
KAFKA_STREAMS_SETTINGS = {
    "processing.guarantee": "exactly_once_v2",
    "commit.interval.ms": COMMIT_MS,
    "num.stream.threads": THREADS,
    "statestore.cache.max.bytes": 64 << 20,
    "producer.batch.size": 256 << 10,
    "producer.transaction.timeout.ms": 60_000,
    "retry.backoff.ms": 10,
    "consumer.fetch.max.wait.ms": 50,
    "restore.consumer.max.poll.records": 20_000,
}


@dataclass
class Plan:
    """`limit` and `warm_up` are in seconds. `settings` are further ones for Kafka Streams."""

    program: Path
    scale: float
    limit: float
    warm_up: float
    settings: dict[str, str]


def flowstone(plan: Plan, workload: str, context: Context) -> Figures:
    """Measures `flowstone-streams` on Flowstone."""
    cluster = context.cluster(1)
    app, limit = _App(context, cluster.bootstrap, "timed", plan.scale), FLOWSTONE_LIMIT_FACTOR * plan.limit

    def start() -> Process:
        options = ["--server", cluster.servers, "--app", app.name, "--state-dir", context.path("state")]
        options += ["--workers", THREADS, "--commit-ms", COMMIT_MS]
        if is_about_memory := workload.endswith("-state"):
            options += ["--memory-mib", MEMORY_MIB]
        worker = context.start([plan.program, "lookup" if is_about_memory else workload, *options], name="worker")
        say(f"the worker is process {worker.pid}, the broker {cluster.brokers[0].process.pid}")
        return worker

    if workload == "restore":
        app.load("restore-fill")
        filler = start()
        app.measure("restore-fill", filler, limit)
        filler.finish()
        # Otherwise the next worker would wait for this one's session to end.
        wait_for("an empty group", lambda: not cluster.json("group", "describe", app.name)["members"])
    app.load(workload)
    return app.measure(workload, start(), limit)


def java_on_kafka(plan: Plan, workload: str, context: Context) -> Figures:
    """Measures Kafka Streams on Apache Kafka."""
    # With the delay both threads join the first rebalance, and no task moves while the clock runs.
    address = start_kafka(context, settings={"group.initial.rebalance.delay.ms": 1000})
    return _java(plan, workload, context, address)


def java_on_flowstone(plan: Plan, workload: str, context: Context) -> Figures:
    """Measures Kafka Streams on Flowstone's Kafka listener."""
    return _java(plan, workload, context, context.cluster(1, {"group.initial_delay": "1s"}).bootstrap)


def _java(plan: Plan, workload: str, context: Context, bootstrap: str) -> Figures:
    library = packages.maven(f"org.apache.kafka:kafka-streams:{KAFKA}", *jvm.LOGGING)
    class_path = packages.javac(library, SOURCES / "Workloads.java")
    settings = KAFKA_STREAMS_SETTINGS | plan.settings | {"bootstrap.servers": bootstrap}
    file = jvm.properties(context, "streams", settings | {"state.dir": context.path("state")})
    timed = _App(context, bootstrap, "timed", plan.scale)
    warm = _App(context, bootstrap, "warm", plan.scale * WARM_UP_SCALE)
    for app in (timed, warm) if plan.warm_up else (timed,):
        if workload == "restore":
            app.load("restore-changelog")
        app.load(workload)
    options = [*JVM_OPTIONS, f"-Djava.io.tmpdir={context.directory}", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
    command = [packages.tool("java"), *options, "-cp", class_path, "Workloads", workload, file]
    worker = context.start(command, name="worker")
    if plan.warm_up:
        worker.send(f"{warm.name}\n")
        warm.judge(workload, worker, plan.warm_up)
        finish_writing()
    worker.send(f"{timed.name}\n")
    return timed.measure(workload, worker, plan.limit)


class _App:
    """The topics of one application, which the program in `tests/peers/streams` fills and checks."""

    def __init__(self, context: Context, bootstrap: str, name: str, scale: float) -> None:
        self._context, self.name = context, name
        # A full hour, so that the segments of Kafka Streams' window stores have the same bounds in each run.
        origin = (int(time.time()) // 3600 - 2) * 3_600_000
        self._command = [packages.go_build(SOURCES, "."), "-server", bootstrap, "-app", name, "-scale", scale]
        self._command += ["-partitions", PARTITIONS, "-origin", origin]

    def load(self, workload: str) -> None:
        self._context.run([*self._command, "load", workload], name="load", timeout=600)
        finish_writing()

    def measure(self, workload: str, worker: Process, limit: float) -> Figures:
        """`done` is the share of the input that the results account for. It is 1 only if no result is missing."""
        if workload in WHOLE_ONLY:
            limit *= WHOLE_LIMIT_FACTOR
        verdict = self.judge(workload, worker, limit)
        if not (verdict["done"] and verdict["committed"]):
            raise worker.failure(f"lacks {verdict['missing']} results after {limit:g} s")
        seconds = (verdict["committed"] - verdict["began"]) / 1000
        done = verdict["done"] / verdict["total"]
        if verdict["missing"]:
            # A worker that was merely slow has committed results until shortly before it was stopped.
            if seconds < limit / 2:
                raise worker.failure(f"lacks {verdict['missing']} results, and committed none after {seconds:g} s")
            done = min(done, 0.99)
        figures = {"k/s": verdict["done"] / seconds / 1000, "done": done, "MiB": _peak_mib(worker), "seconds": seconds}
        return figures | {"worker's processor seconds": verdict["ticks"] / os.sysconf("SC_CLK_TCK")}

    def judge(self, workload: str, worker: Process, limit: float) -> dict[str, int]:
        """Waits for all results, or until `limit` seconds after the worker began. Raises `Failed` for a wrong one."""
        pattern = re.compile(rf"^{self.name} began (\d+)\n", re.MULTILINE)
        began = int(worker.wait_until("its first record", lambda: pattern.search(worker.output()))[1])
        ticks_before, deadline = sum(ticks([worker.pid])), began + int(limit * 1000)
        judge = self._context.start([*self._command, "-deadline", deadline, "judge", workload], name="judge")
        worker.wait_until("the verdict", lambda: not judge.is_running(), limit + 120)
        worker.expect_running()
        return json.loads(judge.finish()) | {"began": began, "ticks": sum(ticks([worker.pid])) - ticks_before}


def _peak_mib(process: Process) -> float:
    [kib] = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
    return int(kib) / 1024

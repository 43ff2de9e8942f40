"""However share consumers end, Flowstone runs all healthy jobs, and so every job that Apache Kafka runs."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any, NamedTuple

from harness import Context, check, expect, expect_equal, tools
from harness.clients import CONFLUENT_KAFKA, PROGRAMS, SHARE_CONSUMERS, check_each_client, python
from harness.cluster import Cluster
from harness.driver import Driver
from harness.process import Process
from systems.support import apache_kafka

HEALTHY = [str(number) for number in range(40)]
POISON = "poison"
# Status of a worker that has crashed on purpose.
CRASHED = 3
LIVES_MAX = 60
# Kafka is taken to have given up the remaining jobs when it has delivered none for longer than its lock time.
KAFKA_SILENCE_SECONDS = 40
KAFKA_SETTINGS = {
    "share.coordinator.state.topic.min.isr": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    "group.share.min.heartbeat.interval.ms": 500,
    "group.share.heartbeat.interval.ms": 500,
}


class Ending(NamedTuple):
    name: str
    by: str
    # Number of jobs after which each worker ends. With -1, it ends at the one poisonous job.
    after: int

    def poison(self) -> list[str]:
        return [POISON] if self.after < 0 else []

    def jobs(self) -> list[str]:
        return HEALTHY[:5] + self.poison() + HEALTHY[5:]


ENDINGS = [
    Ending("crash", "crash", -1),
    Ending("finally", "close", -1),
    Ending("deploy", "close", 4),
    # SIGTERM to all processes of a worker also makes its running job fail.
    Ending("sigterm", "release", 4),
]


@check_each_client("queues/endings", among=SHARE_CONSUMERS)
def endings(context: Context, driver: Driver) -> None:
    cluster = context.cluster(1)
    for ending in ENDINGS:
        on_flowstone(cluster, driver, ending)


@check("systems/worker-endings", default=False)
def beside_kafka(context: Context) -> str:
    """Reports how many of the healthy jobs Kafka runs with the same workers."""
    bootstrap = apache_kafka.start(context, settings=KAFKA_SETTINGS, class_path=tools.class_path())
    cases = [(Driver(context, client, {}), ending) for client in SHARE_CONSUMERS for ending in ENDINGS]
    with ThreadPoolExecutor(len(ENDINGS)) as pool:
        counts = list(pool.map(lambda case: len(on_kafka(context, bootstrap, *case)), cases))
    report = ", ".join(f"{name_of(*case)} {count}" for case, count in zip(cases, counts))
    context.path("kafka.txt").write_text(report)
    expect(all(counts), f"a worker has got nothing from Kafka: {report}")
    cluster = context.cluster(1)
    for case in cases:
        on_flowstone(cluster, *case)
    return f"Flowstone runs all {len(HEALTHY)} jobs, and Kafka: {report}"


def on_flowstone(cluster: Cluster, driver: Driver, ending: Ending) -> None:
    name = name_of(driver, ending)
    cluster.create_topic(name)
    cluster.cli("queue", "create", name, "--topic", name, "--backoff", "0s", "--dead-letters", f"{name}.dead")
    cluster.cli("produce", name, input="\n".join(ending.jobs()))

    def is_over(_ran: set[str], silence: float) -> bool:
        return silence > 1 and cluster.json("queue", "describe", name)["figures"]["lag"] == 0

    ran = work(cluster, driver, ending, is_over)
    expect_equal([job for job in HEALTHY if job not in ran], [], f"{name}: healthy jobs that never ran")
    expect_equal([it["value"] for it in cluster.records(f"{name}.dead")], ending.poison(), f"{name}: dead letters")


def on_kafka(context: Context, bootstrap: str, driver: Driver, ending: Ending) -> set[str]:
    prepare = python(CONFLUENT_KAFKA, PROGRAMS / "python/prepare_share_group.py")
    context.run([*prepare, bootstrap, name_of(driver, ending), *ending.jobs()])

    def is_over(ran: set[str], silence: float) -> bool:
        return len(ran) == len(HEALTHY) or silence > KAFKA_SILENCE_SECONDS

    return work(SimpleNamespace(bootstrap=bootstrap), driver, ending, is_over)


def work(cluster: Any, driver: Driver, ending: Ending, is_over: Callable[[set[str], float], bool]) -> set[str]:
    """Starts a worker, and another after each crash. Returns the jobs that have run.

    `is_over` gets these jobs, and the seconds since the worker's last report.
    """
    name, ran = name_of(driver, ending), set[str]()
    for _ in range(LIVES_MAX):
        worker = driver.start("end", cluster, name, group=name, by=ending.by, jobs=ending.after)
        if watch(worker, ran, is_over):
            worker.kill()
            return ran | jobs_of(worker)
        if worker.wait() != CRASHED:
            raise worker.failure("has failed")
    raise worker.failure(f"has crashed {LIVES_MAX} times")


def watch(worker: Process, ran: set[str], is_over: Callable[[set[str], float], bool]) -> bool:
    """Adds the worker's jobs to `ran`. Returns true when the work is over, and false if the worker ends before that."""
    seen, reported = 0, time.monotonic()

    def look() -> str:
        nonlocal seen, reported
        is_running, lines = worker.is_running(), worker.lines()
        if len(lines) > seen:
            seen, reported = len(lines), time.monotonic()
        ran.update(jobs_of(worker))
        return "over" if is_over(ran, time.monotonic() - reported) else "" if is_running else "ended"

    return bool(worker.wait_until("the end of the work", look) == "over")


def jobs_of(worker: Process) -> set[str]:
    return {line.split()[1] for line in worker.lines() if line.startswith("ran ")}


def name_of(driver: Driver, ending: Ending) -> str:
    return f"{driver.client.name}-{ending.name}"

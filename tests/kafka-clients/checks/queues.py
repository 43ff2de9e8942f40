"""Share consumers work on queues: with their defaults, with every outcome, in order by key, and while leaders fail."""

import collections
import signal
from typing import Any, NamedTuple

from harness import Context, expect, expect_equal, numbered, wait_for
from harness.clients import SHARE_CONSUMERS, check_each_client
from harness.cluster import Broker, Cluster
from harness.driver import Driver, leave
from harness.feeder import Feeder
from harness.process import Process

QUEUE, TOPIC, DEAD_LETTERS = "mail", "jobs", "jobs.dead"
# Milliseconds that a worker spends on the records of one poll.
PAUSE = 20
# The partition and the offset of a record.
Place = tuple[int, int]


class Job(NamedTuple):
    place: Place
    deliveries: int
    time_ms: int


def queue_check(name: str, needs: str | None = None) -> Any:
    return check_each_client(f"queues/{name}", needs, among=SHARE_CONSUMERS, group=QUEUE, pause=PAUSE)


@queue_check("defaults")
def defaults(context: Context, driver: Driver) -> None:
    """The first member creates the queue, which begins at the end of the log. Three members share one partition."""
    cluster = context.cluster(1)
    cluster.create_topic(TOPIC)
    numbered.write(cluster, TOPIC, range(10))
    members = [driver.start("accept", cluster, TOPIC) for _ in range(3)]
    members[0].wait_until("the queue", lambda: any(it["queue"]["topics"] for it in cluster.json("queue", "list")))
    producer = context.start(cluster.command("produce", TOPIC, "-k", " "))
    with Feeder(producer, burst=5, first=10):
        for member in members:
            member.wait_until("its share", lambda member=member: len(member.lines()) >= 20)
    producer.finish()
    # The broker must cut batches with more records than a client asks for.
    numbered.write(cluster, TOPIC, range(10_000, 12_000), "--compression", "zstd")
    wait_until_finished(cluster, members)
    leave(*members)
    numbered.expect_same(numbered.received(*members), numbered.stored(cluster, TOPIC)[10:], "records of the members")


@queue_check("outcomes")
def outcomes(context: Context, driver: Driver) -> None:
    """Records from transactions are accepted, released and rejected. The last two kinds become dead letters."""
    cluster = context.cluster(1)
    create(cluster, 2, "--attempts", 3, "--backoff", "10ms", "--dead-letters", DEAD_LETTERS)
    deliveries = {"accept": 1, "reject": 1, "retry": 2, "release": 3}
    for first in (0, 20):
        lines = "".join(f"{first + number} {value}\n" for number, value in enumerate([*deliveries] * 5))
        cluster.cli("produce", TOPIC, "-k", " ", "--transactional-id", "import", input=lines)
    workers = [driver.start("work", cluster, TOPIC) for _ in range(2)]
    wait_until_finished(cluster, workers)
    leave(*workers)

    log = stored(cluster)
    expect_equal(len(log), 40, "records in the log")
    expected = [(place, count + 1) for place, it in log.items() for count in range(deliveries[it["value"]])]
    numbered.expect_same([(job.place, job.deliveries) for job in jobs(workers)], expected, "deliveries")
    good = [place for place, it in log.items() if it["value"] in ("accept", "retry")]
    numbered.expect_same(confirmed(workers), good, "confirmed accepts")
    letters = [(it["key"], it["value"]) for it in cluster.records(DEAD_LETTERS)]
    numbered.expect_same(
        letters, [(it["key"], it["value"]) for at, it in log.items() if at not in good], "dead letters"
    )


@queue_check("ordered")
def ordered(context: Context, driver: Driver) -> None:
    """A record is delivered only after the previous one with its key is accepted, even if that one needs a retry."""
    cluster = context.cluster(1)
    create(cluster, 1, "--order", "key", "--backoff", "10ms")
    workers = [driver.start("work", cluster, TOPIC) for _ in range(3)]
    wait_for_workers(cluster, workers)
    lines = "".join(f"{number % 7} {'accept' if number % 5 else 'retry'}\n" for number in range(140))
    cluster.cli("produce", TOPIC, "-k", " ", input=lines)
    wait_until_finished(cluster, workers)
    leave(*workers)

    log = stored(cluster)
    numbered.expect_same(confirmed(workers), list(log), "confirmed accepts")
    previous: dict[str, Job] = {}
    for job in sorted(jobs(workers)):
        key = log[job.place]["key"]
        earlier = previous.get(key)
        expect(not earlier or job.time_ms >= earlier.time_ms + PAUSE, f"{job} began before {earlier} had ended")
        previous[key] = job


@queue_check("renewal", needs="renew")
def renewal(context: Context, driver: Driver) -> None:
    """A worker holds a record for twice the lock time."""
    cluster = context.cluster(1)
    create(cluster, 1, "--lock", "4s")
    workers = [driver.start("work", cluster, TOPIC, pause=200, hold=8000) for _ in range(2)]
    wait_for_workers(cluster, workers)
    cluster.cli("produce", TOPIC, input="renew\n")
    wait_until_finished(cluster, workers)
    leave(*workers)
    expect_equal({job.deliveries for job in jobs(workers)}, {1}, "counts of deliveries")
    expect_equal(confirmed(workers), [(0, 0)], "confirmed accepts")


@queue_check("leader-faults")
def leader_faults(context: Context, driver: Driver) -> str:
    """Each broker leads a partition, and one also coordinates the members. One is stopped, one killed, one frozen."""
    cluster = context.cluster(3, {"cluster.preferred_leaders": "false"})
    create(cluster, 3, "--attempts", 1000, "--backoff", "0s")
    workers = [driver.start("work", cluster, TOPIC) for _ in range(2)]
    producer = context.start(cluster.command("produce", TOPIC, "-k", " "))
    with Feeder(producer, burst=6) as feeder:
        wait_for_progress(workers)
        for broker, fault in zip(cluster.brokers, ("stopped", "killed", "frozen")):
            cluster.cli("partition", "transfer-leader", TOPIC, 0, "--to", broker.id)
            wait_for_progress(workers)
            if fault == "frozen":
                freeze(context, cluster, broker)
            else:
                if fault == "stopped":
                    expect_equal(broker.process.stop(), 0, "status of the broker after SIGTERM")
                    broker.process = None
                else:
                    broker.kill()
                wait_for_progress(workers)
                broker.restart()
            cluster.wait_until_healthy()
            wait_for_progress(workers)
    producer.finish()
    wait_until_finished(cluster, workers)
    leave(*workers)

    log, delivered = stored(cluster), [job.place for job in jobs(workers)]
    expect(len(log) > feeder.count, f"the log has only {len(log)} of {feeder.count + 1} records")
    numbered.expect_same(set(delivered), list(log), "delivered records")
    # A record that came again after its confirmation would be accepted and confirmed again.
    twice = [place for place, count in collections.Counter(confirmed(workers)).items() if count > 1]
    expect_equal(twice, [], "records that were confirmed twice")
    return f"{len(log)} records, {len(confirmed(workers))} confirmed, {len(delivered) - len(log)} delivered again"


def freeze(context: Context, cluster: Cluster, leader: Broker) -> None:
    """The leader of partition 0 wakes up after its successor has taken a write."""
    leader.process.signal(signal.SIGSTOP)
    others = ",".join(broker.client for broker in cluster.brokers if broker is not leader)
    context.run([cluster.program, "produce", TOPIC, "-p", 0, "--server", others, "--timeout", "60s"], input="accept\n")
    leader.process.signal(signal.SIGCONT)


def create(cluster: Cluster, partitions: int, *options: object) -> None:
    cluster.create_topic(TOPIC, partitions)
    cluster.cli("queue", "create", QUEUE, "--topic", TOPIC, *options)


def stored(cluster: Cluster) -> dict[Place, dict[str, Any]]:
    return {(record["partition"], record["offset"]): record for record in cluster.records(TOPIC)}


def jobs(workers: list[Process]) -> list[Job]:
    return [Job((partition, offset), count, time) for partition, offset, count, time in _reports(workers, "job")]


def confirmed(workers: list[Process]) -> list[Place]:
    return [(partition, offset) for partition, offset in _reports(workers, "confirmed")]


def wait_for_workers(cluster: Cluster, workers: list[Process]) -> None:
    _wait(workers, "all workers", lambda: _figures(cluster)["workers"] == len(workers))


def wait_until_finished(cluster: Cluster, workers: list[Process]) -> None:
    _wait(workers, "a lag of 0", lambda: _figures(cluster)["lag"] == 0)


def wait_for_progress(workers: list[Process]) -> None:
    """Waits until each worker has new confirmations in each of the three partitions."""
    before = [len(confirmed([worker])) for worker in workers]

    def has_progressed() -> bool:
        new = [collections.Counter(at[0] for at in confirmed([it])[count:]) for it, count in zip(workers, before)]
        return all(counts[partition] >= 10 for counts in new for partition in range(3))

    _wait(workers, "confirmations of all workers in all partitions", has_progressed)


def _wait(workers: list[Process], what: str, condition: Any) -> None:
    def holds() -> bool:
        for worker in workers:
            worker.expect_running()
        return bool(condition())

    wait_for(what, holds)


def _figures(cluster: Cluster) -> dict[str, Any]:
    return dict(cluster.json("queue", "describe", QUEUE)["figures"])


def _reports(workers: list[Process], kind: str) -> list[list[int]]:
    lines = (line.split() for worker in workers for line in worker.lines())
    return [list(map(int, words[1:])) for words in lines if words[0] == kind]

"""Forty spaces share three brokers. Three teams run into their limits, and the writes of the others go on."""

import contextlib
import functools
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from harness import Context, check, expect, expect_equal, wait_for
from harness.cluster import Cluster
from harness.outcome import TIMEOUT
from systems.support.client import Client

TEAMS = [f"team-{number:02}" for number in range(40)]
HOARDER, GREEDY, HASTY, *OTHERS = TEAMS
BROKERS = 3
# The limits of each space. The hasty team has more disk, so that only its rate stops it.
PARTITIONS, IDS, BYTES_PER_SECOND, DISK, LARGE_DISK = 10, 5, 1_000_000, "20MB", "10GB"
# Records a second that the other teams write together, and the seconds of each measurement.
RATE, SAMPLE = 370, 15
SMALL, LARGE = b"x" * 200, b"x" * 100_000
# Seconds after which a request that a full space does not answer counts as refused.
PATIENCE = 5


@check("spaces/forty-teams", default=False)
def forty_teams(context: Context) -> str:
    cluster = context.cluster(BROKERS)
    client = Client(context, cluster.bootstrap)
    for team in TEAMS:
        limits = ["--partitions", PARTITIONS, "--groups", IDS, "--transactional-ids", IDS, "--in", BYTES_PER_SECOND]
        disk = LARGE_DISK if team == HASTY else DISK
        cluster.cli("space", "create", team, "--prefix", f"{team}.", "--disk", disk, *limits)
    teams = Teams(client)
    for team in TEAMS:
        expect_equal(teams.create_topic(topic(team), BROKERS if team in (HOARDER, HASTY) else 1), None, "a creation")
    cluster.wait_until_healthy()

    others = Others(client)
    with running(others.write):
        wait_for("a second of records", lambda: len(others.times) >= RATE)
        at_rest = others.p99_of_next(SAMPLE)
        hoarder, hasty = Flood(client, HOARDER), Flood(client, HASTY)
        with running(hoarder.write), running(hasty.write):
            began = time.monotonic()
            use_up(cluster, teams)
            wait_for("a full disk", lambda: is_full(cluster, HOARDER, "disk_bytes"))
            while_filling = others.p99_since(began)
            began, hoarded, hasted = time.monotonic(), hoarder.written, hasty.written
            at_limits = others.p99_of_next(SAMPLE)
            hoarded, rate = hoarder.written - hoarded, (hasty.written - hasted) / (time.monotonic() - began)
            # A broker learns a moment later that the space is full.
            expect(hoarded <= 2 * BROKERS * BYTES_PER_SECOND, f"the full space has taken {hoarded} further bytes")
            expect(0 < rate <= 1.3 * BROKERS * BYTES_PER_SECOND, f"the hasty team has written {rate:.0f} B/s")
            name = f"{OTHERS[0]}.late"
            for refusal in (teams.create_topic(name, 1), teams.commit(name, name), teams.init_transactions(name)):
                expect_equal(refusal, None, "the refusal of a team within its limits")
    expect_equal((others.errors, len(others.times)), ([], others.sent), "errors and acknowledgements of the others")
    return (
        f"p99 of the writes of {len(OTHERS)} teams: {at_rest:.1f} ms at rest, {while_filling:.1f} ms while three teams"
        f" use up their limits, {at_limits:.1f} ms while they are at them; all {others.sent} records acknowledged\n"
        f"a space of {DISK} on disk took {hoarder.written / 1e6:.1f} MB of records, each on {BROKERS} replicas;"
        f" one of {BYTES_PER_SECOND / 1e6:.0f} MB/s for each broker took {rate / 1e6:.1f} MB/s"
    )


def topic(team: str) -> str:
    return f"{team}.events"


def use_up(cluster: Cluster, teams: Teams) -> None:
    """Lets the greedy team take all its partitions, groups and transactional ids, and expects more to be refused."""
    expect_equal(teams.create_topic(f"{GREEDY}.rest", PARTITIONS - 1), None, "the creation of the last partitions")
    expect_equal(teams.create_topic(f"{GREEDY}.more", 1), "POLICY_VIOLATION", "the creation of a further partition")
    commit = functools.partial(teams.commit, topic(GREEDY))
    for limit, take in (("groups", commit), ("transactional_ids", teams.init_transactions)):
        for number in range(IDS):
            expect_equal(take(f"{GREEDY}.{number}"), None, f"the refusal of {limit} within the limit")
        wait_for(f"used up {limit}", functools.partial(is_full, cluster, GREEDY, limit))
        further = (take(f"{GREEDY}.{number}", PATIENCE) for number in itertools.count(IDS))
        wait_for(f"a refusal of {limit}", functools.partial(next, further))


def is_full(cluster: Cluster, team: str, limit: str) -> bool:
    lines = (line for broker in cluster.brokers for line in broker.metrics().splitlines())
    parts = ("flowstone_space_full{", f'space="{team}"', f'limit="{limit}"')
    return any(all(part in line for part in parts) and float(line.split()[-1]) == 1 for line in lines)


@contextlib.contextmanager
def running(work: Callable[[threading.Event], None]) -> Iterator[None]:
    """Runs `work` in a thread. Its event is set at the end of the block."""
    stops = threading.Event()
    thread = threading.Thread(target=work, args=(stops,), daemon=True)
    thread.start()
    try:
        yield
    finally:
        stops.set()
        thread.join()


class Teams:
    """Takes what a space limits. Each method returns the name of the error, or `None`."""

    def __init__(self, client: Client) -> None:
        self._library, self._settings = client.library, client.settings
        self._admin = client.admin

    def create_topic(self, name: str, partitions: int) -> str | None:
        new = self._library.admin.NewTopic(name, partitions, BROKERS)
        return self._refusal(self._admin.create_topics([new])[name].result)

    def commit(self, name: str, group: str, seconds: float = TIMEOUT) -> str | None:
        offsets = self._library.ConsumerGroupTopicPartitions(group, [self._library.TopicPartition(name, 0, 0)])
        answer = self._admin.alter_consumer_group_offsets([offsets], request_timeout=seconds)[group]
        if refusal := self._refusal(answer.result):
            return refusal
        error = answer.result().topic_partitions[0].error
        return error.name() if error else None

    def init_transactions(self, id: str, seconds: float = TIMEOUT) -> str | None:
        producer = self._library.Producer(self._settings | {"transactional.id": id})
        return self._refusal(lambda: producer.init_transactions(seconds))

    def _refusal(self, call: Callable[[], Any]) -> str | None:
        try:
            call()
        except self._library.KafkaException as refused:
            return str(refused.args[0].name())
        return None


class Others:
    """Writes `RATE` records a second to the topics of the other teams in turn, and times each acknowledgement."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.sent = 0
        self.errors: list[Any] = []
        # For each acknowledged record: when it was due, and the seconds until its acknowledgement.
        self.times: list[tuple[float, float]] = []

    def write(self, stops: threading.Event) -> None:
        producer = self._client.library.Producer(self._client.settings | {"enable.idempotence": True})
        for team in OTHERS:
            producer.list_topics(topic(team), TIMEOUT)
        began = time.monotonic()
        while not stops.is_set():
            due = began + self.sent / RATE
            if (early := due - time.monotonic()) > 0:
                producer.poll(max(early, 0.001))
                continue
            done = functools.partial(self._acknowledged, due)
            producer.produce(topic(OTHERS[self.sent % len(OTHERS)]), SMALL, partition=0, on_delivery=done)
            self.sent += 1
        producer.flush(TIMEOUT)

    def p99_of_next(self, seconds: float) -> float:
        began = time.monotonic()
        time.sleep(seconds)
        return self.p99_since(began)

    def p99_since(self, began: float) -> float:
        """Returns the 99th percentile in milliseconds, for the records that were due from `began` until now."""
        sent, ended = self.sent, time.monotonic()
        wait_for("acknowledgements", lambda: self.errors or sum(due <= ended for due, _ in self.times) >= sent)
        expect_equal(self.errors, [], "errors of the other teams")
        times = sorted(took for due, took in self.times if began <= due <= ended)
        return times[len(times) * 99 // 100] * 1000

    def _acknowledged(self, due: float, error: Any, _record: Any) -> None:
        if error:
            self.errors.append(error)
        else:
            self.times.append((due, time.monotonic() - due))


class Flood:
    """Writes a team's records as fast as the brokers take them. `written` is the bytes that they have acknowledged."""

    # Records that are under way.
    WINDOW = 100

    def __init__(self, client: Client, team: str) -> None:
        self._producer = client.library.Producer(client.settings | {"batch.size": 2 * len(LARGE)})
        self._topic = topic(team)
        self.written = 0

    def write(self, stops: threading.Event) -> None:
        partitions = itertools.cycle(range(BROKERS))
        while not stops.is_set():
            for _ in range(self.WINDOW - len(self._producer)):
                self._producer.produce(self._topic, LARGE, partition=next(partitions), on_delivery=self._answered)
            self._producer.poll(0.05)
        self._producer.purge()
        self._producer.flush(0)

    def _answered(self, error: Any, _record: Any) -> None:
        self.written += 0 if error else len(LARGE)

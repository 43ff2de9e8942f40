"""Deleted topics come back whole, give way to living ones, and leave nothing that grows without a bound."""

import contextlib
import json
import os
import re
import shlex
import shutil
import time
from pathlib import Path
from typing import Any, NamedTuple

from checks._mixed_load import MixedLoad
from checks._orders import LARGE_BYTES, PARTITIONS, SMALL_BYTES, Orders, Place, place_of
from harness import Context, Skipped, check, expect, expect_equal, wait_for
from harness.cluster import Broker, Cluster
from harness.outcome import TIMEOUT
from harness.tools import Tools
from systems.support.client import Client

MEGABYTES = int(os.environ.get("UNDELETE_MEGABYTES", "2000"))
TOPICS = int(os.environ.get("UNDELETE_TOPICS", "25000"))
GROUP, QUEUE, RECEIPTS = "billing", "shipping", "receipts"

DISK_MEGABYTES = 400
# The living topic fills such a disk in about a minute.
MEGABYTES_PER_SECOND = 5
TOPICS_MAX = 200
# The number of topics that a cluster keeps of those that Kafka's clients have deleted.
KEPT_MAX = 10_000


@check("undelete/under-load", default=False)
def under_load(context: Context) -> str:
    cluster = context.cluster(3)
    tools, client = Tools(context, cluster=cluster), Client(context, cluster.bootstrap)
    load = MixedLoad(context, cluster)
    orders = Orders(client, "orders")
    client.create_topic(RECEIPTS)
    cluster.cli("queue", "create", QUEUE, "--topic", orders.name)
    orders.fill(MEGABYTES)
    finished = work(client, orders.name, len(orders.acknowledged) // 10)
    offsets = dict(sorted(orders.acknowledged)[::7])
    commit(client, orders.name, offsets)
    committing, aborting = (Transaction(orders, name, has_receipt=True) for name in ("committing", "aborting"))
    lasting = Transaction(orders, "lasting", has_receipt=False)
    id, victim = cluster.json("topic", "describe", orders.name)["topic_id"], cluster.leader(orders.name)

    delete_while_writing(tools, orders)
    committing.commit()
    aborting.abort()
    wait_for("the receipt", lambda: [record["value"] for record in cluster.records(RECEIPTS)] == ["committing"])
    namesake = Orders(Client(context, cluster.bootstrap), "orders")
    namesake.fill(10)
    expect(all(offset < 0 for offset in client.committed(GROUP, "orders").values()), "the new topic has old offsets")
    victim.kill()
    load.probe()

    began = time.monotonic()
    cluster.cli("topic", "undelete", orders.name, "--as", "orders-old")
    answered = time.monotonic() - began
    orders.name = "orders-old"
    orders.read_newest()
    served = time.monotonic() - began

    # librdkafka's admin client waits for the controller that it knows, which may be the dead broker.
    client = Client(context, cluster.bootstrap)
    expect_equal(cluster.json("topic", "describe", orders.name)["topic_id"], id, "the topic's id")
    expect_equal(client.setting(orders.name, "retention.ms"), "-1", "the topic's retention")
    expect_equal(client.committed(GROUP, orders.name), offsets, "the group's offsets")
    lasting.commit()
    victim.restart()
    cluster.wait_until_healthy()
    # These come after all transactions, so a missing marker would hide them from `verify`.
    orders.errors.clear()
    orders.fill(10)
    places = orders.verify()
    namesake.verify()
    left = places - finished
    expect_equal(work(client, orders.name, len(left)) ^ left, set(), "wrong or missing jobs")
    return (
        f"{MEGABYTES} MB came back: the command took {answered:.2f} s, and all partitions served after {served:.2f} s\n"
        f"{len(places)} records agree with the ledger; {len(finished)} jobs stayed finished\n"
        f"the other topics: {load.finish()}"
    )


class Transaction:
    """An open transaction with a record in each partition of the orders, and perhaps one in a topic that stays."""

    def __init__(self, orders: Orders, name: str, has_receipt: bool) -> None:
        self._orders = orders
        self._producer = orders.producer({"transactional.id": name, "transaction.timeout.ms": 900_000})
        self._producer.init_transactions(TIMEOUT)
        self._producer.begin_transaction()
        self._keys = [orders.send(self._producer, SMALL_BYTES) for _ in range(PARTITIONS)]
        if has_receipt:
            self._producer.produce(RECEIPTS, name)
        orders.flush(self._producer)

    def commit(self) -> None:
        self._producer.commit_transaction(TIMEOUT)

    def abort(self) -> None:
        self._producer.abort_transaction(TIMEOUT)
        self._orders.forget(self._keys)


def delete_while_writing(tools: Tools, orders: Orders) -> None:
    with orders.producer() as producer:
        deletion = tools.start(f"topics --delete --topic {orders.name}")
        while deletion.is_running():
            orders.send(producer, SMALL_BYTES)
            time.sleep(0.02)
            producer.poll(0)
        # Its retries must not reach the next topic of that name.
        producer.purge()
    deletion.finish()
    expect(orders.name not in tools.run("topics --list").split(), "Kafka's tool still lists the topic")


def commit(client: Client, topic: str, offsets: dict[int, int]) -> None:
    positions = [client.library.TopicPartition(topic, *place) for place in offsets.items()]
    with contextlib.closing(client.library.Consumer(client.settings | {"group.id": GROUP})) as consumer:
        consumer.commit(offsets=positions, asynchronous=False)
    expect_equal(client.committed(GROUP, topic), offsets, "the group's offsets")


def work(client: Client, topic: str, count: int) -> set[Place]:
    """Accepts at least `count` jobs, and returns those whose accept was confirmed."""
    kafka, finished = client.library, set[Place]()
    settings = {"group.id": QUEUE, "share.acknowledgement.mode": "explicit", "max.poll.records": 20}
    with kafka.ShareConsumer(client.settings | settings) as worker:
        worker.subscribe([topic])
        deadline = time.monotonic() + TIMEOUT
        while len(finished) < count:
            expect(time.monotonic() < deadline, f"the queue has delivered only {len(finished)} of {count} jobs")
            if jobs := [job for job in worker.poll(0.1) if not job.error()]:
                for job in jobs:
                    worker.acknowledge(job, kafka.AcknowledgeType.ACCEPT)
                accepted = {place.partition for place, error in worker.commit_sync(TIMEOUT).items() if error is None}
                finished |= {place_of(job) for job in jobs if job.partition() in accepted}
                deadline = time.monotonic() + TIMEOUT
    return finished


class SmallDisks(Cluster):
    """Each broker has its data directory on a tmpfs that only it sees."""

    def before_start(self) -> None:
        unshare = ["unshare", "--mount", *([] if os.geteuid() == 0 else ["--map-root-user"])]
        for broker in self.brokers:
            broker.data.mkdir()
            mount = f"mount -t tmpfs -o size={DISK_MEGABYTES * 10**6} tmpfs {shlex.quote(str(broker.data))}"
            if not shutil.which("unshare") or self._context.start([*unshare, "sh", "-c", mount]).wait():
                raise Skipped("no tmpfs can be mounted in a mount namespace")
            confined = shlex.join([*unshare, "sh", "-c", f'{mount} && exec "$@"', "sh", str(self.program)])
            broker.program = self._context.path("on-tmpfs")
            broker.program.write_text(f'#!/bin/sh\nexec {confined} "$@"\n')
            broker.program.chmod(0o755)


@check("undelete/full-disk", default=False)
def full_disk(context: Context) -> str:
    cluster = SmallDisks(context, 3, {"storage.journal_bytes": "8MiB"}, relayed=False)
    context.clusters.append(cluster)
    client = Client(context, cluster.bootstrap)
    names = {f"deleted-{number}" for number in range(5)}
    for name in sorted(names):
        Orders(client, name).fill(DISK_MEGABYTES // 10)
        client.admin.delete_topics([name])[name].result()
    expect_equal({topic["name"] for topic in deleted(cluster)}, names, "deleted topics while the disks have space")

    living = Orders(client, "living")
    living.fill(3)
    megabytes = DISK_MEGABYTES * 7 // 10
    # Without retries, each refusal shows.
    with living.producer({"enable.idempotence": False, "retries": 0, "acks": "all"}) as producer:
        for _ in range(megabytes * 10**6 // LARGE_BYTES):
            living.send(producer, LARGE_BYTES)
            time.sleep(LARGE_BYTES / 10**6 / MEGABYTES_PER_SECOND)
            producer.poll(0)
        living.flush(producer)
    living.verify()
    cluster.wait_until_healthy()

    purged = names - {topic["name"] for topic in deleted(cluster)}
    expect(purged, "no deleted topic has given way")
    wait_for(f"{purged} in the audit log", lambda: audited_purges(cluster) == purged)
    return f"{megabytes} MB were written to disks of {DISK_MEGABYTES} MB without a refusal; {len(purged)} of 5 gave way"


def deleted(cluster: Cluster) -> Any:
    return cluster.json("topic", "list", "--deleted")


def audited_purges(cluster: Cluster) -> set[str]:
    """Returns the topics of which the audit log says that they gave way to a disk."""
    events = [json.loads(record["value"]) for record in cluster.records("__audit")]
    return {event["resource"].removeprefix("topic ") for event in events if "disk" in event.get("detail", "")}


class Use(NamedTuple):
    """What a broker uses."""

    folders: int
    open_files: int
    memory_kib: int
    metadata_kib: int

    @staticmethod
    def of(broker: Broker) -> Use:
        process, topics = Path(f"/proc/{broker.process.pid}"), broker.data / "topics"
        [memory] = re.findall(r"RssAnon:\s*(\d+)", (process / "status").read_text())
        metadata = 0
        for file in min(topics.iterdir()).rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                metadata += file.stat().st_blocks // 2
        return Use(len(os.listdir(topics)), len(os.listdir(process / "fd")), int(memory), metadata)


@check("undelete/many", default=False)
def many(context: Context) -> str:
    cluster = context.cluster(3, {"limits.topics": TOPICS_MAX})
    client = Client(context, cluster.bootstrap)
    began, uses = time.monotonic(), {}
    for number in range(1, TOPICS + 1):
        name = f"topic-{number}"
        client.create_topic(name)
        if number % 50 == 0:
            client.write(name, [{"value": name}])
            commit(client, name, {0: 1})
        client.admin.delete_topics([name])[name].result()
        if number % (TOPICS // 10) == 0:
            uses[number] = Use(*map(max, zip(*map(Use.of, cluster.brokers))))
    took = time.monotonic() - began
    report = "\n".join(f"after {number}: {use}" for number, use in uses.items())

    kept = len(deleted(cluster))
    expect(min(TOPICS, KEPT_MAX) <= kept <= KEPT_MAX + 50, f"{kept} deleted topics are kept")
    early, late = (Use(*map(max, zip(*half))) for half in (list(uses.values())[:5], list(uses.values())[5:]))
    expect(late.folders <= KEPT_MAX + 50, f"folders stay:\n{report}")
    expect(late.open_files <= early.open_files + 50, f"files stay open:\n{report}")
    expect(late.memory_kib <= early.memory_kib * 1.25, f"the memory grows:\n{report}")
    # The metadata's log has every change, until its retention of 128 MiB applies. A topic must add only a few records.
    expect(late.metadata_kib <= 1000 + TOPICS, f"the metadata's log takes more than 1 KiB for each topic:\n{report}")

    newest = f"topic-{TOPICS // 50 * 50}"
    cluster.cli("topic", "undelete", newest)
    expect_equal([record["value"] for record in cluster.records(newest)], [newest], "the records that came back")
    # Deleted topics do not count for the limit.
    living = [client.library.admin.NewTopic(f"living-{number}", 1) for number in range(TOPICS_MAX * 3 // 4)]
    for created in client.admin.create_topics(living, request_timeout=TIMEOUT, operation_timeout=TIMEOUT).values():
        created.result()
    return f"{TOPICS} topics in {took:.0f} s; {kept} were kept; the most that a broker used:\n{report}"

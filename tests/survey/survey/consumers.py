"""Queues and consumer groups."""

import importlib.util
import struct
import sys
import time
from collections.abc import Iterable
from pathlib import Path

from .broker import Broker
from .inputs import orders, written
from .kafka import Kafka, array, blob, text, unpack
from .measuring import command, expect, line, prints, row, until


@row(5000)
def queues(count: int) -> None:
    b = Broker()

    def queue(
        name: str,
        *flags: str,
        partitions: int = 8,
        jobs: int = count,
        writing: tuple[str, ...] = (),
        given: Path | None = None,
    ) -> None:
        b.topic(name, partitions)
        b("produce", name, "-k", "|", *writing, stdin=given or orders(jobs, "keyed"))
        b("queue", "create", name, "--topic", name, *flags)

    take = lambda name, jobs=count: lambda: b("queue", "take", name, "-n", jobs)
    queue("plain")
    floor = line("queue take", take("plain"), b, check=prints(count))
    queue("ordered", "--order", "key")
    line("queue take, order by key", take("ordered"), b, floor=floor, check=prints(count))
    queue("few", "--order", "key", given=written("few", (f"k-{it % 100}|{it}\n" for it in range(count))))
    line("queue take, order by key, 100 keys", take("few"), b, floor=floor, check=prints(count))
    queue("delayed", writing=("--delay", "1s"))
    line("queue take, delayed by 1 s", take("delayed"), b, floor=floor, check=prints(count))

    def work(name: str, jobs: int, at_once: int) -> None:
        while jobs > 0:
            taken = b.http(f"/queues/{name}/take", b"", count=at_once, wait="5s")["jobs"]
            expect(bool(taken), True, "whether jobs are left")
            b.http(
                f"/queues/{name}/settle", {"jobs": [{"receipt": it["receipt"], "outcome": "accept"} for it in taken]}
            )
            jobs -= len(taken)

    queue("web")
    line("HTTP worker, 100 jobs at once", lambda: work("web", count, 100), b, floor=floor)
    for at_once in 1, 10:
        queue(f"idle-{at_once}", jobs=0)
        line(
            f"HTTP take of {at_once}, one job is ready",
            lambda: (b.http(f"/topics/idle-{at_once}/value", b"x"), work(f"idle-{at_once}", 1, at_once)),
            b,
            times=5,
        )
    single = None
    for partitions in 1, 8, 100:
        queue(f"single-{partitions}", jobs=1000, partitions=partitions)
        single = line(
            f"HTTP worker, 100 single jobs, {partitions} partitions",
            lambda: work(f"single-{partitions}", 100, 1),
            b,
            floor=single if partitions > 1 else None,
        )
    queue("commands", jobs=count // 50)
    floor = line(
        "xargs true (a fiftieth)", lambda: command("xargs", "-d", "\\n", "-n", 1, "true", stdin=orders(count // 50))
    )
    line(
        "queue work -- true (a fiftieth)",
        lambda: b("queue", "work", "commands", "-n", count // 50, "--", "true"),
        b,
        floor=floor,
    )


MEMBERS = """
from confluent_kafka import Consumer
server, protocol, partitions = sys.argv[1], sys.argv[2], int(sys.argv[3])
settings = {"group.protocol": "consumer"} if protocol == "consumer" else {"partition.assignment.strategy": protocol}
members = []
began()
for more in 1, 9:
    for _ in range(more):
        members.append(Consumer({"bootstrap.servers": server, "group.id": protocol, **settings}))
        members[-1].subscribe(["t"])
    while any(len(it.assignment()) != partitions // len(members) for it in members):
        [it.poll(0.01) for it in members]
[it.close() for it in members]
"""


@row(100)
def groups(partitions: int) -> None:
    b = Broker()
    b.topic("t", partitions)
    b.fill("t", 100_000)
    floor = line("consume", lambda: b("consume", "t", "-e"), b, check=prints(100_000))
    line("consume -g", lambda: b("consume", "t", "-e", "-g", "g"), b, floor=floor, check=prints(100_000), needed=True)
    line("group describe", lambda: b("group", "describe", "g"), b, times=3)
    line("group seek, to a time", lambda: b("group", "seek", "g", "--to", "@-1h", "--yes"), b)
    if importlib.util.find_spec("confluent_kafka"):
        for protocol in "range", "cooperative-sticky", "consumer":
            line(
                f"1 member, then 10, {protocol}",
                lambda: command(
                    sys.executable, "-c", "import sys\ndef began(): pass" + MEMBERS, b.kafka, protocol, partitions
                ),
                b,
            )


class ClassicMember:
    """A member of the group `classic`, with a connection of its own."""

    def __init__(self, broker: Broker) -> None:
        self.kafka, self.id, self.generation = Kafka(broker), "", -1

    def ask_to_join(self) -> None:
        subscription = struct.pack(">h", 0) + array([text("t")]) + blob(b"")
        protocols = text("consumer") + array([text("range") + blob(subscription)])
        self.kafka.send(11, 2, text("classic") + struct.pack(">ii", 120_000, 120_000) + text(self.id) + protocols)

    def name(self) -> bytes:
        return text("classic") + struct.pack(">i", self.generation) + text(self.id)

    def beat(self) -> None:
        expect(unpack("ih", self.kafka.call(12, 1, self.name()))[1], 0, "the code of a heartbeat")

    def commit(self, partition: int) -> None:
        offsets = array([text("t") + array([struct.pack(">iq", partition, 0) + text("")])])
        self.kafka.succeed(8, 2, self.name() + struct.pack(">q", -1) + offsets, -2)

    def leave(self) -> None:
        self.kafka.succeed(13, 1, text("classic") + text(self.id), 4)


def rebalance(kafka: Kafka, old: list[ClassicMember], new: list[ClassicMember]) -> None:
    """Lets `new` members join in one rebalance, which gives each member one partition."""
    everybody = old + new
    for member in new:
        member.ask_to_join()

    def known() -> int:
        return len(unpack("[hssss[sssBB]]", kafka.call(15, 0, array([text("classic")])))[0][0][5])

    until(lambda: known() == len(everybody), "the arrival of the new members")
    for member in old:
        member.ask_to_join()
    for member in everybody:
        _, code, member.generation, _, leader, member.id, _ = unpack("ihisss[sB]", member.kafka.receive())
        expect(code, 0, "the code of a join")
    shares = [
        struct.pack(">h", 0) + array([text("t") + array([struct.pack(">i", it)])]) + blob(b"")
        for it in range(len(everybody))
    ]
    for member in everybody:
        given = [text(it.id) + blob(share) for it, share in zip(everybody, shares)] if member.id == leader else []
        member.kafka.send(14, 1, member.name() + array(given))
    for member, share in zip(everybody, shares):
        expect(unpack("ihB", member.kafka.receive())[1:], [0, share], "an assignment")


class NewMember:
    """A member of the group `new`, in which the coordinator assigns (KIP-848)."""

    def __init__(self, kafka: Kafka, number: int) -> None:
        self.kafka, self.id, self.epoch = kafka, f"member-{number:06}".encode(), 0
        # The assignment as the answers have it. The next heartbeat acknowledges it in the same form.
        self.owned = b"\1"

    def beat(self) -> None:
        self.ask()
        self.hear()

    def ask(self) -> None:
        subscription = b"\0" if self.epoch else b"\2\2t"
        who = b"\0\4new" + bytes([len(self.id) + 1]) + self.id + struct.pack(">i", self.epoch)
        self.kafka.send(68, 0, who + b"\0\0" + struct.pack(">i", 120_000) + subscription + b"\0" + self.owned + b"\0")

    def hear(self) -> None:
        answer = self.kafka.receive()
        expect(struct.unpack_from(">h", answer, 5)[0], 0, "the code of a heartbeat")
        # The message is null, and a member id of this length takes one more byte.
        rest = answer[8 + max(1, answer[8]) :]
        self.epoch, _, has_assignment = struct.unpack_from(">iib", rest)
        if has_assignment > 0:
            self.owned = rest[9:-2]

    def has_one_partition(self) -> bool:
        return self.owned[0] == 2 and self.owned[17] == 2


@row(50)
def members(count: int) -> None:
    b = Broker()
    b.topic("t", count)
    kafka = Kafka(b)
    for group in "classic", "new":
        kafka.commit(group, "t", 1)
    classic = [ClassicMember(b) for _ in range(count)]
    rebalance(kafka, [], classic[:1])
    floor = line("classic: all but one join", lambda: rebalance(kafka, classic[:1], classic[1:-1]), b, needed=True)
    line("classic: one more joins", lambda: rebalance(kafka, classic[:-1], classic[-1:]), b, floor=floor, needed=True)

    def beat(members: Iterable[ClassicMember | NewMember]) -> None:
        for member in members:
            member.beat()

    def commit() -> None:
        for partition, member in enumerate(classic):
            member.commit(partition)

    beats = line("classic: a heartbeat of each", lambda: beat(classic), b, times=3)
    line("classic: a commit of each", commit, b, floor=beats, times=3)
    new = [NewMember(member.kafka, number) for number, member in enumerate(classic)]

    def has_settled() -> bool:
        # Side by side, as real members do. Joins that follow each other would each wait for a rebalance.
        for member in new:
            member.ask()
        for member in new:
            member.hear()
        return all(it.has_one_partition() for it in new)

    line(
        "new protocol: all join", lambda: until(has_settled, "an even assignment", pause=0), b, floor=floor, needed=True
    )
    line("new protocol: a heartbeat of each", lambda: beat(new), b, floor=beats, times=3)
    line("1 s at rest", lambda: time.sleep(1), b, times=3)
    for group in "classic", "new":
        line(
            f"group describe, {group}",
            lambda: expect(len(b.json("group", "describe", group)["members"]), count, "members"),
            b,
            times=3,
        )
        line(
            f"GET /groups/{group}",
            lambda: expect(len(b.http(f"/groups/{group}")["members"]), count, "members"),
            b,
            times=3,
        )

    def leave() -> None:
        for member in classic:
            member.leave()

    line("classic: all leave", leave, b, floor=floor)

"""Share groups and share sessions, for the scenarios about them. Further arguments are fields or options of `send`."""

import itertools
from collections.abc import Callable, Sequence
from typing import Any

from twin import Batch, Known, Pair, Record, Struct, Topic, Twin, each
from twin.client import PATIENCE
from twin.connection import repeat
from twin.values import FLOWSTONE, fields_named, for_side

from .group_requests import ANY_VERSION
from .settings import GROUP, SET, change

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
BATCH_OPTIMIZED, RECORD_LIMIT = range(2)
# The first offset, the last offset, and one type for all offsets or one for each.
Range = tuple[int, int, int | list[int]]
# Ranges of partition 0, or by partition.
Acknowledgements = Sequence[Range] | dict[int, Sequence[Range]]

HEARTBEAT = "ShareGroupHeartbeat"
# The servers count these in their own ways.
EPOCHS = ("member_epoch", "group_epoch", "assignment_epoch")
# How long a fetch waits if it must return records, and if it must return none.
LONG_WAIT_MS, SHORT_WAIT_MS = int(PATIENCE * 1000), 100

CURRENT_START = Known("offsets of share groups", "DescribeShareGroupOffsets.*.start_offset")
NO_LEADER = Known("share sessions", "Share*.current_leader", (0, 0), (-1, -1))

_numbers = itertools.count()


def delivers(subject: str, deliveries: str) -> Known:
    """Declares that only Flowstone delivers these records, as in `4x1 5x2`: offsets with their delivery counts."""
    return Known(subject, "ShareFetch.*.deliveries", flowstone=deliveries)


def write(twin: Twin, topic: Topic, *batches: int | Batch, partition: int = 0, **more: Any) -> None:
    """Appends batches. A number stands for a batch with that many records."""
    for batch in batches:
        if isinstance(batch, int):
            batch = Batch([Record(b"job %d" % next(_numbers)) for _ in range(batch)])
        data = {"name": topic.name, "topic_id": topic.id, "partition_data": [{"index": partition, "records": batch}]}
        twin.send("Produce", (12, 99), acks=-1, timeout_ms=30_000, topic_data=[data], **more)


def configure(twin: Twin, group: str, settings: dict[str, Any], **more: Any) -> Struct:
    return change(twin, (GROUP, group), [(SET, key, str(value)) for key, value in settings.items()], **more)


def new_group(twin: Twin, topic: Topic, settings: dict[str, Any] | None = None, partitions: int = 1) -> Member:
    """Creates a group that reads `topic` from its start, unless `settings` say otherwise. Returns its only member."""
    group = twin.name(f"g{next(_numbers)}")
    configure(twin, group, {"share.auto.offset.reset": "earliest", **(settings or {})})
    member = Member(twin, group, [topic.name])
    member.wait_for(partitions)
    # Otherwise Flowstone keeps the records that Kafka drops.
    twin.flowstone("queue", "alter", group, "-c", "flowstone.drop.failed=true")
    return member


def assigned(response: Struct) -> int:
    """Returns how many partitions a heartbeat's response assigns; -1 if it has no assignment."""
    return sum(len(it.partitions) for it in response.assignment.topic_partitions) if response.assignment else -1


def without_assignment(response: Struct) -> None:
    """Either server may assign the partitions in a later response."""
    response["assignment"] = None


class Member:
    """A member that joins when it is created."""

    def __init__(self, twin: Twin, group: str, topics: Sequence[str], id: str = "a", **more: Any) -> None:
        self._twin, self.group, self.id, self.topics = twin, group, id, list(topics)
        self.epoch: Any = 0
        self.epoch = self.send(view=without_assignment, **more).member_epoch

    def fields(self) -> dict[str, Any]:
        names = {"group_id": self.group, "member_id": self.id}
        return {**names, "member_epoch": self.epoch, "subscribed_topic_names": self.topics}

    def send(self, **changes: Any) -> Struct:
        loose = [*EPOCHS, *changes.pop("loose", ())]
        return self._twin.send(HEARTBEAT, loose=loose, **{**self.fields(), **changes})

    def leave(self) -> None:
        self.send(member_epoch=-1)

    def wait_for(self, partitions: int, **options: Any) -> None:
        """Sends heartbeats until the member is assigned that many partitions. Compares the next heartbeat."""

        def final_epoch(side: str) -> int:
            fields = for_side(self.fields(), side)

            def call() -> Struct:
                response = self._twin.connections[side].call(HEARTBEAT, 1, **fields)
                fields["member_epoch"] = response.member_epoch
                return response

            last = repeat(call(), call, lambda it: it.error_code != "NONE" or assigned(it) == partitions, PATIENCE)
            return int(last.member_epoch)

        self.epoch = Pair(*map(final_epoch, self._twin.connections))
        self.send(**options)


def plain_leaders(response: Struct) -> None:
    """A partition that has not moved has the leader epoch 0, which must not be mapped like a real one."""
    for topic in response.responses:
        for partition in topic.partitions:
            partition["current_leader"] = tuple(partition.current_leader.values())


def only_acquired(response: Struct) -> None:
    """Replaces batches and ranges by what a client makes of them: the acquired records with their delivery counts.

    A server may send records that it has not acquired, and may cut the ranges anywhere. A client skips partitions
    without news, and acknowledges an acquired offset without a record as a gap.
    """
    plain_leaders(response)
    for topic in response.responses:
        for partition in topic.partitions:
            counts = {
                offset: it.delivery_count
                for it in partition.pop("acquired_records")
                for offset in range(it.first_offset, it.last_offset + 1)
            }
            records = [record for batch in partition.records if not batch.control for record in batch.records]
            acquired = [Struct(it, delivery_count=counts.pop(it.offset)) for it in records if it.offset in counts]
            partition["records"], partition["gaps"] = acquired, sorted(counts)
            partition["deliveries"] = " ".join(f"{it.offset}x{it.pop('delivery_count')}" for it in acquired)


def only_deliveries(response: Struct) -> None:
    """Keeps only the offsets and counts, for responses in which the servers deliver different records."""
    only_acquired(response)
    for topic in response.responses:
        for partition in topic.partitions:
            del partition["records"]


def offsets(response: Struct) -> list[int]:
    """Returns the offsets that Kafka has delivered in a response of `Worker.fetch`."""
    return [record.offset for topic in response.responses for it in topic.partitions for record in it.records]


class Worker:
    """A share session on a connection of its own. Its first fetch opens the session with all of `partitions`."""

    def __init__(
        self, twin: Twin, group: str, topic: Topic, id: str = "a", version: Any = 2, partitions: Sequence[int] = (0,)
    ) -> None:
        self.client, self._topic, self._version, self._partitions = twin.connect(), topic, version, partitions
        self._names = {"group_id": group, "member_id": id}
        self.epoch: Any = 0

    def fetch(self, acks: Acknowledgements = (), **more: Any) -> Struct:
        """Waits for records."""
        return self.start_fetch(acks, **more)()

    def fetch_nothing(self, acks: Acknowledgements = (), **more: Any) -> Struct:
        """Fetches where no record is expected."""
        return self.fetch(acks, **{"max_wait_ms": SHORT_WAIT_MS, **more})

    def poll(self, view: Callable[[Struct], None] = only_acquired, known: Sequence[Known] = ()) -> None:
        """Fetches until records come, and compares them. Kafka does not always wake a waiting fetch."""

        def delivery(side: str) -> tuple[Struct, int]:
            fields = {**self._names, "max_wait_ms": SHORT_WAIT_MS, "min_bytes": 1, "max_records": 500}
            epochs = itertools.count(for_side(self.epoch, side))

            def call() -> Struct:
                connection = self.client.connections[side]
                return connection.call("ShareFetch", self._version, share_session_epoch=next(epochs), **fields)

            response = repeat(call(), call, lambda it: it.error_code != "NONE" or it.responses, PATIENCE)
            view(response)
            return response, next(epochs)

        responses, epochs = zip(*map(delivery, self.client.connections))
        self.epoch = Pair(*epochs)
        self.client.compare("ShareFetch", responses[0], responses[1], known)

    def take(self, count: int, acks: Acknowledgements = (), **more: Any) -> Struct:
        """Fetches at most `count` records."""
        return self.fetch(acks, max_records=count, share_acquire_mode=RECORD_LIMIT, **more)

    def start_fetch(self, acks: Acknowledgements = (), **more: Any) -> Callable[[], Struct]:
        opens = more.get("share_session_epoch", self.epoch) == 0
        limits = {"max_wait_ms": LONG_WAIT_MS, "min_bytes": 1, "max_records": 500, "batch_size": 500}
        topics = self._topics(acks, self._partitions if opens else ())
        return self._start("ShareFetch", {**limits, "topics": topics, "view": only_acquired, **more})

    def acknowledge(self, acks: Acknowledgements = (), **more: Any) -> Struct:
        return self._start("ShareAcknowledge", {"topics": self._topics(acks, ()), "view": plain_leaders, **more})()

    def close(self, acks: Acknowledgements = (), **more: Any) -> Struct:
        return self.acknowledge(acks, share_session_epoch=-1, **more)

    def disconnect(self) -> None:
        for connection in self.client.connections.values():
            connection.close()

    def _start(self, api: str, more: dict[str, Any]) -> Callable[[], Struct]:
        fields = {**self._names, "share_session_epoch": self.epoch, **more}
        fields["known"] = [NO_LEADER, *more.get("known", ())]
        # A repeated request would have a used epoch.
        receive = self.client.start(api, self._version, retry=(), **fields)

        def next_epoch(epoch: int, sent: int, error: str) -> int:
            return sent + 1 if error == "NONE" else epoch

        def finish() -> Struct:
            response = receive()
            self.epoch = each(next_epoch, self.epoch, fields["share_session_epoch"], response.error_code)
            return response

        return finish

    def _topics(self, acks: Acknowledgements, added: Sequence[int]) -> list[dict[str, Any]]:
        ranges = {**dict.fromkeys(added, ()), **(acks if isinstance(acks, dict) else {0: acks} if acks else {})}
        partitions = [
            {"partition_index": index, "acknowledgement_batches": [_batch(*it) for it in of_partition]}
            for index, of_partition in ranges.items()
        ]
        return [{"topic_id": self._topic.id, "partitions": partitions}] if partitions else []


def _batch(first: int, last: int, types: int | list[int]) -> dict[str, Any]:
    types = types if isinstance(types, list) else [types]
    return {"first_offset": first, "last_offset": last, "acknowledge_types": types}


def describe_offsets(
    twin: Twin, group: str, topic: Topic | None = None, partitions: Sequence[int] = (0,), **more: Any
) -> Struct:
    """Describes the offsets of `topic`, or all offsets."""
    topics = topic and [{"topic_name": topic.name, "partitions": list(partitions)}]
    version = more.pop("version", ANY_VERSION)
    groups = [{"group_id": group, "topics": topics}]
    # A partition without an offset has the leader epoch 0, which must not be mapped like a real one.
    return twin.send("DescribeShareGroupOffsets", version, groups=groups, loose=["leader_epoch"], **more)


def wait_for_lag(twin: Twin, group: str, lag: int, start: int) -> None:
    """Waits until the group's only partition has `lag` unfinished records, of which `start` is the lowest offset."""

    def is_there(response: Struct) -> bool:
        return fields_named(response, "lag") == [lag]

    response = describe_offsets(twin, group, version=1, until=is_there, known=[CURRENT_START])
    shown = fields_named(for_side(response, FLOWSTONE), "start_offset")
    twin.compare("lowest unfinished offset", [start], shown)

"""Transactions in both protocols, and the APIs with which operators inspect and abort them."""

import itertools
from collections.abc import Collection, Sequence
from typing import Any

from harness import wait_for

from twin import Batch, Known, Struct, Topic, Twin, scenario

# The versions of `Produce`, `TxnOffsetCommit` and `EndTxn` in each transaction protocol.
VERSIONS = {1: ((3, 11), (0, 4), (0, 4)), 2: ((12, 99), (5, 99), (5, 99))}
SETTLED = ("Empty", "Ongoing", "CompleteCommit", "CompleteAbort")
STATES = (*SETTLED, "PrepareCommit", "PrepareAbort")

NO_START_TIME = Known("ended transactions", "DescribeTransactions.*.transaction_start_time_ms", flowstone=-1)
ONLY_OPEN_ONES = Known("ended transactions", "ListTransactions.transaction_states", flowstone="(missing)")
OTHER_EPOCH_REFUSED = Known("outdated producers", "InitProducerId.error_code", "NONE", "PRODUCER_FENCED")
EPOCH_RAISED = Known("outdated producers", "DescribeTransactions.*.producer_epoch")
STILL_OPEN = Known("outdated producers", "DescribeTransactions.*.transaction_state", flowstone="Ongoing")
MAY_ABORT = Known("a transaction that times out", "EndTxn.error_code", flowstone="NONE")
FENCED = Known("a transaction that times out", "EndTxn.error_code", "INVALID_TXN_STATE", "PRODUCER_FENCED")
ID_REFUSED = Known("long ids", "*.error_code", flowstone="INVALID_REQUEST")
NO_COMMIT = Known("hanging transactions", "WriteTxnMarkers.*.error_code", "NONE", "INVALID_REQUEST")
ABORTED_EVERYWHERE = Known("hanging transactions", "EndTxn.error_code", "NONE", "PRODUCER_FENCED")


class Producer:
    """A transactional producer. Its methods take another `id` or `epoch` for one request."""

    _numbers = itertools.count()

    def __init__(self, twin: Twin, topic: Topic, protocol: int, timeout_ms: int = 900_000) -> None:
        self.twin, self.topic, self.protocol = twin, topic, protocol
        self.name = twin.name(f"id-{next(self._numbers)}")
        self.id: Any = -1
        self.epoch: Any = -1
        self._timeout_ms = timeout_ms
        self._sequences: dict[Any, int] = {}
        self.init()

    def owner(self, id: Any = None, epoch: Any = None) -> dict[str, Any]:
        return {"producer_id": self.id if id is None else id, "producer_epoch": self.epoch if epoch is None else epoch}

    def init(self, version: Any = (3, 99), **other: Any) -> None:
        fields = {"transactional_id": self.name, "transaction_timeout_ms": self._timeout_ms, **self.owner(**other)}
        self._adopt(self.twin.send("InitProducerId", version, **fields))

    def add(self, version: Any = (0, 3), topics: Any = None, **other: Any) -> None:
        topics = [{"name": self.topic.name, "partitions": [0]}] if topics is None else topics
        fields = {"transactional_id": self.name, "topics": topics, **self.owner(**other)}
        self.twin.send("AddPartitionsToTxn", version, **{f"v3_and_below_{name}": it for name, it in fields.items()})

    def add_group(self, version: Any = (0, 99), group: str | None = None, **other: Any) -> None:
        group = self.twin.name("group") if group is None else group
        self.twin.send("AddOffsetsToTxn", version, transactional_id=self.name, group_id=group, **self.owner(**other))

    def produce(self, **other: Any) -> None:
        owner = self.owner(**other)
        key = tuple(owner.values())
        batch = Batch(base_sequence=self._sequences.get(key, 0), transactional=True, **owner)
        data = {"name": self.topic.name, "topic_id": self.topic.id, "partition_data": [{"records": batch}]}
        fields = {"transactional_id": self.name, "acks": -1, "timeout_ms": 30_000, "topic_data": [data]}
        response = self.twin.send("Produce", VERSIONS[self.protocol][0], view=_without_start_if_fenced, **fields)
        if response.responses[0].partition_responses[0].error_code == "NONE":
            self._sequences[key] = batch.base_sequence + 1

    def commit_offset(self, **other: Any) -> None:
        topics = [{"name": self.topic.name, "partitions": [{"committed_offset": 1}]}]
        fields = {"transactional_id": self.name, "group_id": self.twin.name("group"), "topics": topics}
        self.twin.send("TxnOffsetCommit", VERSIONS[self.protocol][1], **fields, **self.owner(**other))

    def write(self) -> None:
        """Writes a record as the producer's protocol demands."""
        if self.protocol == 1:
            self.add()
        self.produce()

    def end(self, commit: bool, version: Any = None, **other: Any) -> None:
        fields = {"transactional_id": self.name, "committed": commit, **self.owner(**other)}
        self._adopt(self.twin.send("EndTxn", VERSIONS[self.protocol][2] if version is None else version, **fields))
        self.describe()

    def describe(self, states: Collection[str] = SETTLED, known: Sequence[Known] = ()) -> None:
        """Waits until the transaction is in one of the states."""
        self.twin.send(
            "DescribeTransactions",
            transactional_ids=[self.name],
            until=lambda response: response.transaction_states[0].transaction_state in states,
            view=_without_offsets_topic,
            known=[NO_START_TIME, *known],
        )

    def _adopt(self, response: Struct) -> None:
        if response.error_code == "NONE" and response.producer_id != -1:
            self.id, self.epoch = response.producer_id, response.producer_epoch


def _without_start_if_fenced(response: Struct) -> None:
    """Kafka sends the log start offset if the partition has fenced the producer, and not if the coordinator has."""
    [answer] = response.responses[0].partition_responses
    if answer.error_code == "INVALID_PRODUCER_EPOCH":
        del answer["log_start_offset"]


def _without_offsets_topic(response: Struct) -> None:
    """The servers have different numbers of partitions in `__consumer_offsets`."""
    for topic in response.transaction_states[0].topics:
        if topic.topic == "__consumer_offsets":
            topic["partitions"] = len(topic.partitions)


def _without_later_aborts(response: Struct) -> None:
    """Kafka's index is sparse, so it also lists aborted transactions that begin after the records of the response."""
    [answer] = response.responses[0].partitions
    if aborted := answer.aborted_transactions:
        answer["aborted_transactions"] = [it for it in aborted if it.first_offset < answer.last_stable_offset]


def read(twin: Twin, topic: Topic) -> None:
    """Compares the records that are committed, and the producers that the partition knows."""
    wanted = {"topic": topic.name, "topic_id": topic.id, "partitions": [{"partition_max_bytes": 1 << 20}]}
    twin.send("Fetch", (4, 99), isolation_level=1, topics=[wanted], view=_without_later_aborts)
    twin.send("DescribeProducers", topics=[{"name": topic.name, "partition_indexes": [0]}])


@scenario()
def every_version(twin: Twin) -> None:
    topic = twin.topic()
    for version in twin.versions("InitProducerId"):
        twin.send("InitProducerId", version, transactional_id=None)
        twin.send("InitProducerId", version, transactional_id=twin.name("id"), transaction_timeout_ms=60_000)
    producer = Producer(twin, topic, 1)
    for version in twin.versions("AddPartitionsToTxn"):
        producer.add(version)
    for version in twin.versions("AddOffsetsToTxn"):
        producer.add_group(version)
    producer.describe()
    for version in twin.versions("EndTxn"):
        for commit in (True, False):
            producer.add()
            producer.produce()
            read(twin, topic)
            producer.end(commit, version)
            read(twin, topic)


def _ongoing(producer: Producer) -> None:
    producer.write()


def _committed(producer: Producer) -> None:
    producer.write()
    producer.end(True)


def _aborted(producer: Producer) -> None:
    producer.write()
    producer.end(False)


def _renewed(producer: Producer) -> None:
    producer.init()


def _taken_over(producer: Producer) -> None:
    producer.write()
    producer.init(id=-1, epoch=-1)


def _committed_and_ongoing(producer: Producer) -> None:
    _committed(producer)
    producer.write()


HISTORIES = (_renewed, _ongoing, _committed, _aborted, _taken_over, _committed_and_ongoing)
# The protocols and histories after which no transaction is open, and none has ended without raising the epoch.
WITHOUT_OLD_EPOCHS = {*itertools.product((1, 2), (_renewed, _taken_over)), (2, _committed), (2, _aborted)}


@scenario()
def every_request_in_every_state(twin: Twin) -> None:
    """Sends each request with the current, the previous and the next epoch, and with the id of another producer."""
    topic = twin.topic()
    stranger = twin.send("InitProducerId", transactional_id=None).producer_id
    requests = ("init", "add", "add_group", "produce", "commit_offset", "commit", "abort")
    cases = list(itertools.product((1, 2), HISTORIES, requests, ("current", "previous", "next", "stranger")))
    # `outdated_producer` has these.
    cases = [
        it for it in cases if it[2:] not in (("init", "previous"), ("init", "next")) or it[:2] in WITHOUT_OLD_EPOCHS
    ]
    for protocol, history, request, sender in twin.random.sample(cases, 25) if twin.is_short else cases:
        twin.case(f"protocol {protocol}, {history.__name__[1:]}, {request} by {sender}")
        producer = Producer(twin, topic, protocol)
        producer.init()
        history(producer)
        epoch = producer.epoch + {"previous": -1, "next": 1}.get(sender, 0)
        other = {"id": stranger if sender == "stranger" else None, "epoch": epoch}
        if request in ("commit", "abort"):
            producer.end(request == "commit", **other)
        else:
            getattr(producer, request)(**other)
            producer.describe()


@scenario()
def outdated_producer(twin: Twin) -> None:
    """Kafka aborts the open transaction of the current producer when an outdated one asks for the next epoch."""
    for protocol, distance in itertools.product((1, 2), (-1, 1)):
        producer = Producer(twin, twin.topic(), protocol)
        producer.init()
        producer.write()
        fields = {"transactional_id": producer.name, **producer.owner(epoch=producer.epoch + distance)}
        twin.send("InitProducerId", (4, 99), transaction_timeout_ms=60_000, known=[OTHER_EPOCH_REFUSED], **fields)
        twin.send("DescribeTransactions", transactional_ids=[producer.name], view=_only_state, known=[STILL_OPEN])
    # Kafka accepts the epoch before the last renewal even after the producer has used the next one.
    producer = Producer(twin, twin.topic(), 1)
    producer.init()
    _committed(producer)
    fields = {"transactional_id": producer.name, **producer.owner(epoch=producer.epoch - 1)}
    twin.send("InitProducerId", (4, 99), transaction_timeout_ms=60_000, known=[OTHER_EPOCH_REFUSED], **fields)
    # Without a new epoch, a late batch of the second protocol would begin a transaction that nobody ends.
    producer = Producer(twin, twin.topic(), 2)
    producer.write()
    twin.send("EndTxn", 4, transactional_id=producer.name, committed=True, **producer.owner())
    producer.describe(known=[EPOCH_RAISED])


def _only_state(response: Struct) -> None:
    response["transaction_states"] = [{"transaction_state": response.transaction_states[0].transaction_state}]


@scenario()
def abort_by_an_operator(twin: Twin) -> None:
    def mark(producer: Producer, version: Any = (0, 99), known: Sequence[Known] = (), **other: Any) -> None:
        topics = [{"name": producer.topic.name, "partition_indexes": [0]}]
        marker = {**producer.owner(), "topics": topics, "coordinator_epoch": 1000, **other}
        twin.send("WriteTxnMarkers", version, markers=[marker], known=known)

    for version, protocol in itertools.product(twin.versions("WriteTxnMarkers"), (1, 2)):
        producer = Producer(twin, twin.topic(), protocol)
        producer.init()
        _committed_and_ongoing(producer)
        mark(producer, version, producer_epoch=producer.epoch - 1)
        mark(producer, version, coordinator_epoch=-1)
        for name, indexes in ((producer.topic.name, [-1, 1]), (twin.name("missing"), [0]), ("", [0]), ("", [])):
            mark(producer, version, topics=[{"name": name, "partition_indexes": indexes}])
        twin.send("WriteTxnMarkers", version, markers=[])
        read(twin, producer.topic)
        mark(producer, version)
        wanted = [{"topic": producer.topic.name, "partitions": [{"partition_max_bytes": 1 << 20}]}]
        twin.send("Fetch", (4, 12), isolation_level=1, topics=wanted, loose=["producer_epoch"])
        # Kafka reports a commit, and has aborted its records.
        fields = {"transactional_id": producer.name, "committed": True, **producer.owner()}
        twin.send("EndTxn", (2, 4) if protocol == 1 else 5, known=[ABORTED_EVERYWHERE], **fields)
    producer = Producer(twin, twin.topic(), 1)
    producer.write()
    mark(producer, transaction_result=True, known=[NO_COMMIT])


@scenario()
def random_transactions(twin: Twin) -> None:
    topic = twin.topic()
    producers = [Producer(twin, topic, protocol) for protocol in (1, 1, 2, 2)]
    for _ in range(40 if twin.is_short else 300):
        if twin.has_differed():
            return
        producer = twin.random.choice(producers)
        step = twin.random.choice(("write", "write", "write", "commit", "abort", "renew", "take over", "read"))
        if step == "write":
            producer.write()
        elif step in ("commit", "abort"):
            producer.end(step == "commit")
        elif step == "read":
            read(twin, topic)
        else:
            producer.init(**({} if step == "renew" else {"id": -1, "epoch": -1}))
    read(twin, topic)


@scenario(known=[MAY_ABORT, FENCED], slow=True)
def timeouts(twin: Twin) -> None:
    for protocol, request in itertools.product((1, 2), ("init", "write", "commit", "abort")):
        twin.case(f"protocol {protocol}, {request}")
        topic = twin.topic()
        producer = Producer(twin, topic, protocol, timeout_ms=2000)
        producer.write()
        producer.describe(["CompleteAbort"])
        read(twin, topic)
        if request in ("commit", "abort"):
            producer.end(request == "commit")
        else:
            getattr(producer, request)()


@scenario()
def odd_ids_and_timeouts(twin: Twin) -> None:
    def init(name: str | None, timeout_ms: int = 60_000, **more: Any) -> None:
        twin.send("InitProducerId", (3, 99), transactional_id=name, transaction_timeout_ms=timeout_ms, **more)

    for timeout_ms in (-1, 0, 1, 900_000, 900_001, 2**31 - 1):
        init(twin.name("timeout"), timeout_ms)
        init(None, timeout_ms)
    for number, (id, epoch) in enumerate(((5, -1), (-1, 0), (5, 3), (-2, -2))):
        init(twin.name(f"new-{number}"), producer_id=id, producer_epoch=epoch)
        init(None, producer_id=id, producer_epoch=epoch)
    for name in ("", twin.name(" "), twin.name("ü/*"), twin.name("x" * 238), twin.name("x" * 239), twin.name("\n")):
        twin.case(repr(name[-10:]))
        known = [ID_REFUSED] if len(name) > 249 or "\n" in name else []
        owner = {"transactional_id": name, "producer_id": 5, "producer_epoch": 0, "known": known}
        twin.send("DescribeTransactions", transactional_ids=[name], known=known)
        twin.send("EndTxn", **owner)
        twin.send("AddOffsetsToTxn", group_id=twin.name("group"), **owner)
        init(name, known=known)


@scenario()
def refusal_at_a_limit_is_logged(twin: Twin) -> None:
    """The response has no field for a reason. The log has at most one such line per second."""

    def is_logged() -> bool:
        twin.send("InitProducerId", 4, transactional_id=twin.name("id"), transaction_timeout_ms=2**31 - 1)
        return "transaction.max_timeout" in twin.flowstone_log()

    wait_for("the name of the limit in Flowstone's log", is_logged, timeout=10)


@scenario()
def odd_partitions_and_groups(twin: Twin) -> None:
    topic = twin.topic(partitions=2)
    known = {"name": topic.name, "partitions": [1]}
    for topics in (
        [],
        [{"name": topic.name}],
        [{"name": topic.name, "partitions": [0, 2, -1]}],
        [{"name": topic.name, "partitions": [0, 0]}],
        [known, known],
        *([known, {"name": name, "partitions": [0]}] for name in ("", twin.name("missing"), twin.name("a b"))),
        *([{"name": name, "partitions": [0]}] for name in ("__transaction_state", "__cluster_metadata")),
    ):
        twin.case(str(topics))
        producer = Producer(twin, topic, 1)
        producer.add(topics=topics)
        producer.describe()
    for group in ("", " ", twin.name("ü")):
        twin.case(repr(group))
        producer = Producer(twin, topic, 1)
        producer.add_group(group=group)
        producer.end(True)
    for name in ("", twin.name("missing"), twin.name("a b"), topic.name):
        for indexes in ([], [0, 0], [-1, 2]):
            twin.case(f"{name} {indexes}")
            twin.send("DescribeProducers", topics=[{"name": name, "partition_indexes": indexes}])


@scenario()
def listings(twin: Twin) -> None:
    topic = twin.topic()
    producers = [Producer(twin, topic, 2) for _ in HISTORIES]
    for producer, history in zip(producers, HISTORIES):
        history(producer)
    names = [producer.name for producer in producers]
    for asked in ([], names, [names[0], twin.name("missing"), names[0]]):
        twin.send("DescribeTransactions", transactional_ids=asked, known=[NO_START_TIME])
    for version in twin.versions("ListTransactions"):
        twin.send("ListTransactions", version)
        for states in (*([it] for it in STATES), ["Dead", "PrepareEpochFence"], ["ongoing", ""], ["x", "x", "Empty"]):
            twin.send("ListTransactions", version, state_filters=states)
        for ids in ([producers[1].id], [producers[0].id, producers[2].id, -1], [-1]):
            twin.send("ListTransactions", version, producer_id_filters=ids)
    for duration in (-2, 0, 3_600_000, 2**63 - 1):
        twin.case(f"duration {duration}")
        twin.send("ListTransactions", (1, 99), duration_filter=duration, known=[ONLY_OPEN_ONES])
    for pattern in ("", ".*", "id", ".*id-\\d*[02468]", "(?i).*ID.*", "\\Qtw\\E.*", "(", "(a)\\1", "(?=t).*"):
        twin.case(f"pattern {pattern}")
        twin.send("ListTransactions", (2, 99), transactional_id_pattern=pattern)

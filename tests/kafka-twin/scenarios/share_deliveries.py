"""Which records a share group delivers, and what acknowledgements, expiry and the limits do to them."""

from twin import CODECS, PAST, Batch, Known, Record, Twin, scenario

from .share_requests import (
    ACCEPT,
    BATCH_OPTIMIZED,
    CURRENT_START,
    GAP,
    RECORD_LIMIT,
    REJECT,
    RELEASE,
    RENEW,
    Range,
    Worker,
    configure,
    delivers,
    describe_offsets,
    new_group,
    offsets,
    only_deliveries,
    wait_for_lag,
    write,
)
from .transactions import Producer

LOCK, LIMIT = "share.record.lock.duration.ms", "share.delivery.count.limit"
# A fetch that only renews locks must have these fields.
RENEWING = {"is_renew_ack": True, "max_wait_ms": 0, "min_bytes": 0, "max_bytes": 0, "max_records": 0, "batch_size": 0}

FETCHED = "records of a share fetch"
CUT_BATCH = {1: delivers(FETCHED, "0x1"), 6: delivers(FETCHED, "0x1 1x1 2x1 3x1 4x1 5x1")}
GOES_ON = delivers(FETCHED, " ".join(f"{offset}x1" for offset in range(150, 200)))
FROM_LOG_START = delivers(FETCHED, "6x1 7x1")
NO_MARKERS = Known(FETCHED, "ShareFetch.*.gaps", flowstone=[])
BAD_RANGE = Known("acknowledgements", "*error_code", flowstone="INVALID_REQUEST")
NOT_LOCKED = Known("acknowledgements", "*error_code", "INVALID_REQUEST", "INVALID_RECORD_STATE")
RENEWS = Known("acknowledgements", "ShareAcknowledge.*.error_code", "INVALID_RECORD_STATE", "NONE")


@scenario()
def every_type(twin: Twin) -> None:
    for version in twin.versions("ShareAcknowledge"):
        topic = twin.topic()
        group = new_group(twin, topic).group
        worker = Worker(twin, group, topic, version=version)
        write(twin, topic, 6, 4)
        worker.fetch()
        worker.acknowledge([(0, 1, ACCEPT), (2, 5, [RELEASE, REJECT, GAP, ACCEPT])])
        wait_for_lag(twin, group, 5, 2)
        worker.fetch([(6, 6, REJECT), (9, 9, GAP)])
        worker.fetch([(2, 2, ACCEPT), (7, 8, RELEASE)], max_records=0)
        worker.fetch()
        worker.fetch_nothing([(7, 8, ACCEPT)])
        wait_for_lag(twin, group, 0, 10)


@scenario()
def contents(twin: Twin) -> None:
    topic = twin.topic()
    worker = Worker(twin, new_group(twin, topic).group, topic)
    records = [Record(None, b"key", timestamp=PAST + 5), Record(b"", b"", [(b"h", None), (b"h", b"2")]), Record()]
    for index, codec in enumerate(CODECS):
        twin.case(codec)
        write(twin, topic, Batch(records, codec=codec))
        worker.take(1)
        worker.take(2, [(3 * index, 3 * index, ACCEPT)])
    twin.case("the broker's time")
    stamped = twin.topic(configs={"message.timestamp.type": "LogAppendTime"})
    write(twin, stamped, 5)
    Worker(twin, new_group(twin, stamped).group, stamped).take(1)


@scenario()
def acquire_modes(twin: Twin) -> None:
    topic = twin.topic()
    write(twin, topic, 4, 4, 4)
    for mode in (RECORD_LIMIT, BATCH_OPTIMIZED):
        for count in (1, 4, 6, 100):
            twin.case(f"mode {mode}, {count} records")
            worker = Worker(twin, new_group(twin, topic).group, topic)
            known = [CUT_BATCH[count]] if mode == BATCH_OPTIMIZED and count in CUT_BATCH else []
            worker.fetch(max_records=count, batch_size=2, share_acquire_mode=mode, view=only_deliveries, known=known)
    twin.case("one byte")
    worker = Worker(twin, new_group(twin, topic).group, topic)
    worker.fetch(max_bytes=1, view=only_deliveries, known=[CUT_BATCH[1]])


@scenario()
def waiting_fetch(twin: Twin) -> None:
    topic = twin.topic()
    group = new_group(twin, topic).group
    first, second = Worker(twin, group, topic), Worker(twin, group, topic, "b")
    waiting = first.start_fetch()
    write(twin, topic, 2)
    waiting()
    waiting = second.start_fetch()
    first.acknowledge([(0, 1, [ACCEPT, RELEASE])])
    waiting()


@scenario()
def bad_ranges(twin: Twin) -> None:
    """The worker holds 2 to 5 and has accepted 1. Another one holds 0 and 6. Offsets 7 to 9 are not delivered."""
    cases: dict[str, list[Range]] = {
        "backwards": [(3, 2, ACCEPT)],
        "overlapping": [(2, 4, ACCEPT), (3, 5, ACCEPT)],
        "sharing one offset": [(2, 3, ACCEPT), (3, 5, ACCEPT)],
        "descending": [(4, 5, ACCEPT), (2, 3, ACCEPT)],
        "no type": [(2, 3, [])],
        "too few types": [(2, 4, [ACCEPT, ACCEPT])],
        "too many types": [(2, 2, [ACCEPT, ACCEPT])],
        "unknown type": [(2, 2, 5)],
        "negative type": [(2, 2, -1)],
        "renewal without its flag": [(2, 2, RENEW)],
        "negative offset": [(-1, -1, ACCEPT)],
        "accepted": [(1, 2, ACCEPT)],
        "of another worker": [(2, 2, ACCEPT), (5, 6, ACCEPT)],
        "not delivered": [(2, 2, ACCEPT), (8, 8, ACCEPT)],
        "beyond the end": [(20, 20, ACCEPT)],
        "all offsets": [(0, 2**63 - 1, ACCEPT)],
        "none": [],
    }
    known = dict.fromkeys(["sharing one offset", "negative offset"], BAD_RANGE)
    known |= dict.fromkeys(["beyond the end", "all offsets"], NOT_LOCKED)
    topic = twin.topic()
    write(twin, topic, 10)
    for name in twin.random.sample(list(cases), 4) if twin.is_short else cases:
        twin.case(name)
        group = new_group(twin, topic).group
        worker, other = Worker(twin, group, topic), Worker(twin, group, topic, "b")
        other.take(1)
        worker.take(5)
        other.take(1)
        worker.acknowledge([(1, 1, ACCEPT)])
        allowed = [known[name]] if name in known else []
        worker.acknowledge({0: cases[name]}, known=allowed)
        worker.take(1, {0: cases[name]}, known=allowed)
        # This succeeds only if nothing has changed.
        worker.acknowledge([(2, 5, ACCEPT)])


@scenario()
def repeated_acknowledgements(twin: Twin) -> None:
    topic = twin.topic()
    worker = Worker(twin, new_group(twin, topic).group, topic)
    worker.fetch_nothing()
    worker.acknowledge([(0, 0, ACCEPT)])
    write(twin, topic, 4)
    worker.fetch()
    for name, acks in (
        ("below the start offset", (0, 0, ACCEPT)),
        ("across the start offset", (0, 1, ACCEPT)),
        ("released", (2, 2, RELEASE)),
        ("rejected", (3, 3, REJECT)),
    ):
        twin.case(name)
        worker.acknowledge([acks])
        worker.acknowledge([acks])


@scenario()
def renewals(twin: Twin) -> None:
    topic = twin.topic()
    group = new_group(twin, topic, {LOCK: 20_000}).group
    worker, other = Worker(twin, group, topic), Worker(twin, group, topic, "b")
    write(twin, topic, 4)
    worker.fetch()
    worker.acknowledge([(0, 1, [RENEW, ACCEPT])], is_renew_ack=True)
    worker.acknowledge([(1, 1, RENEW)], is_renew_ack=True)
    worker.acknowledge([(3, 3, ACCEPT)], is_renew_ack=True)
    other.fetch_nothing()
    other.acknowledge([(0, 0, RENEW)], is_renew_ack=True)
    write(twin, topic, 1)
    worker.fetch([(0, 0, RENEW)], **RENEWING)
    for name in ("max_wait_ms", "min_bytes", "max_bytes", "max_records", "batch_size"):
        twin.case(name)
        worker.fetch([(0, 0, RENEW)], **{**RENEWING, name: 1})
        # Shows whether the refused request has used its epoch.
        worker.acknowledge()
    twin.case("version 1")
    old = Worker(twin, group, topic, "c", version=1)
    old.fetch()
    old.acknowledge([(4, 4, RENEW)])
    twin.case("turned off")
    configure(twin, group, {"share.renew.acknowledge.enable": "false"})
    worker.acknowledge([(0, 0, RENEW)], is_renew_ack=True, known=[RENEWS])


@scenario(slow=True)
def expiry(twin: Twin) -> None:
    topic = twin.topic()
    group = new_group(twin, topic, {LOCK: 1000, LIMIT: 2}).group
    first, second = Worker(twin, group, topic), Worker(twin, group, topic, "b")
    write(twin, topic, 1)
    first.fetch()
    second.fetch()
    first.acknowledge([(0, 0, ACCEPT)])
    wait_for_lag(twin, group, 0, 1)
    second.acknowledge([(0, 0, ACCEPT)])
    first.fetch_nothing()


@scenario()
def delivery_limit(twin: Twin) -> None:
    for limit, count in ((None, 1), (2, 3)):
        twin.case(f"limit {limit}, {count} records")
        topic = twin.topic()
        group = new_group(twin, topic, {LIMIT: limit} if limit else {}).group
        worker = Worker(twin, group, topic)
        write(twin, topic, count)
        for _ in range(limit or 5):
            worker.fetch()
            worker.acknowledge([(0, count - 1, RELEASE)])
        worker.fetch_nothing()
        wait_for_lag(twin, group, 0, count)


@scenario()
def near_the_delivery_limit(twin: Twin) -> None:
    topic = twin.topic()
    worker = Worker(twin, new_group(twin, topic).group, topic)
    write(twin, topic, 4)
    for _ in range(3):
        worker.fetch()
        worker.acknowledge([(0, 3, RELEASE)])
    worker.fetch(view=only_deliveries)


@scenario(slow=True)
def limit_of_locks(twin: Twin) -> None:
    topic = twin.topic()
    worker = Worker(twin, new_group(twin, topic, {"share.partition.max.record.locks": 100}).group, topic)
    write(twin, topic, 50, 50, 50, 50)
    worker.take(500)
    worker.fetch_nothing()
    worker.take(500, [(0, 49, ACCEPT)])
    twin.case("behind an unfinished record")
    worker.take(500, [(51, 149, ACCEPT)], max_wait_ms=2000, view=only_deliveries, known=[GOES_ON])


@scenario(slow=True)
def starts(twin: Twin) -> None:
    topic = twin.topic()
    write(twin, topic, *(Batch([Record(timestamp=PAST - days * 86_400_000)]) for days in (3, 2, 0, 0)))
    trim = {"name": topic.name, "partitions": [{"partition_index": 0, "offset": 1}]}
    twin.send("DeleteRecords", topics=[trim], timeout_ms=30_000)
    for reset in ("earliest", "by_duration:P1D"):
        twin.case(reset)
        Worker(twin, new_group(twin, topic, {"share.auto.offset.reset": reset}).group, topic).fetch()
    twin.case("latest")
    worker = Worker(twin, new_group(twin, topic, {"share.auto.offset.reset": "latest"}).group, topic)
    # Kafka looks for the end of the log during the first fetch.
    worker.fetch(max_wait_ms=2000)
    write(twin, topic, 1)
    worker.fetch()


@scenario()
def trimmed_records(twin: Twin) -> None:
    topic = twin.topic()
    group = new_group(twin, topic).group
    worker = Worker(twin, group, topic)
    write(twin, topic, 4, 4)
    worker.take(3)
    worker.acknowledge([(1, 1, RELEASE)])
    trim = {"name": topic.name, "partitions": [{"partition_index": 0, "offset": 6}]}
    twin.send("DeleteRecords", topics=[trim], timeout_ms=30_000)
    worker.poll(only_deliveries, [FROM_LOG_START])
    worker.acknowledge([(0, 0, ACCEPT)])


@scenario(known=[NO_MARKERS])
def transactions(twin: Twin) -> None:
    for isolation in ("read_uncommitted", "read_committed"):
        twin.case(isolation)
        topic = twin.topic()
        group = new_group(twin, topic, {"share.isolation.level": isolation}).group
        worker, producer = Worker(twin, group, topic), Producer(twin, topic, 2)
        for commits in (True, False):
            producer.write()
            producer.end(commits)
        write(twin, topic, 1)
        producer.write()
        write(twin, topic, 1)
        worker.fetch()
        producer.end(True)
        write(twin, topic, 1)
        worker.fetch()


@scenario(slow=True)
def random_acknowledgements(twin: Twin) -> None:
    topic = twin.topic()
    group = new_group(twin, topic, {LIMIT: 10, LOCK: 600_000}).group
    write(twin, topic, *(twin.random.randint(1, 30) for _ in range(60)))
    held: dict[Worker, list[int]] = {Worker(twin, group, topic, id): [] for id in "abc"}
    for _ in range(150):
        worker = twin.random.choice(list(held))
        chosen = sorted(twin.random.sample(held[worker], twin.random.randint(0, len(held[worker]))))
        acks: list[Range] = [(it, it, twin.random.choice([ACCEPT, ACCEPT, RELEASE, REJECT, GAP])) for it in chosen]
        if acks:
            worker.acknowledge(acks)
        held[worker] = [it for it in held[worker] if it not in chosen] + offsets(worker.take(twin.random.randint(1, 5)))
        if twin.has_differed():
            return
    describe_offsets(twin, group, version=1, known=[CURRENT_START])

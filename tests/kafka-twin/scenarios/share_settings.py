"""Settings of share groups, and their dead letters."""

from typing import Any

from twin import PAST, Batch, Known, Record, Struct, Topic, Twin, scenario
from twin.values import fields_named

from .group_requests import delete, list_groups
from .settings import APPEND, DELETE, GROUP, change, describe, replace
from .share_requests import (
    ACCEPT,
    GAP,
    REJECT,
    RELEASE,
    Worker,
    configure,
    describe_offsets,
    new_group,
    wait_for_lag,
    write,
)

DEAD_LETTERS, COPIES = "errors.deadletterqueue.topic.name", "errors.deadletterqueue.copy.record.enable"
TAKES_DEAD_LETTERS = {"errors.deadletterqueue.group.enable": "true"}
# Values of each setting. The first one is valid.
KEYS = {
    "share.auto.offset.reset": ["earliest", "latest", "EARLIEST", "none", "", "by_duration:PT1H", "by_duration:1"],
    "share.isolation.level": ["read_committed", "read_uncommitted", "READ_COMMITTED", "serializable"],
    "share.record.lock.duration.ms": ["1000", "3600000", " 2000 ", "999", "3600001", "0", "-1", "soon", ""],
    "share.delivery.count.limit": ["2", "10", "1", "11", "0", "1001", "1.5"],
    "share.partition.max.record.locks": ["100", "4000", "99", "4001", "0", "1000000"],
    "share.renew.acknowledge.enable": ["true", "FALSE", "1"],
    "share.session.timeout.ms": ["50000", "1", "0", "soon"],
    "share.heartbeat.interval.ms": ["6000", "1", "0"],
    "share.assignment.interval.ms": ["0", "-1", "-2"],
    "share.assignor.offload.enable": ["false", "1"],
    COPIES: ["true", " False", "1"],
    DEAD_LETTERS: ["", "dlq.missing", "missing", "__consumer_offsets", "a b"],
}

SETTINGS, LETTERS = "settings of groups", "dead letters"
MORE_VALUES = Known(SETTINGS, "AlterConfigs.responses.error_code", "INVALID_CONFIG", "NONE")
OF_OTHER_GROUPS = [Known(SETTINGS, f"*.configs[{it}.*]", flowstone="(missing)") for it in ("consumer", "streams")]
OWN_KEY = Known(SETTINGS, "*.configs[flowstone.*]", kafka="(missing)")
# `KAFKA_SETTINGS` changes the defaults of these on Kafka's broker.
WITHOUT_EFFECT = [Known(SETTINGS, f"*.configs[share.{it}*") for it in ("assign", "heartbeat")]
COMMITTED = Known(SETTINGS, "*.configs[share.isolation.level]*", "read_uncommitted", "read_committed")
BAD_TOPIC = Known(LETTERS, "*AlterConfigs.responses.error_code", "NONE", "INVALID_CONFIG")
OWN_HEADERS = Known(LETTERS, "Fetch.records.own_headers", (), ((b"origin", b"twin"),))
STAYS = Known(LETTERS, "DescribeShareGroupOffsets.*.lag", 0, 1)
GAP_REJECTS = Known("acknowledgements", "Fetch.records", kafka="(missing)")
ONLY_IN_FLOWSTONE = {
    "share.auto.offset.reset": ["EARLIEST"],
    "share.isolation.level": ["READ_COMMITTED"],
    "share.delivery.count.limit": ["1", "11"],
    "share.partition.max.record.locks": ["99", "4001"],
    "share.session.timeout.ms": ["1"],
    "share.heartbeat.interval.ms": ["1"],
}


@scenario(known=[*WITHOUT_EFFECT, COMMITTED])
def values_read_back(twin: Twin) -> None:
    group = (GROUP, twin.name("g"))
    describe(twin, group, known=[*OF_OTHER_GROUPS, OWN_KEY])
    cases = [(key, value) for key, values in KEYS.items() for value in values]
    for key, value in twin.random.sample(cases, 8) if twin.is_short else cases:
        twin.case(f"{key}={value}")
        known = [MORE_VALUES] if value in ONLY_IN_FLOWSTONE.get(key, ()) else [BAD_TOPIC] if value == "a b" else []
        if replace(twin, group, {key: value}, known=known).responses[0].error_code == "NONE":
            describe(twin, group, [key])


@scenario(known=[COMMITTED])
def life_of_settings(twin: Twin) -> None:
    topic, name = twin.topic(), twin.name("g")
    group, keys = (GROUP, name), ["share.isolation.level", "share.delivery.count.limit"]
    configure(twin, name, {keys[0]: "read_committed"}, validate_only=True)
    twin.send("ListConfigResources", 1, resource_types=[GROUP])
    configure(twin, name, {key: KEYS[key][0] for key in keys})
    twin.case("without a member")
    describe(twin, group, keys)
    twin.send("ListConfigResources", 1, resource_types=[GROUP])
    list_groups(twin, 5)
    twin.send("ShareGroupDescribe", group_ids=[name], loose=["group_epoch", "assignment_epoch"])
    twin.case("")
    configure(twin, name, {"colour": "red"})
    configure(twin, name, {keys[0]: "read_uncommitted", keys[1]: "0"})
    change(twin, group, [(APPEND, keys[1], "3")])
    change(twin, group, [(DELETE, keys[1], None), (DELETE, "colour", None)])
    describe(twin, group, keys)
    twin.case("after the group is deleted")
    member = new_group(twin, topic)
    member.leave()
    delete(twin, member.group)
    describe(twin, (GROUP, member.group), ["share.auto.offset.reset"])


def read_letters(twin: Twin, topic: Topic, count: int, **more: Any) -> None:
    """Waits for `count` records, and compares them without their batches."""

    def records(response: Struct) -> list[Struct]:
        return [record for batch in response.responses[0].partitions[0].records for record in batch.records]

    def only_records(response: Struct) -> None:
        response["records"] = records(response)
        del response["responses"]
        for record in response.records:
            # Flowstone adds this to a letter without a copy, so that `queue retry` recognizes its record.
            record["headers"] = tuple(it for it in record.headers if it[0] != b"__dlq.errors.record.checksum")
            record["own_headers"] = tuple(it for it in record.headers if not it[0].startswith(b"__dlq."))
            record["headers"] = tuple(it for it in record.headers if it not in record.own_headers)

    partitions = [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}]
    fields = {"topics": [{"topic_id": topic.id, "partitions": partitions}], "max_bytes": 1 << 20}
    twin.send("Fetch", (13, 99), until=lambda it: len(records(it)) >= count, view=only_records, **fields, **more)


@scenario(known=[OWN_HEADERS])
def dead_letters(twin: Twin) -> None:
    for copies in ("true", "false"):
        twin.case(f"copies: {copies}")
        topic, letters = twin.topic(), twin.topic(configs=TAKES_DEAD_LETTERS)
        group = new_group(
            twin, topic, {DEAD_LETTERS: letters.name, COPIES: copies, "share.delivery.count.limit": 2}
        ).group
        records = [Record(b"job %d" % it, b"key", [(b"origin", b"twin")], PAST + it) for it in range(4)]
        write(twin, topic, Batch(records, codec="gzip"))
        worker = Worker(twin, group, topic)
        worker.fetch()
        worker.acknowledge([(0, 2, [ACCEPT, REJECT, ACCEPT])])
        read_letters(twin, letters, 1)
        worker.acknowledge([(3, 3, RELEASE)])
        worker.fetch()
        worker.acknowledge([(3, 3, RELEASE)])
        read_letters(twin, letters, 2)
        wait_for_lag(twin, group, 0, 4)
    twin.case("a gap")
    write(twin, topic, 1)
    worker.fetch()
    worker.acknowledge([(4, 4, GAP)])
    wait_for_lag(twin, group, 0, 5)
    read_letters(twin, letters, 2, known=[GAP_REJECTS])


@scenario()
def odd_dead_letter_topics(twin: Twin) -> None:
    topic = twin.topic(configs=TAKES_DEAD_LETTERS)
    group = new_group(twin, topic).group
    for name, letters in (
        ("not marked", twin.topic()),
        ("compacted", twin.topic(configs={**TAKES_DEAD_LETTERS, "cleanup.policy": "compact"})),
        ("read by the group", topic),
    ):
        twin.case(name)
        configure(
            twin,
            group,
            {DEAD_LETTERS: letters.name},
            validate_only=True,
            known=[] if name == "not marked" else [BAD_TOPIC],
        )
    twin.case("missing")
    configure(twin, group, {DEAD_LETTERS: twin.name("missing")})
    write(twin, topic, 1)
    worker = Worker(twin, group, topic)
    worker.fetch()
    worker.acknowledge([(0, 0, REJECT)])
    describe_offsets(twin, group, version=1, until=lambda it: fields_named(it, "lag") != [-1], known=[STAYS])

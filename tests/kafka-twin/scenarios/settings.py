"""`DescribeConfigs`, `AlterConfigs`, `IncrementalAlterConfigs` and `ListConfigResources`."""

from typing import Any

from twin import Known, Struct, Twin, scenario

from .metadata import NO_SHARE_STATE

SET, DELETE, APPEND, SUBTRACT = range(4)
TOPIC, BROKER, LOGGER, CLIENT_METRICS, GROUP = 2, 4, 8, 16, 32
Resource = tuple[int, str]
Edit = tuple[int, str, str | None]
CLUSTER, THIS_BROKER = (BROKER, ""), (BROKER, "1")

OWN_KEY = Known("values of settings", "*.configs[flowstone.*]", kafka="(missing)")
MORE_VALUES = Known("values of settings", "*AlterConfigs.*.error_code", kafka="INVALID_CONFIG", flowstone="NONE")
INHERITED_LIST = Known("values of settings", "DescribeConfigs.*.value", kafka="delete,compact", flowstone="compact")
LARGE_BATCHES = Known("values of settings", "*[*].error_code", kafka="NONE", flowstone="INVALID_CONFIG")
ABOVE_MAJORITY = Known("`acks=all`", "*AlterConfigs.*.error_code", kafka="NONE", flowstone="INVALID_CONFIG")
NOT_OF_QUEUES = Known("settings of groups", "*AlterConfigs.*.error_code", "NONE", "INVALID_CONFIG")
FIXED = Known("broker settings", "*AlterConfigs.*.error_code", kafka="NONE")
SIZES = Known("new topics", "*AlterConfigs.*.error_code", kafka="INVALID_REQUEST", flowstone="NONE")
SAME_ON_ALL = Known("broker settings", "DescribeConfigs.*.read_only", kafka=False, flowstone=True)
IN_EFFECT = Known("broker settings", "DescribeConfigs.*.value", kafka=None)
OWN_LISTENERS = Known("broker settings", "DescribeConfigs.*listener*.value")
DERIVED = Known("broker settings", "DescribeConfigs.*listener*.config_source", kafka=4, flowstone=5)
INTERNAL = Known("internal topics", "*AlterConfigs.*.error_code", kafka="NONE", flowstone="INVALID_TOPIC_EXCEPTION")
NO_SETTINGS = Known("broker settings", "DescribeConfigs.results.configs", flowstone="(missing)")
MALFORMED = Known("malformed requests", "*.error_code", kafka="UNKNOWN_SERVER_ERROR", flowstone="INVALID_REQUEST")

LONG_MAX = str(2**63 - 1)
NOT_NUMBERS = ["", "soon", "1.5", "1e3", "0x10", str(2**63)]
FLAGS = ["true", "FALSE", " True ", "", "1"]
REPLICAS = ["", "*", "0:1", "1:1, 0:1,0:1", "0:1,", "0", "*,0:1", "-1:1"]
# For each topic setting: its name among the settings of brokers, and values. The first value is valid.
KEYS: dict[str, tuple[str | None, list[str]]] = {
    "cleanup.policy": (
        "log.cleanup.policy",
        ["delete,compact", " compact , delete", "delete,delete", "", "delete,", "x"],
    ),
    "compression.gzip.level": ("compression.gzip.level", ["1", "9", "-1", "0", "10"]),
    "compression.lz4.level": ("compression.lz4.level", ["1", "17", "0", "18"]),
    "compression.type": ("compression.type", ["zstd", "producer", " uncompressed", "", "rar"]),
    "compression.zstd.level": ("compression.zstd.level", ["22", "-131072", "23", "-131073"]),
    "delete.retention.ms": ("log.cleaner.delete.retention.ms", ["0", LONG_MAX, "-1"]),
    "errors.deadletterqueue.group.enable": (None, FLAGS),
    "file.delete.delay.ms": ("log.segment.delete.delay.ms", ["1000", "0", "-1"]),
    "flush.messages": ("log.flush.interval.messages", ["1", "0", *NOT_NUMBERS]),
    "flush.ms": ("log.flush.interval.ms", ["+05", "0", "-1"]),
    "follower.replication.throttled.replicas": (None, REPLICAS),
    "index.interval.bytes": ("log.index.interval.bytes", ["0", "-1", str(2**31)]),
    "leader.replication.throttled.replicas": (None, REPLICAS),
    "local.retention.bytes": ("log.local.retention.bytes", ["1", "-2", "-3"]),
    "local.retention.ms": ("log.local.retention.ms", ["1", "-1", "-3"]),
    "max.compaction.lag.ms": ("log.cleaner.max.compaction.lag.ms", [LONG_MAX, "1", "0"]),
    "max.decompressed.message.bytes": ("max.decompressed.message.bytes", ["2000000", "1", "0", str(2**31 - 1)]),
    "max.message.bytes": ("message.max.bytes", ["2000000", "0", "1", "-1", str(2**31)]),
    "message.timestamp.after.max.ms": ("log.message.timestamp.after.max.ms", [LONG_MAX, "0", "-1"]),
    "message.timestamp.before.max.ms": ("log.message.timestamp.before.max.ms", ["86400000", "0", "-1"]),
    "message.timestamp.type": ("log.message.timestamp.type", ["CreateTime", "LogAppendTime", "Never"]),
    "min.cleanable.dirty.ratio": (
        "log.cleaner.min.cleanable.ratio",
        ["0.010", "1", "0", ".00015", "1e-4", "1.1", "-1"],
    ),
    "min.compaction.lag.ms": ("log.cleaner.min.compaction.lag.ms", ["1", LONG_MAX, "-1"]),
    "min.insync.replicas": ("min.insync.replicas", ["1", "01", "0"]),
    "preallocate": ("log.preallocate", ["false", *FLAGS]),
    "remote.copy.lag.bytes": ("log.remote.copy.lag.bytes", ["0", "-1", "-2"]),
    "remote.copy.lag.ms": ("log.remote.copy.lag.ms", ["0", "-1", "-2"]),
    "remote.log.copy.disable": (None, FLAGS),
    "remote.log.delete.on.disable": (None, FLAGS),
    "remote.storage.enable": (None, ["false", "true"]),
    "retention.bytes": ("log.retention.bytes", ["-2", "-1", "0", LONG_MAX, str(-(2**63))]),
    "retention.ms": ("log.retention.ms", ["+0604800001", "-1", "0", " 5 ", "-2", *NOT_NUMBERS]),
    "segment.bytes": ("log.segment.bytes", ["1048576", str(2**31 - 1), "14", "-1"]),
    "segment.index.bytes": ("log.index.size.max.bytes", ["1048576", "4", "3"]),
    "segment.jitter.ms": ("log.roll.jitter.ms", ["60000", "-1"]),
    "segment.ms": ("log.roll.ms", ["604800000", "1", "99", "0", "-1"]),
    "unclean.leader.election.enable": ("unclean.leader.election.enable", FLAGS),
}
DEFAULTS = {name: values[0] for name, values in KEYS.values() if name}
THROTTLES = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"]


def named(resource: Resource, **fields: Any) -> dict[str, Any]:
    return {"resource_type": resource[0], "resource_name": resource[1], **fields}


def describe(twin: Twin, resource: Resource, keys: list[str] | None = None, version: Any = 4, **more: Any) -> Struct:
    query = named(resource, configuration_keys=keys)
    return twin.send("DescribeConfigs", version, resources=[query], **{"include_synonyms": True, **more})


def change(twin: Twin, resource: Resource, edits: list[Edit], version: Any = (0, 99), **more: Any) -> Struct:
    configs = [{"config_operation": operation, "name": key, "value": value} for operation, key, value in edits]
    return twin.send("IncrementalAlterConfigs", version, resources=[named(resource, configs=configs)], **more)


def replace(twin: Twin, resource: Resource, values: dict[str, Any], version: Any = (0, 99), **more: Any) -> Struct:
    configs = [{"name": key, "value": value} for key, value in values.items()]
    return twin.send("AlterConfigs", version, resources=[named(resource, configs=configs)], **more)


@scenario(known=[OWN_KEY])
def every_version(twin: Twin) -> None:
    topic = (TOPIC, twin.topic().name)
    describe(twin, topic)
    for version in twin.versions("AlterConfigs"):
        replace(twin, topic, {key: values[0] for key, (_, values) in KEYS.items()}, version)
        replace(twin, topic, {}, version, validate_only=True)
        describe(twin, topic)
        replace(twin, topic, {"flush.ms": "5", "retention.ms": "5"}, version)
        describe(twin, topic)
    for version in twin.versions("IncrementalAlterConfigs"):
        change(twin, topic, [(SET, "segment.ms", "5"), (DELETE, "flush.ms", None), (DELETE, "colour", "red")], version)
        change(twin, topic, [(DELETE, "retention.ms", None)], version, validate_only=True)
        change(twin, topic, [], version)
    for version in twin.versions("DescribeConfigs"):
        for keys in (None, [], ["colour"], ["retention.ms", "flush.ms", "retention.ms"]):
            describe(twin, topic, keys, version, include_synonyms=keys is None)
        describe(twin, topic, ["segment.ms"], version, include_documentation=True, loose=["documentation"])


@scenario()
def values_read_back(twin: Twin) -> None:
    topic = (TOPIC, twin.topic().name)
    cases = [(key, value) for key, (_, values) in KEYS.items() for value in values]
    for key, value in twin.random.sample(cases, 20) if twin.is_short else cases:
        replace(twin, topic, {key: value})
        describe(twin, topic, [key])
    for key, value, words in (
        ("retention.ms", "soon", "Invalid value soon for configuration retention.ms: Not a number of type LONG"),
        ("flush.messages", "0", "Value must be at least 1"),
        ("colour", "red", "Unknown topic config name: colour"),
    ):
        change(twin, topic, [(SET, key, value)], words=words)


@scenario()
def values_of_one_server(twin: Twin) -> None:
    topic = (TOPIC, twin.topic().name)
    lenient: list[dict[str, str]] = [
        {"retention.ms": "7d"},
        {"cleanup.policy": "COMPACT"},
        {"segment.bytes": "65536"},
        {"message.format.version": "3.0-IV1"},
        {"min.compaction.lag.ms": "6", "max.compaction.lag.ms": "5"},
    ]
    for values in lenient:
        replace(twin, topic, values, validate_only=True, known=[MORE_VALUES])
    replace(twin, topic, {"max.message.bytes": str(2**31 - 1)}, validate_only=True, known=[LARGE_BATCHES])
    replace(twin, topic, {"min.insync.replicas": "2"}, validate_only=True, known=[ABOVE_MAJORITY])
    change(twin, (TOPIC, "__consumer_offsets"), [(SET, "segment.ms", "9000")], validate_only=True, known=[INTERNAL])


@scenario()
def lists(twin: Twin) -> None:
    topic = (TOPIC, twin.topic().name)
    elements = {
        "cleanup.policy": ["compact", "delete", "compact,delete", "shred"],
        "leader.replication.throttled.replicas": ["0:1", "1:1", "1:1,0:1,2:1", "x"],
        "retention.ms": ["5"],
        "colour": ["red"],
    }
    for _ in range(10 if twin.is_short else 60):
        [key] = twin.random.choices(list(elements), [5, 5, 1, 1])
        change(twin, topic, [(twin.random.choice([APPEND, SUBTRACT]), key, twin.random.choice(elements[key]))])
        describe(twin, topic, [key])


@scenario(known=[OWN_KEY])
def odd_resources(twin: Twin) -> None:
    topic, missing = (TOPIC, twin.topic().name), (TOPIC, twin.name("missing"))
    valid: Edit = (SET, "retention.ms", "5")
    odd = [missing, (TOPIC, ""), (TOPIC, "a b"), (TOPIC, "__cluster_metadata"), (BROKER, "2"), (BROKER, "one")]
    for resource in (*odd, (LOGGER, ""), (LOGGER, "2"), (GROUP, ""), (0, "x"), (99, "x")):
        twin.send("DescribeConfigs", resources=[named(it, configuration_keys=None) for it in (topic, resource, topic)])
        change(twin, resource, [valid])
        replace(twin, resource, {"retention.ms": "5"})
    change(twin, missing, [valid], words=f"The topic '{missing[1]}' does not exist.")
    change(twin, missing, [(SET, "colour", "red")])
    change(twin, missing, [])
    change(twin, topic, [valid, (DELETE, "retention.ms", None)], words="duplicate config keys")
    change(twin, topic, [(SET, "retention.ms", None)], words="Null value not supported for : retention.ms")
    replace(twin, topic, {"retention.ms": None})
    change(twin, topic, [(9, "retention.ms", "5")], known=[MALFORMED])
    for api in ("AlterConfigs", "IncrementalAlterConfigs"):
        # No resource is named twice, because Kafka 4.3 never responds to that.
        twin.send(api, resources=[named(it, configs=[]) for it in (topic, missing)])
    describe(twin, topic)
    for resource in ((LOGGER, "1"), (CLIENT_METRICS, twin.name("metrics"))):
        describe(twin, resource, known=[NO_SETTINGS])
    change(
        twin,
        (GROUP, twin.name("group")),
        [(SET, "consumer.session.timeout.ms", "50000")],
        validate_only=True,
        known=[NOT_OF_QUEUES],
    )


@scenario(known=[OWN_KEY])
def defaults_of_brokers(twin: Twin) -> None:
    topic = (TOPIC, twin.topic(configs={"retention.ms": "9", "flush.ms": "9"}).name)
    describe(twin, THIS_BROKER, list(DEFAULTS), known=[SAME_ON_ALL, IN_EFFECT])
    # The other defaults would change what the topics of other scenarios keep.
    values = {**DEFAULTS, "log.cleanup.policy": "delete", "log.cleaner.delete.retention.ms": "86400001"}
    try:
        replace(twin, CLUSTER, values)
        describe(twin, CLUSTER)
        describe(twin, THIS_BROKER, list(DEFAULTS), known=[SAME_ON_ALL])
        describe(twin, topic)
        new = {"name": twin.name("heir"), "num_partitions": 1, "replication_factor": 1}
        twin.send("CreateTopics", 7, topics=[new], timeout_ms=30_000)
        change(twin, CLUSTER, [(SET, "log.cleanup.policy", "compact")])
        change(twin, topic, [(APPEND, "cleanup.policy", "compact")])
        describe(twin, topic, ["cleanup.policy"], known=[INHERITED_LIST])
    finally:
        replace(twin, CLUSTER, {})
    describe(twin, CLUSTER)


@scenario()
def settings_of_one_broker(twin: Twin) -> None:
    topic = (TOPIC, twin.topic().name)
    keys = [*THROTTLES, "log.flush.interval.messages"]
    for resource in (CLUSTER, THIS_BROKER):
        try:
            change(twin, resource, [(SET, key, "1000000000") for key in keys])
            describe(twin, resource, keys)
            describe(twin, topic, ["flush.messages"])
        finally:
            change(twin, resource, [(DELETE, key, None) for key in keys])
        describe(twin, resource, keys)
        change(twin, resource, [(SET, THROTTLES[0], "-1")], words="Value must be at least 0")
        change(twin, resource, [(SET, "node.id", "2")], words="Cannot update these configs dynamically: [node.id]")
        change(twin, resource, [(APPEND, THROTTLES[0], "1")])
        change(twin, resource, [(SET, "log.cleaner.threads", "2")], validate_only=True, known=[FIXED])
    change(twin, CLUSTER, [(SET, "log.retention.ms", "soon")], words="Not a number of type LONG")
    change(twin, THIS_BROKER, [(SET, "log.retention.ms", "5")], validate_only=True, known=[FIXED])
    for key in ("num.partitions", "default.replication.factor"):
        change(twin, CLUSTER, [(SET, key, "1")], validate_only=True, known=[SIZES])
        describe(twin, THIS_BROKER, [key])


@scenario()
def listeners(twin: Twin) -> None:
    keys = ["listeners", "advertised.listeners", "listener.security.protocol.map"]
    describe(twin, THIS_BROKER, keys, include_synonyms=False, known=[SAME_ON_ALL, OWN_LISTENERS, DERIVED])


@scenario(known=[NO_SHARE_STATE])
def resources(twin: Twin) -> None:
    twin.topic()
    for version in twin.versions("ListConfigResources"):
        for types in ([], [TOPIC], [BROKER, BROKER], [LOGGER], [CLIENT_METRICS], [GROUP], [0], [TOPIC, 3]):
            twin.send("ListConfigResources", version, resource_types=types)

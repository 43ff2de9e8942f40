"""Compares two responses field by field, and merges them into one."""

import itertools
import re
import time
import uuid
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

from .values import FLOWSTONE, KAFKA, Struct, pair

# Fields whose values each server chooses, with the kind of value. Within a kind, the values must map one to one.
MAPPED = {
    "cluster_id": "cluster id",
    "leader": "member id",
    "leader_epoch": "leader epoch",
    "member_id": "member id",
    "partition_leader_epoch": "leader epoch",
    "port": "port",
    "producer_id": "producer id",
    "topic_id": "topic id",
}
# Fields of which only the presence of a value is compared.
LOOSE = {"coordinator_epoch", "finalized_features_epoch"}
# Values that mean "none". They never map to another value.
ABSENT = (None, -1, "", b"", uuid.UUID(int=0))
# Fields that identify an element of an array. Kafka returns most arrays in the order of a hash table.
KEYS = (
    *("name", "topic", "topic_name", "group_id", "transactional_id", "resource_type", "resource_name", "pattern_type"),
    *("principal", "operation", "permission_type", "user", "mechanism", "entity_type", "entity_name", "entity"),
    *("partition", "partition_index", "partition_id", "index", "api_key", "key", "first_offset", "batch_index"),
)
# Fields that identify an element that has none of `KEYS`, or only empty ones.
MAPPED_KEYS = ("topic_id", "member_id", "producer_id")
# Arrays whose order has a meaning.
ORDERED = {"records", "synonyms"}
# Matches the names that `Twin.name` returns.
SCENARIO_PREFIX = re.compile(r"tw[0-9a-f]{8}-")
MISSING = "(missing)"


@dataclass(frozen=True)
class Difference:
    # The API and the names of the fields, as in `Fetch.responses.partitions.error_code`.
    field: str
    # The same with the keys of array elements, as in `Fetch.responses[orders].partitions[0].error_code`.
    path: str
    kafka: Any
    flowstone: Any
    # The error messages next to a differing error code.
    note: str = ""


class Mapping:
    """The values that correspond to each other in one scenario."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self._began_ms = time.time() * 1000
        self._pairs: dict[tuple[str, str, Any], tuple[Any, Any]] = {}

    def admits(self, kind: str, kafka: Any, flowstone: Any) -> bool:
        """Records that two values correspond. Returns false if one of them already corresponds to another."""
        keys, both = [(kind, KAFKA, kafka), (kind, FLOWSTONE, flowstone)], (kafka, flowstone)
        if any(self._pairs.get(key, both) != both for key in keys):
            return False
        self._pairs.update(dict.fromkeys(keys, both))
        return True

    def kafka_value(self, kind: str, side: str, value: Any) -> Any:
        """Returns Kafka's value for a value of either side; `None` if it is new."""
        return self._pairs.get((kind, side, value), (None, None))[0]

    def is_current_time(self, value: Any) -> bool:
        return isinstance(value, int) and self._began_ms - 1000 <= value <= time.time() * 1000 + 1000


class Comparison:
    """`mapped` and `loose` name fields to treat like those in `MAPPED` and `LOOSE`."""

    def __init__(self, mapping: Mapping, mapped: Collection[str], loose: Collection[str]) -> None:
        self._mapping = mapping
        self._mapped = {**MAPPED, **{name: name for name in mapped}}
        self._loose = LOOSE | set(loose)
        self.differences: list[Difference] = []

    def merge(self, field: str, path: str, kafka: Any, flowstone: Any) -> Any:
        """Collects the differences. Returns Kafka's structure, with a `Pair` wherever the values differ."""
        name = field.rpartition(".")[2]
        if isinstance(kafka, dict) and isinstance(flowstone, dict):
            return self._merge_structs(field, path, kafka, flowstone)
        if isinstance(kafka, list) and isinstance(flowstone, list) and name not in self._loose:
            return self._merge_arrays(field, path, kafka, flowstone)
        if not self._agree(name, kafka, flowstone):
            self.differences.append(Difference(field, path, kafka, flowstone))
        return pair(kafka, flowstone)

    def _agree(self, name: str, kafka: Any, flowstone: Any) -> bool:
        if name.endswith("error_message"):
            return True
        if kafka in ABSENT or flowstone in ABSENT:
            return bool(kafka == flowstone)
        if name in self._loose:
            return True
        if name in self._mapped:
            return self._mapping.admits(self._mapped[name], kafka, flowstone)
        if name == "committed_leader_epoch" and kafka != flowstone:
            return self._mapping.admits(MAPPED["leader_epoch"], kafka, flowstone)
        is_time = name.endswith(("timestamp", "time_ms"))
        return kafka == flowstone or (is_time and all(map(self._mapping.is_current_time, (kafka, flowstone))))

    def _merge_structs(self, field: str, path: str, kafka: dict[str, Any], flowstone: dict[str, Any]) -> Struct:
        for name in sorted(name for name in {*kafka, *flowstone} if name.endswith("error_code")):
            codes = kafka.get(name, "NONE"), flowstone.get(name, "NONE")
            if codes[0] != codes[1]:
                # The other fields follow from the error, so their differences are not reported.
                messages = [side.get("error_message") for side in (kafka, flowstone)]
                note = f"{messages[0]!r} / {messages[1]!r}" if any(messages) else ""
                self.differences.append(Difference(f"{field}.{name}", f"{path}.{name}", *codes, note))
                return Struct({it: _unchecked(value, flowstone.get(it, value)) for it, value in kafka.items()})
        merged = Struct()
        for name in {**kafka, **flowstone}:
            values = kafka.get(name, MISSING), flowstone.get(name, MISSING)
            merged[name] = self.merge(f"{field}.{name}", f"{path}.{name}", *values)
        return merged

    def _merge_arrays(self, field: str, path: str, kafka: list[Any], flowstone: list[Any]) -> list[Any]:
        if not any(isinstance(item, dict) for item in kafka + flowstone):
            if sorted(kafka) != sorted(flowstone):
                self.differences.append(Difference(field, path, kafka, flowstone))
            return kafka
        by_key: dict[str, tuple[list[Any], list[Any]]] = {}
        for index, (side, items) in enumerate([(KAFKA, kafka), (FLOWSTONE, flowstone)]):
            for item in items:
                key = "" if field.rpartition(".")[2] in ORDERED else self._key(side, item)
                # A list of all topics or groups also has those of other scenarios.
                if set(SCENARIO_PREFIX.findall(key)) <= {self._mapping.prefix}:
                    by_key.setdefault(key, ([], []))[index].append(item)
        merged = []
        for key in sorted(by_key, key=lambda key: (int(key), "") if key.isdigit() else (-1, key)):
            for index, both in enumerate(itertools.zip_longest(*by_key[key], fillvalue=MISSING)):
                item = self.merge(field, f"{path}[{key or index}]", *both)
                if both[0] is not MISSING:
                    merged.append(both[0] if both[1] is MISSING else item)
        return merged

    def _key(self, side: str, item: dict[str, Any]) -> str:
        parts = [item[name] for name in KEYS if item.get(name) not in (None, "")]
        if not parts:
            parts = [self._mapping.kafka_value(MAPPED[it], side, item[it]) for it in MAPPED_KEYS if it in item]
        texts = (sorted(map(str, part)) if isinstance(part, list) else part for part in parts if part is not None)
        return ",".join(map(str, texts))


def _unchecked(kafka: Any, flowstone: Any) -> Any:
    return kafka if isinstance(kafka, (dict, list)) else pair(kafka, flowstone)

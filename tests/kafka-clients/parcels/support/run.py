"""Runs one client against a new topic, and counts its bytes and requests."""

import collections
import statistics
from dataclasses import dataclass

from parcels.support.distance import Request
from parcels.support.load import RUST, VALUE_BYTES, KafkaLoad, RustLoad, Times
from parcels.support.sockets import Meter
from parcels.support.zones import Zones

PARTITIONS = 12


@dataclass(frozen=True)
class Run:
    write: Times
    # From the producer to the consumer.
    read: Times
    # Bytes for each byte of a value. The second is between clients and other racks, and unknown for the Rust client.
    between_brokers: float
    of_clients: float | None
    requests: list[Request]
    seconds: float
    # Why batches went directly: each reason's bytes for each byte of a value.
    direct: dict[str, float]

    def per_second(self) -> dict[str, float]:
        """Returns the requests to the bucket, by kind."""
        counts = collections.Counter(request.kind for request in self.requests)
        return {kind: count / self.seconds for kind, count in counts.items()}

    def median_ms(self, kind: str) -> float:
        return 1000 * statistics.median(request.seconds for request in self.requests if request.kind == kind)


def run(zones: Zones, client: str, replication: str, megabytes: float, seconds: float) -> Run:
    topic, brokers = f"{client}-{replication}-{megabytes}-{zones.gather_ms}", zones.cluster.brokers
    zones.create_topic(topic, PARTITIONS, replication)
    first = len(zones.distance.requests)
    links = Meter(zones.context, [broker.peer for broker in brokers])
    if client == RUST:
        writing = RustLoad(zones, "produce", topic, megabytes, seconds)
        write = writing.finish()
        read = RustLoad(zones, "e2e", topic, megabytes, seconds).finish()
        produced, seconds, of_clients = 2 * writing.records * VALUE_BYTES, 2 * seconds, None
    else:
        far = Meter(zones.context, [broker.kafka for broker in brokers[1:]])
        load = KafkaLoad(zones, client, topic, megabytes, seconds)
        load.wait()
        produced, write, read = load.records * VALUE_BYTES, load.times("write"), load.times("read")
        of_clients = far.read() / produced
        load.close()
    between_brokers, requests = links.read() / produced, zones.distance.requests[first:]
    direct = {row["reason"]: row["bytes"] / produced for row in zones.traffic(topic)["direct"]}
    zones.delete_topic(topic)
    return Run(write, read, between_brokers, of_clients, requests, seconds, direct)


def markdown(rows: list[list[str]]) -> str:
    """Returns a table whose first row has the headings."""
    widths = [max(map(len, column)) for column in zip(*rows)]
    rows = [rows[0], ["-" * width for width in widths], *rows[1:]]
    return "\n".join(f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows)

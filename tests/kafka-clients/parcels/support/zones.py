"""Three brokers in three racks, whose parcels go through a distant S3 server."""

import time
from typing import Any

from archive.support.bucket import Bucket
from harness import Context
from harness.cluster import Cluster
from parcels.support.distance import Distance

RACKS = ("a", "b", "c")
DEFAULT_GATHER_MS = 250
# The server holds large puts back for so many seconds after its start.
SERVER_WARM_UP = 16
# The brokers' disks keep only the newest records of a long run.
SHORT_LOG = {"segment.bytes": "32MiB", "retention.bytes": "128MiB"}


class Zones:
    def __init__(self, context: Context) -> None:
        self.context, self.gather_ms = context, DEFAULT_GATHER_MS
        self.bucket = Bucket(context)
        warm_at = time.monotonic() + SERVER_WARM_UP
        self.distance = Distance(context, self.bucket.endpoint)
        keys = self.bucket.settings(self.distance.endpoint)
        settings = {key.replace("archive.", "parcels."): value for key, value in keys.items()}
        self.cluster = Cluster(context, len(RACKS), settings, relayed=False, racks=RACKS)
        context.clusters.append(self.cluster)
        time.sleep(max(0, warm_at - time.monotonic()))

    def set_gather(self, milliseconds: int) -> None:
        self.cluster.cli("cluster", "config", "set", f"parcels.gather={milliseconds}ms")
        self.gather_ms = milliseconds

    def traffic(self, topic: str) -> dict[str, Any]:
        """Returns the topic's row of `cluster traffic`."""
        [row] = (row for row in self.cluster.json("cluster", "traffic")["topics"] if row["topic"] == topic)
        return row

    def create_topic(self, name: str, partitions: int, replication: str, settings: dict[str, str] = SHORT_LOG) -> None:
        self.cluster.create_topic(name, partitions, settings | {"flowstone.replication": replication})
        self.cluster.wait_until_healthy()

    def delete_topic(self, name: str) -> None:
        self.cluster.cli("topic", "delete", name, "--yes", "--now")

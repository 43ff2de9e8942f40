"""Iceberg's sink in a worker of Kafka Connect, with the settings that docs/build/tables.md prints."""

import json
import re

from harness import Context
from harness.cluster import Cluster
from harness.paths import REPOSITORY
from systems.support.connect_worker import Worker

from . import java, orders, readers


class Sink:
    def __init__(self, context: Context, cluster: Cluster) -> None:
        cluster.create_topic("control-iceberg")
        self._warehouse = context.path("warehouse")
        self._table = self._warehouse / "shop/orders"
        self.worker = Worker(context, java.program("AvroConverter", java.SINK), cluster)
        self.worker.wait_until_ready()

    def start(self) -> None:
        [printed] = re.findall(r"```json\n(.*?)```", (REPOSITORY / "docs/build/tables.md").read_text(), re.DOTALL)
        settings = {"iceberg.catalog.warehouse": str(self._warehouse), "iceberg.control.commit.interval-ms": 10_000}
        settings |= {f"value.converter.schema.{version}": orders.schema(version) for version in (1, 2, 3)}
        self.worker.add_connector("orders", json.loads(printed) | settings | {"value.converter": "AvroConverter"})

    def rows(self) -> int:
        try:
            version = (self._table / "metadata/version-hint.text").read_text()
            snapshots = json.loads((self._table / f"metadata/v{version}.metadata.json").read_text())["snapshots"]
        except FileNotFoundError:
            return 0
        return max((int(snapshot["summary"]["total-records"]) for snapshot in snapshots), default=0)

    def count_and_total(self) -> tuple[int, int]:
        return readers.duckdb().execute(f"SELECT count(*), sum(total) FROM iceberg_scan('{self._table}')").fetchone()

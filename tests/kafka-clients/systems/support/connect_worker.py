"""A worker of Kafka Connect in distributed mode."""

from harness import expect

from . import jvm
from .rest import Rest


class Worker:
    """The workers of one Flowstone cluster form one Connect cluster."""

    def __init__(self, context, class_path, cluster):
        port = context.free_port()
        settings = {
            "bootstrap.servers": cluster.bootstrap,
            "group.id": "connect",
            "config.storage.topic": "connect-configs",
            "offset.storage.topic": "connect-offsets",
            "status.storage.topic": "connect-status",
            "key.converter": "org.apache.kafka.connect.storage.StringConverter",
            "value.converter": "org.apache.kafka.connect.storage.StringConverter",
            "producer.enable.idempotence": "true",
            "listeners": f"http://127.0.0.1:{port}",
            # These settings only make the check faster.
            "offset.storage.partitions": 3,
            "offset.flush.interval.ms": 1000,
            "plugin.discovery": "service_load",
        }
        main = "org.apache.kafka.connect.cli.ConnectDistributed"
        self.process = jvm.start(context, "worker", class_path, main, jvm.properties(context, "worker", settings))
        self._rest = Rest(port)

    def wait_until_ready(self):
        self.process.wait_until("readiness", lambda: self._rest.serves("/health"), jvm.START_TIMEOUT)

    def add_connector(self, name, config):
        def is_added():
            status, text = self._rest.send("PUT", f"/connectors/{name}/config", config)
            # Connect returns 409 during a rebalance.
            expect(status in (200, 201, 409), f"adding {name} returned {status}: {text}")
            return status != 409

        self.process.wait_until(f"connector {name}", is_added)

    def wait_until(self, what, condition):
        """Waits for a condition. Fails at once if a connector or task has failed."""

        def holds():
            for name, connector in self._rest.get("/connectors?expand=status").items():
                for part in [connector["status"]["connector"], *connector["status"]["tasks"]]:
                    expect(part["state"] != "FAILED", f"{name} failed: {part.get('trace')}")
            return condition()

        self.process.wait_until(what, holds)

    def offsets(self, name):
        """Returns the stored offsets of a connector."""
        return [entry["offset"] for entry in self._rest.get(f"/connectors/{name}/offsets")["offsets"]]

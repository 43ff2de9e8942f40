"""A cluster of `flowstone broker` processes on loopback."""

import http.client
import json
import socket

from .outcome import TIMEOUT, expect, wait_for
from .paths import FLOWSTONE
from .relay import Relay

# These settings only make a small cluster and its groups start faster.
SETTINGS = {"cluster.internal_partitions": 3, "group.initial_delay": "0s", "log.format": "text"}


class Broker:
    """One broker. Its addresses and its data directory stay the same over restarts."""

    def __init__(self, context, id, relayed, program):
        self._context = context
        self.program = program
        self.id = id
        self.client, self.peer, self.admin, self.kafka = (f"127.0.0.1:{context.free_port()}" for _ in range(4))
        self.data = context.path(f"data-{id}")
        self.settings = {"node.id": id, "node.data_dir": self.data}
        self.settings |= {f"listen.{name}": getattr(self, name) for name in ("client", "peer", "admin", "kafka")}
        self.relay = Relay(context, self.kafka) if relayed else None
        if relayed:
            self.settings["advertise.kafka"] = self.relay.address
        # Further arguments of `flowstone broker`.
        self.arguments = []
        self.process = None
        self._runs = []

    def start(self):
        options = ["--config=/dev/null", *(f"--set={key}={value}" for key, value in self.settings.items())]
        command = [self.program, "broker", *options, *self.arguments]
        self.process = self._context.start(command, name=f"broker-{self.id}")
        self._runs.append(self.process)

    def wait_until_ready(self):
        self.process.wait_until("readiness", self.is_ready)

    def kill(self):
        """Ends the broker as `kill -9` does."""
        self.process.expect_running()
        self.process.kill()
        self.process = None

    def restart(self):
        """Kills the broker if it runs, starts it again and waits until it is ready."""
        if self.process:
            self.kill()
        self.start()
        self.wait_until_ready()

    def log(self):
        return "".join(run.errors() for run in self._runs)

    def metrics(self):
        return self._get("/metrics")[1]

    def is_ready(self):
        try:
            socket.create_connection(tuple(self.kafka.split(":")), TIMEOUT).close()
            return self._get("/readyz")[0] == 200
        except OSError:
            return False

    def _get(self, path):
        connection = http.client.HTTPConnection(self.admin, timeout=TIMEOUT)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()


class Cluster:
    """`bootstrap` has the addresses for Kafka clients, `servers` those for the `flowstone` command.

    `options` are added to every `flowstone` command. `program` runs the commands, and at first the brokers.
    `racks` has the rack of each broker. `seed_count` limits the seeds to the first brokers.
    """

    def __init__(self, context, size, settings, relayed, options=(), program=FLOWSTONE, racks=(), seed_count=None):
        self._context = context
        self.program = program
        self.options = list(options)
        self.brokers = [Broker(context, id, relayed, program) for id in range(1, size + 1)]
        self.bootstrap = ",".join(broker.relay.address if relayed else broker.kafka for broker in self.brokers)
        self.servers = ",".join(broker.client for broker in self.brokers)
        seeds = ",".join(broker.peer for broker in self.brokers[:seed_count])
        for broker, rack in zip(self.brokers, racks):
            broker.settings["node.rack"] = rack
        for broker in self.brokers:
            broker.settings |= SETTINGS | {"cluster.seeds": seeds} | settings
        self.before_start()
        for broker in self.brokers:
            broker.start()
        for broker in self.brokers:
            broker.wait_until_ready()
        self.wait_until_healthy()

    def before_start(self):
        """Lets a subclass change the settings of single brokers."""

    def broker(self, id):
        return self.brokers[id - 1]

    def command(self, *arguments):
        """Returns a `flowstone` command line for this cluster."""
        return [self.program, *arguments, *self.options, "--server", self.servers, "--timeout", f"{TIMEOUT // 2}s"]

    def cli(self, *arguments, input=""):
        """Runs a `flowstone` command that must succeed, and returns its stdout."""
        return self._context.run(self.command(*arguments), input=input)

    def json(self, *arguments):
        return json.loads(self.cli(*arguments, "-o", "json"))

    def wait_until_healthy(self):
        self.cli("cluster", "health", "--wait", f"{TIMEOUT - 10}s")

    def create_topic(self, name, partitions=1, config=None):
        options = [word for key, value in (config or {}).items() for word in ("-c", f"{key}={value}")]
        self.cli("topic", "create", name, "-p", partitions, *options)

    def records(self, topic, *options):
        """Reads a topic to its end with `flowstone consume -o json`, and returns the objects."""
        return [json.loads(line) for line in self.cli("consume", topic, "-e", "-o", "json", *options).splitlines()]

    def batches(self, topic):
        """Returns the headers of the data batches on the leader's disk, for partition 0 with a single segment."""
        id = self.json("topic", "describe", topic)["topic_id"]
        [segment] = (self.leader(topic).data / "topics" / id / "0").glob("*.log")
        shown = json.loads(self._context.run([FLOWSTONE, "debug", "segment", segment, "-o", "json"]))
        return [batch for batch in shown["batches"] if batch["kind"] == "data"]

    def partition(self, topic, partition=0):
        """Returns the partition's row of `flowstone partition list`."""
        return next(row for row in self.json("partition", "list", topic) if row["partition"] == partition)

    def leader(self, topic, partition=0):
        """Waits until a running broker leads the partition, and returns that `Broker`."""

        def running_leader():
            id = self.partition(topic, partition)["leader"]
            return id and self.broker(id).process and self.broker(id)

        return wait_for(f"a leader of {topic}/{partition}", running_leader)

    def coordinator(self, group):
        """Returns the `Broker` that coordinates an existing group."""
        return self.broker(self.json("group", "describe", group)["coordinator"])

    def committed(self, group):
        """Returns the offsets that `flowstone group lag` shows for a group with one topic, by partition."""
        rows = self.json("group", "lag", group)
        return {row["partition"]: row["committed"] for row in rows if row["committed"] is not None}

    def expect_no_crash(self):
        for broker in self.brokers:
            expect("panicked" not in broker.log(), f"broker {broker.id} panicked")
            if broker.process:
                broker.process.expect_running()

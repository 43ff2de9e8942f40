"""Starts three brokers as they run in production: in zones, on volumes, with TLS on every port, SCRAM and ACLs."""

import secrets
from pathlib import Path

from harness import Context, packages, tools
from security.support.secured import Authority, SecuredCluster
from systems.support import apache_kafka, jvm

from . import flowstone
from .servers import Server
from .sides import Side

ZONES = 3
# The user of the load. Its ACLs allow only the topics and groups whose names begin with `PREFIX`.
USER, PREFIX = "fleet", "fleet-"
# Kafka is suspended between its turns, and must not take that for a failure.
SUSPENSION_MS_MAX = 3_600_000
# The time of a compiler's thread can be read only while that thread exists.
JVM_OPTIONS = [*apache_kafka.SERVER_OPTIONS, "-XX:-UseDynamicNumberOfCompilerThreads"]


def start_flowstone(context: Context, side: Side) -> Server:
    with flowstone.volume():
        cluster = side.start(lambda program, settings: _ClusterInZones(context, ZONES, settings, program=program))
    cluster.create_user(USER)
    cluster.allow(USER, "create", "produce", "consume", "--topic", f"{PREFIX}*")
    cluster.allow(USER, "read", "--group", f"{PREFIX}*")
    login = ["--ca", cluster.ca, *cluster.login(USER)]
    return Server(cluster.bootstrap, ZONES, Server.of(cluster).pids, client_options=login)


def start_kafka(context: Context) -> Server:
    """Broker 1 is also the only controller. Brokers know each other by their certificate, as those of Flowstone do."""
    class_path, authority = tools.class_path(), Authority(context)
    store, password = context.path("kafka.pem"), context.path("password")
    store.write_text("".join(file.read_text() for file in reversed(authority.server("kafka"))))
    password.write_text(secrets.token_hex())
    tls = {"ssl.keystore.type": "PEM", "ssl.keystore.location": store}
    tls |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": authority.ca}
    clients, peers, [controller] = (addresses(context, count) for count in (ZONES, ZONES, 1))
    brokers = []
    for id, (client, peer, linked) in enumerate(zip(clients, peers, link(context, peers)), 1):
        own = {
            "node.id": id,
            "broker.rack": f"zone-{id}",
            "process.roles": "broker,controller" if id == 1 else "broker",
            "listeners": f"CLIENT://{client},PEER://{peer}" + (f",CONTROLLER://{controller}" if id == 1 else ""),
            "advertised.listeners": f"CLIENT://{client},PEER://{linked}",
            "log.dirs": context.path("kafka-data"),
        }
        file = jvm.properties(context, "kafka", _kafka_settings(controller) | tls | own)
        options = ["--cluster-id", "dGhyZWUtem9uZXMta2FmYQ", "--config", file]
        options += ["--add-scram", f"SCRAM-SHA-256=[name={USER},password={password.read_text()}]"] if id == 1 else []
        jvm.start(context, "kafka-format", class_path, "kafka.tools.StorageTool", "format", *options).finish()
        command = [packages.tool("java"), *JVM_OPTIONS, "-cp", class_path, "kafka.Kafka", file]
        with flowstone.volume():
            brokers.append(context.start(command, name="kafka"))
    for broker in brokers:
        broker.wait_for_text("Kafka Server started", jvm.START_TIMEOUT)
    as_broker = jvm.properties(context, "admin", tls | {"security.protocol": "SSL"})
    options = ["--bootstrap-server", peers[0], "--command-config", as_broker, "--add", "--producer", "--consumer"]
    options += ["--allow-principal", f"User:{USER}", "--topic", PREFIX, "--group", PREFIX]
    options += ["--resource-pattern-type", "prefixed"]
    jvm.start(context, "kafka-acls", class_path, "org.apache.kafka.tools.AclCommand", *options).finish()
    login = ["--ca", authority.ca, "--user", USER, "--password-file", password]
    return Server(",".join(clients), ZONES, [str(broker.pid) for broker in brokers], client_options=login)


def _kafka_settings(controller: str) -> dict[str, object]:
    scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
    return {
        "controller.quorum.voters": f"1@{controller}",
        "controller.listener.names": "CONTROLLER",
        "inter.broker.listener.name": "PEER",
        "listener.security.protocol.map": "CLIENT:SASL_SSL,PEER:SSL,CONTROLLER:SSL",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "listener.name.client.scram-sha-256.sasl.jaas.config": scram,
        "listener.name.peer.ssl.client.auth": "required",
        "listener.name.controller.ssl.client.auth": "required",
        # The cipher that the load's client and Flowstone's brokers choose. Java would prefer the slower AES-256.
        "ssl.cipher.suites": "TLS_AES_128_GCM_SHA256",
        # Only brokers have a certificate.
        "ssl.principal.mapping.rules": "RULE:^.+$/broker/",
        "super.users": "User:broker",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "min.insync.replicas": 2,
        "offsets.topic.num.partitions": ZONES,
        "group.initial.rebalance.delay.ms": 0,
        "broker.session.timeout.ms": SUSPENSION_MS_MAX,
        "replica.lag.time.max.ms": SUSPENSION_MS_MAX,
    }


class _ClusterInZones(SecuredCluster):
    def before_start(self) -> None:
        linked = link(self._context, [broker.peer for broker in self.brokers])
        for broker, address in zip(self.brokers, linked):
            broker.settings |= {"advertise.peer": address, "cluster.seeds": ",".join(linked)}
            broker.settings["node.rack"] = f"zone-{broker.id}"


def link(context: Context, targets: list[str]) -> list[str]:
    """Returns addresses that lead to `targets`, and add a millisecond to each round trip."""
    linked = addresses(context, len(targets))
    program = packages.go_build(Path(__file__).resolve().parent.parent / "link", ".")
    context.start([program, *map("=".join, zip(linked, targets))], name="link").wait_for_text("ready")
    return linked


def addresses(context: Context, count: int) -> list[str]:
    return [f"127.0.0.1:{context.free_port()}" for _ in range(count)]

"""One secured cluster of the shop, with the clients that are connected to it."""

import logging
import shutil
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness import Context, expect, wait_for
from harness.cluster import SETTINGS, Broker
from harness.outcome import TIMEOUT
from harness.paths import FLOWSTONE
from security.support.secured import Authority

from . import log
from .api import Api

ADMINISTRATORS = ("ops", "copier")
# The user of the shop's programs. It has only the rights that they need.
CLERK = "clerk"
FRUGAL = {
    "cluster.internal_partitions": 1,
    "storage.shards": 1,
    "storage.busy_poll": "false",
    "limits.history_bytes": 0,
}


class Certificates:
    """Users log in with certificates, because a password's check costs far more processor time."""

    def __init__(self, context: Context) -> None:
        authority = Authority(context)
        self.ca: Path = authority.ca
        self.broker: tuple[Path, Path] = authority.server("broker")
        self.users: dict[str, tuple[Path, Path]] = {user: authority.client(user) for user in (*ADMINISTRATORS, CLERK)}

    def tls(self, user: str) -> ssl.SSLContext:
        tls = ssl.create_default_context(cafile=self.ca)
        tls.load_cert_chain(*self.users[user])
        return tls


class Site:
    """`api` and `cli` act as an administrator, and `clerk` as the shop's programs."""

    def __init__(self, parent: Context, certificates: Certificates, archive: Path, size: int) -> None:
        directory = parent.path("site")
        directory.mkdir()
        self.name: str = directory.name
        self.certificates, self.archive = certificates, archive
        self._parcels = directory / "parcels"
        self._parcels.mkdir()
        self._context = parent.enter_context(Context(directory))
        self._clients: dict[str, Any] = {}
        self.brokers = [Broker(self._context, id, False, FLOWSTONE) for id in range(1, size + 1)]
        self._last_id = size
        self.api, self.clerk = self.connect("ops"), self.connect(CLERK)
        for broker in self.brokers:
            self._start(broker, seeds=self.brokers)
        self._secure()

    def _secure(self) -> None:
        self.wait_until_healthy()
        for user in ADMINISTRATORS:
            self.api.post("users", {"user": user, "no_password": True, "roles": ["admin"]})
        # Only the local socket takes this setting while no administrator has a password.
        socket = f"unix:{self.brokers[0].data}/admin.sock"
        self._context.run([FLOWSTONE, "cluster", "config", "set", "security.access=enforce", "--server", socket])
        self.id: str = self.api.get("cluster")["cluster_id"]

    def addresses(self, listener: str) -> list[str]:
        return [broker.settings[f"listen.{listener}"] for broker in self.brokers]

    @property
    def servers(self) -> str:
        return ",".join(self.addresses("client"))

    def connect(self, user: str) -> Api:
        api = Api(lambda: self.addresses("http"), self.certificates.tls(user))
        self._context.callback(api.close)
        return api

    def login(self) -> list[object]:
        """Returns the options with which `flowstone` logs in as an administrator."""
        certificate, key = self.certificates.users["ops"]
        return ["--ca", self.certificates.ca, "--cert", certificate, "--key", key, "--timeout", f"{TIMEOUT}s"]

    def cli(self, *arguments: object) -> str:
        command = [FLOWSTONE, *arguments, "--server", self.servers, *self.login()]
        return self._context.run(command, name=f"{arguments[0]}-{arguments[1]}", timeout=2 * TIMEOUT)

    def configure(self, settings: dict[str, str]) -> None:
        self.api.call("PATCH", "cluster/config", {"set": settings})

    def kafka(self, user: str = CLERK) -> dict[str, Any]:
        """Returns the settings of a Kafka client."""
        certificate, key = self.certificates.users[user]
        return {
            "bootstrap.servers": ",".join(self.addresses("kafka")),
            "security.protocol": "SSL",
            "ssl.ca.location": str(self.certificates.ca),
            "ssl.certificate.location": str(certificate),
            "ssl.key.location": str(key),
            "reconnect.backoff.max.ms": 1000,
            "logger": logging.getLogger(self.name),
        }

    def client[T](self, name: str, create: Callable[[], T]) -> T:
        """Returns a Kafka client that lasts over steps, until `stop_clients`."""
        if name not in self._clients:
            self._clients[name] = create()
        return self._clients[name]

    def stop_clients(self, *names: str) -> None:
        """Closes the named Kafka clients, or all."""
        for name in names or list(self._clients):
            self._clients.pop(name).close()

    def add_broker(self) -> Broker:
        self._last_id += 1
        broker = Broker(self._context, self._last_id, False, FLOWSTONE)
        self._start(broker, seeds=self.brokers)
        self.brokers.append(broker)
        return broker

    def wait_until_healthy(self) -> None:
        def is_healthy() -> bool:
            self.expect_no_crash()
            health = self.api.call("GET", "cluster/health", also=[409]).body
            log.info("health of %s: %s", self.name, health.get("causes", health))
            return bool(health.get("healthy")) and len(health["brokers"]) == len(self.brokers)

        wait_for(f"the health of {self.name}", is_healthy)

    def expect_no_crash(self) -> None:
        for broker in self.brokers:
            expect("panicked" not in broker.log(), f"broker {broker.id} of {self.name} panicked")
            broker.process.expect_running()

    def destroy(self) -> None:
        """Kills all brokers. Their ports stay reserved, since a copier may still dial them."""
        self.expect_no_crash()
        self.stop_clients()
        for broker in self.brokers:
            broker.kill()

    def start(self) -> None:
        """Starts the brokers again after `destroy`, with the disks that they have now."""
        for broker in self.brokers:
            broker.start()
        self.wait_until_healthy()

    def start_empty(self) -> None:
        """Starts a new cluster at the same addresses after `destroy`."""
        for broker in self.brokers:
            shutil.rmtree(broker.data)
            self._start(broker, seeds=self.brokers)
        self._secure()

    def _start(self, broker: Broker, seeds: list[Broker]) -> None:
        certificate, key = self.certificates.broker
        broker.settings |= SETTINGS | FRUGAL
        broker.settings |= {
            "cluster.seeds": ",".join(seed.peer for seed in seeds),
            "listen.http": f"127.0.0.1:{self._context.free_port()}",
            "archive.url": self.archive,
            "node.rack": f"rack-{broker.id}",
            "parcels.url": self._parcels,
            "tls.certificate": certificate,
            "tls.key": key,
            "tls.ca": self.certificates.ca,
            "tls.client_ca": self.certificates.ca,
        }
        broker.start()

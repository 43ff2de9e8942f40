"""Checks of the cluster of docker-compose.yml."""

import json
import os

from .images import BUILD_TIMEOUT, Images
from .records import (
    expect_kafka_round_trip,
    expect_read,
    expect_round_trip,
    kafka_producer,
    keyed,
    numbered,
)
from .workspace import TIMEOUT, expect, until

SERVICES = ["flowstone-1", "flowstone-2", "flowstone-3"]
FROM_HOST = ["flowstone", "--server", "localhost:7070,localhost:7170,localhost:7270"]
KAFKA_FROM_HOST = "localhost:9092,localhost:9192,localhost:9292"


def configure(images: Images, **settings: object) -> None:
    """Points `docker compose` at the project's file, with names of this run and with `settings` for every service."""
    workspace = images.workspace
    override = workspace.folder / "override.json"
    service = {"image": f"{workspace.name}-compose", **settings}
    override.write_text(json.dumps({"services": dict.fromkeys(SERVICES, service)}))
    files = os.pathsep.join([str(images.clone / "docker-compose.yml"), str(override)])
    workspace.env.update(COMPOSE_PROJECT_NAME=workspace.name, COMPOSE_FILE=files)


def clients(images: Images) -> None:
    """Kafka clients work from the host and from another container, and `flowstone` from the host."""
    _up(images)
    expect_round_trip(images.workspace, FROM_HOST, "orders")
    for topic, kcat in {
        "outside": images.kcat("host", "localhost:9092"),
        "inside": images.kcat(f"{images.workspace.name}_default", "flowstone-1:19092"),
    }.items():
        _create_topic(images, topic)
        expect_kafka_round_trip(images.workspace, kcat, topic)


def commands(images: Images) -> None:
    """`flowstone` works in each broker's container and in another one, also while a broker is down."""
    _up(images)
    inside = {service: ["docker", "compose", "exec", "-T", service, "flowstone"] for service in SERVICES}
    for service, flowstone in inside.items():
        expect_round_trip(images.workspace, flowstone, service)
    network = ["--network", f"{images.workspace.name}_default", "--volume", "/dev/null:/etc/hosts:ro"]
    other = ["docker", "run", "--rm", "--interactive", *network, images.flowstone, "--server", "localhost:7070"]
    expect_round_trip(images.workspace, other, "other")
    images.docker("compose", "stop", "flowstone-1")
    expect_read(images.workspace, [*inside["flowstone-2"], "consume", "flowstone-1", "-e"], ["0", "1", "2"])


def kill(images: Images) -> None:
    """A broker that is killed under load comes back by itself, and no acknowledged record is lost."""
    workspace, docker = images.workspace, images.docker
    _up(images)
    _create_topic(images, "orders")
    victim = docker("compose", "ps", "--quiet", "flowstone-2").strip()
    kcat = images.kcat("host", KAFKA_FROM_HOST)
    written: list[str] = []
    log = workspace.folder / "producer.log"
    with log.open("w") as output, workspace.started(kafka_producer(kcat, "orders"), output) as producer:

        def write() -> bool:
            assert producer.stdin
            expect(producer.poll() is None, f"the producer has ended:\n{log.read_text()}")
            records = numbered(str(len(written)))
            print(keyed(records), end="", file=producer.stdin, flush=True)
            written.extend(records)
            return True

        until("the first records", lambda: write() and workspace.run(*FROM_HOST, "consume", "orders", "-e"))
        # `docker kill` counts as a stop by the user, after which the engine does not restart a container.
        killer = ["run", "--rm", "--pid", "host", "--entrypoint", "sh", images.flowstone, "-c"]
        docker(*killer, f"kill -KILL {docker.inspect(victim, 'State.Pid')}")
        until("the restart", lambda: write() and docker.inspect(victim, "RestartCount") == "1")
        until("the broker to be healthy", lambda: write() and docker.health(victim) == "healthy")
        producer.communicate(timeout=TIMEOUT)
        expect(producer.returncode == 0, f"not all records were acknowledged:\n{log.read_text()}")
    _wait_for_cluster(images)
    expect_read(workspace, [*kcat, "-C", "-e", "-t", "orders"], written)
    # Without a second broker, the cluster needs the one that was killed.
    docker("compose", "kill", "flowstone-1")
    workspace.run(*FROM_HOST, "produce", "orders", "--timeout", "60s", stdin="last\n")
    expect_read(workspace, [*FROM_HOST, "consume", "orders", "-e", "--timeout", "60s"], [*written, "last"])


def down_and_up(images: Images) -> None:
    """Records and a group's offsets outlast the containers. The new containers have a read-only root."""
    workspace = images.workspace
    _up(images)
    expect_round_trip(workspace, FROM_HOST, "orders")
    images.docker("compose", "down")
    expect(not images.docker.containers(), "`docker compose down` has left containers")
    _up(images, read_only=True)
    workspace.run(*FROM_HOST, "produce", "orders", stdin="new\n")
    expect_read(workspace, [*FROM_HOST, "consume", "orders", "-e"], ["0", "1", "2", "new"])
    expect_read(workspace, [*FROM_HOST, "consume", "orders", "-e", "--group", "orders"], ["new"])


def _up(images: Images, **settings: object) -> None:
    configure(images, **settings)
    images.workspace.run("docker", "compose", "up", "--wait", "--wait-timeout", str(TIMEOUT), timeout=BUILD_TIMEOUT)
    _wait_for_cluster(images)


def _wait_for_cluster(images: Images) -> None:
    images.workspace.run(*FROM_HOST, "cluster", "health", "--wait", "2m")


def _create_topic(images: Images, topic: str) -> None:
    images.workspace.run(*FROM_HOST, "topic", "create", topic, "--partitions", "6", "-r", "3")

"""Checks of single containers."""

from .images import Images
from .records import expect_kafka_round_trip, expect_round_trip
from .workspace import expect, until

LOCKED_DOWN = ["--read-only", "--cap-drop", "ALL", "--security-opt", "no-new-privileges"]


def inside(container: str) -> list[str]:
    return ["docker", "exec", "--interactive", container, "flowstone"]


def broker(images: Images) -> None:
    """The image's own command stores records under a read-only root, and stops in order."""
    docker = images.docker
    container = docker.start(*LOCKED_DOWN, images.flowstone)
    docker.expect_health(container, "healthy")
    expect(docker("exec", container, "id", "-u").strip() == "10001", "the broker does not run as user 10001")
    expect_round_trip(images.workspace, inside(container), "orders")
    docker("stop", "--time", "30", container)
    code = docker.inspect(container, "State.ExitCode")
    expect(code == "0", f"the broker ended with {code}")


def dev(images: Images) -> None:
    """`dev` is healthy under a read-only root, and serves other containers under the name that it advertises."""
    name = images.workspace.name
    images.docker("network", "create", name)
    options = ["--name", name, "--network", name, "--env", f"FLOWSTONE_DEV_ADVERTISE={name}", "--tmpfs", "/tmp"]
    images.docker.expect_health(images.docker.start(*LOCKED_DOWN, *options, images.flowstone, "dev"), "healthy")
    other = ["docker", "run", "--rm", "--interactive", "--network", name, "--env", f"FLOWSTONE_SERVER={name}:7070"]
    expect_round_trip(images.workspace, [*other, images.flowstone], "orders")
    expect_kafka_round_trip(images.workspace, images.kcat(name, f"{name}:9092"), "greetings")


def dev_port(images: Images) -> None:
    """`dev --port 9000` is healthy, also as a cluster under a read-only root."""
    docker = images.docker
    one = docker.start("--publish", "127.0.0.1:9000:9000", images.flowstone, "dev", "--port", "9000")
    three = docker.start(*LOCKED_DOWN, "--tmpfs", "/tmp", images.flowstone, "dev", "--port", "9000", "-n", "3")
    until("dev to be ready", lambda: "localhost:9000" in docker("logs", one))
    expect_round_trip(images.workspace, ["flowstone", "--server", "localhost:9000"], "orders")
    docker.expect_health(one, "healthy")
    docker.expect_health(three, "healthy")


def unhealthy(images: Images) -> None:
    """A `dev` that hangs is unhealthy, and so is a broker that waits for the rest of its cluster."""
    docker = images.docker
    seeds = "FLOWSTONE_CLUSTER__SEEDS=127.0.0.1:7071,127.0.0.1:7171,127.0.0.1:7271"
    waiting = docker.start("--env", seeds, "--health-start-period", "1s", images.flowstone)
    hanging = docker.start("--health-retries", "1", images.flowstone, "dev")
    docker.expect_health(hanging, "healthy")
    docker("kill", "--signal", "STOP", hanging)
    until("the stopped dev to be unhealthy", lambda: docker.health(hanging) == "unhealthy")
    docker.expect_health(waiting, "unhealthy")
    expect(docker.inspect(waiting, "State.Running") == "true", "the broker has ended instead of waiting")

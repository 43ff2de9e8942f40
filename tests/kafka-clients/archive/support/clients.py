"""Starts the clients that the checks of the archive use."""

from harness import Context
from harness.clients import CLIENTS, CONFLUENT_KAFKA, PROGRAMS, python
from harness.cluster import Cluster
from harness.driver import Driver
from harness.process import Process


def driver(context: Context, name: str) -> Driver:
    """Returns a client whose group has the client's name."""
    return Driver(context, next(client for client in CLIENTS if client.name == name), {"group": name})


def teller(context: Context, cluster: Cluster, mode: str, *options: str) -> Process:
    program = python(CONFLUENT_KAFKA, PROGRAMS / "python/teller.py")
    return context.start([*program, mode, f"bootstrap={cluster.bootstrap}", *options], name="teller")

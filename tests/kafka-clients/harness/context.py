"""Owns the directory, ports and processes of one check."""

import contextlib
import itertools
import socket
from pathlib import Path

from .cluster import Cluster
from .outcome import TIMEOUT
from .process import Process


class Context(contextlib.ExitStack):
    """Leaving the context kills its processes and releases its ports."""

    def __init__(self, directory):
        super().__init__()
        self.directory = directory
        self.clusters = []
        self._numbers = itertools.count(1)

    def path(self, name):
        """Returns an unused path in the check's directory."""
        return self.directory / f"{next(self._numbers):03}-{name}"

    def free_port(self):
        """Reserves a loopback port for a server that sets SO_REUSEADDR.

        A socket stays bound to the port without listening. Linux then gives the port to no other process, even
        while the server restarts.
        """
        holder = self.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return holder.getsockname()[1]

    def start(self, command, name=None, env=None, cwd=None):
        """Starts a `Process`. `env` adds to the environment."""
        process = Process(self.path(name or Path(command[0]).name), command, env, cwd or self.directory)
        self.callback(process.kill)
        return process

    def run(self, command, input="", timeout=TIMEOUT, **options):
        """Runs a command that must succeed, and returns its stdout."""
        process = self.start(command, **options)
        process.send(input)
        return process.finish(timeout)

    def cluster(self, size=3, settings=None, relayed=False):
        """Starts a `Cluster` and waits until it is ready. `settings` maps configuration keys to values.

        With `relayed`, Kafka clients reach each broker through its `relay`.
        """
        cluster = Cluster(self, size, settings or {}, relayed)
        self.clusters.append(cluster)
        return cluster

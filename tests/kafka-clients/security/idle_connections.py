"""100 000 connections that never log in do not disturb clients that do.

The connections go to the check's own broker on loopback. Each wave is larger than the broker's limits allow.
"""

import contextlib
import itertools
import re
import resource
import socket
import struct
from pathlib import Path

from harness import Skipped, check, expect, wait_for
from harness.outcome import TIMEOUT

from .support import verification
from .support.secured import SecuredCluster

WAVES, WAVE = 50, 2000
# The clients that log in use the first address, too.
SOURCES = [f"127.0.0.{number}" for number in range(1, 6)]
# Some connections stay silent, and some stop after the header of a TLS record.
GREETINGS = [b"", b"\x16\x03\x01\x02\x00"]


def open_connection(source, address, greeting):
    connection = socket.socket()
    # A reset leaves no port in TIME_WAIT.
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.settimeout(TIMEOUT)
    connection.bind((source, 0))
    host, port = address.split(":")
    # The broker may close a connection at once.
    with contextlib.suppress(ConnectionResetError, BrokenPipeError):
        connection.connect((host, int(port)))
        connection.sendall(greeting)
    return connection


@check("security/idle-connections", default=False)
def idle_connections(context):
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files < 2 * WAVE:
        raise Skipped(f"the check needs {2 * WAVE} open files; `ulimit -Hn` allows {files}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    limits = {"limits.kafka_connections": 1024, "limits.kafka_connections_per_address": 512}
    cluster = SecuredCluster(context, 1, limits)
    cluster.create_topic("verified")
    broker = cluster.broker(1)
    process = Path(f"/proc/{broker.process.pid}")

    def open_files():
        return len(list((process / "fd").iterdir()))

    def end():
        return cluster.json("topic", "describe", "verified")["partitions"][0]["high_watermark"] or 0

    run = context.start(cluster.command("verify", "--topic", "verified", *verification.OPTIONS))
    run.wait_until("the first records", end)
    most = usual = open_files()
    kinds = itertools.cycle(itertools.product(SOURCES, (broker.client, broker.kafka, broker.admin), GREETINGS))
    for _ in range(WAVES):
        with contextlib.ExitStack() as wave:
            for kind in itertools.islice(kinds, WAVE):
                wave.enter_context(open_connection(*kind))
            # Each `end` is a new client that logs in while the wave is open.
            before = end()
            run.wait_until("more records", lambda: end() > before)
            most = max(most, open_files())
    expect(most - usual < WAVE / 2, f"the broker kept {most - usual} connections of a wave of {WAVE}")
    wait_for("the broker to close the connections", lambda: open_files() < usual + 20)
    report = verification.finish(run)
    memory = int(re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())[1]) // 1024
    figures = f"at most {most} open files and {memory} MiB, {len(broker.log().splitlines())} log lines"
    return f"{WAVES * WAVE} connections: {figures}; {report}"

"""Measures Apache Iggy with its own `iggy-bench`. With its default settings it answers without a flush."""

import os
import re
import shutil
import socket

from harness import Skipped, expect

from .cores import READ, Cores
from .turns import finish_writing

# Bytes in each of the tool's batches. Flowstone's producer fills its batches to the same size.
BATCH_BYTES = 1_000_000


def write(context, megabytes, partitions, producers):
    """Each producer writes 1000-byte records to all partitions of one topic."""
    shape = ["balanced-producer", "--partitions", partitions, "--producers", producers]
    address = _start(context)
    with Cores() as cores:
        measured = _bench(context, address, megabytes, 1000, producers, shape)
    return measured | cores.shares(megabytes / measured["MB/s"])


def write_and_read(context, megabytes, size):
    """Two producers write to one partition each. Then two consumers read one partition each."""
    address = _start(context)
    written = _bench(context, address, megabytes, size, 2, ["pinned-producer", "--streams", 2, "--producers", 2])
    finish_writing()
    with Cores() as cores:
        read = _bench(context, address, megabytes, size, 2, ["pinned-consumer", "--streams", 2, "--consumers", 2])
    return written | {"read MB/s": read["MB/s"], "read M/s": read["M/s"]} | cores.shares(megabytes / read["MB/s"], READ)


def _program(name):
    directory = os.environ.get("IGGY") or None
    if path := shutil.which(name, path=directory):
        return os.path.abspath(path)
    raise Skipped(f"`{name}` is not in {directory or '$PATH'}; set $IGGY to its directory")


def _start(context):
    # Iggy cannot bind a port that `context.free_port` holds for it.
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    settings = {"IGGY_TCP_ADDRESS": f"127.0.0.1:{port}"}
    settings |= {f"IGGY_{transport}_ENABLED": "false" for transport in ("HTTP", "QUIC", "WEBSOCKET")}
    server = context.start([_program("iggy-server"), "--with-default-root-credentials"], env=settings)

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    server.wait_until("its port is open", listens)
    return f"127.0.0.1:{port}"


def _bench(context, address, megabytes, size, clients, shape):
    options = ["--message-size", size, "--messages-per-batch", BATCH_BYTES // size]
    options += ["--message-batches", megabytes * 1_000_000 // BATCH_BYTES // clients]
    output = context.run([_program("iggy-bench"), *options, *shape, "tcp", "--server-address", address])
    result = re.search(r"MB/s, (\d+) messages/s, average .*p50 latency: (\S+) ms.*p99 latency: (\S+) ms", output)
    expect(result, f"iggy-bench printed no result:\n{output[-2000:]}")
    rate, p50, p99 = map(float, result.groups())
    return {"MB/s": rate * size / 1e6, "M/s": rate / 1e6, "p50": p50, "p99": p99}

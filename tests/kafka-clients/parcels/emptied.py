"""`flowstone verify` finds no anomaly while the bucket is emptied every second, and brokers are killed."""

import contextlib
import functools
import json
import shlex
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from archive.support.bucket import Bucket
from harness import Context, check, clients, expect_equal
from parcels.support.load import CLIENTS, JAVA, LIBRDKAFKA, PROGRAMS
from parcels.support.zones import Zones

# Number of parcels that must be loaded before and after each kill.
PROGRESS = 20
# `verify` keeps few records under way, so only large ones fill parcels.
LOAD = ["--for", "1h", "--producers", 2, "--size", 65536, "--rate", 120]


def emptied(client: str, context: Context) -> str:
    zones = Zones(context)
    cluster, distance = zones.cluster, zones.distance
    zones.create_topic("verified", len(cluster.brokers), "bucket", {})
    options = [*LOAD, "--topic", "verified", "-o", "json"]
    if program := _program(client):
        options += ["--with", shlex.join(map(str, [*program, cluster.bootstrap]))]
    verify = context.start(cluster.command("verify", *options), name="verify")

    def wait_for_parcels() -> None:
        goal = distance.count("get", 206) + PROGRESS
        verify.wait_until("loaded parcels", lambda: distance.count("get", 206) >= goal)

    with _emptying(zones.bucket):
        for broker in cluster.brokers:
            wait_for_parcels()
            broker.kill()
            wait_for_parcels()
            broker.restart()
        verify.wait_until("a get of a deleted parcel", lambda: distance.count("get", 404))
        verify.signal(signal.SIGINT)
        report = json.loads(verify.finish())
    expect_equal(report["anomalies"], [], "anomalies")
    return (
        f"`verify` passes: {report['acknowledged']} records, {len(cluster.brokers)} kills;"
        f" {distance.count('get', 206)} gets found their parcel, and {distance.count('get', 404)} did not"
    )


def _program(client: str) -> list[object]:
    if client == JAVA:
        return clients.java(clients.KAFKA, PROGRAMS / "ForVerify.java")
    if client == LIBRDKAFKA:
        return clients.python(clients.CONFLUENT_KAFKA, clients.PROGRAMS / "python/for_verify.py")
    return []


@contextlib.contextmanager
def _emptying(bucket: Bucket) -> Iterator[None]:
    ends = threading.Event()

    def empty() -> None:
        while not ends.wait(1):
            if objects := "".join(f"<Object><Key>{key}</Key></Object>" for key in bucket.files()):
                bucket.request("POST", "?delete=", "--data-binary", f"<Delete>{objects}</Delete>")

    with ThreadPoolExecutor(1) as pool:
        emptying = pool.submit(empty)
        try:
            yield
        finally:
            ends.set()
        emptying.result()


for _client in CLIENTS:
    check(f"parcels/emptied/{_client.lower()}", default=False)(functools.partial(emptied, _client))

"""Reads, appends and erasures by key."""

import os

from .broker import Broker, bare_read
from .inputs import order, written
from .kafka import Kafka, batch
from .measuring import expect, line, prints, row, until


@row(100_000)
def erase(count: int) -> None:
    b = Broker()
    b.topic("t")
    b.fill("t", count)
    floor, key = bare_read(b, "t"), order(1, count)[0]
    line("key erase --dry-run", lambda: b("key", "erase", "t", key, "--dry-run"), b, floor=floor)
    is_gone = lambda key: lambda: (b("consume", "t", "-e", "--filter", f"value.customer = {key}"), prints(0)())
    line("key erase --wait", lambda: b("key", "erase", "t", key, "--yes", "--wait"), b, floor=floor, check=is_gone(key))
    many = written("keys", (f"c-{it:06}\n" for it in range(1000)))
    line(
        "key erase --wait, 1000 keys",
        lambda: b("key", "erase", "t", "--keys-from", many, "--yes", "--wait"),
        b,
        floor=floor,
        check=is_gone("c-000500"),
    )


@row(100_000)
def keys(count: int) -> None:
    b = Broker()
    for codec in "none", "zstd":
        b.topic("t", 8, "retention.ms=-1")
        b.fill("t", count, "--compression", codec)
        floor, wanted = bare_read(b, "t"), [order(it * count // 200, count)[0] for it in range(200)]

        def build() -> None:
            b("topic", "alter", "t", "-c", "flowstone.key.index=true")
            until(
                lambda: (
                    b.metric("key_index_memory_bytes") + b.metric("key_index_bytes") > 0
                    and b.metric("key_indexes_not_ready") + b.metric("key_index_lag") == 0
                ),
                "the index",
                pause=0.1,
            )

        line(f"building the index, {codec}", build, b, floor=floor, needed=True)
        floor = line("200 requests for a session", lambda: [b.http("/session") for _ in wanted], b)
        line(
            f"200 newest records, {codec}",
            lambda: [expect(b.http(f"/topics/t/keys/{it}")["key"], it, "the key") for it in wanted],
            b,
            floor=floor,
        )
        line(
            f"200 histories, {codec}",
            lambda: [
                expect(b.http(f"/topics/t/keys/{it}/history")["records"][0]["key"], it, "the key") for it in wanted
            ],
            b,
            floor=floor,
        )
        line(
            f"200 appends if the key exists, {codec}",
            lambda: [b.http(f"/topics/t/keys/{it}", b"x", {"If-Match": "*"}, "PUT") for it in wanted],
            b,
            floor=floor,
        )
        line(
            f"200 idempotent appends, {codec}",
            lambda: [
                b.http("/topics/t/value", b"y", {"Idempotency-Key": f"{codec}-{at}"}, key=it)
                for at, it in enumerate(wanted)
            ],
            b,
            floor=floor,
        )
        line(f"key get, {codec}", lambda: b("key", "get", "t", wanted[0]), b, times=5, check=prints(1))
        line(f"verify keys, {codec}", lambda: b("verify", "keys", "t"), b)


def length_of_history(broker: Broker, limit: int) -> int:
    length, start = 0, 0
    while start is not None:
        page = broker.http("/topics/t/keys/k/history", limit=limit, **{"from": start})
        length, start = length + len(page["records"]), page["next"]
    return length


@row(100)
def long_history(count: int) -> None:
    b = Broker()
    for form in "single records", "large zstd batches":
        b.topic("t", 1, "retention.ms=-1", "flowstone.key.index=true")
        if form == "single records":
            Kafka(b).produce("t", [batch(order(1, 10)[1].encode())] * count)
        else:  # Every 500th record has the key.
            given = written("given", (f"{it if it % 500 else 'k'}|{order(it, 10)[1]}\n" for it in range(500 * count)))
            b("produce", "t", "-k", "|", "--compression", "zstd", stdin=given)
        until(lambda: b.metric("key_indexes_not_ready") + b.metric("key_index_lag") == 0, "the index", pause=0.1)
        line(f"history, {form}", lambda: expect(length_of_history(b, count), count, "records"), b, times=3)
        floor = line(f"append, {form}", lambda: b.http("/topics/t/value", b"x", key="k"), b, times=20)
        line(
            f"idempotent append, {form}",
            lambda: b.http("/topics/t/value", b"x", {"Idempotency-Key": os.urandom(8).hex()}, key="k"),
            b,
            floor=floor,
            times=20,
        )

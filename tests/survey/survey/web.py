"""Records over HTTP: searches, pages, exports and writes."""

import re
import shutil
from collections.abc import Callable
from typing import Any

from .broker import Broker, bare_read
from .inputs import BEGAN_MS, RARE, order, orders
from .kafka import Kafka, batch
from .measuring import SITE, Line, command, count_in, expect, first_group, line, prints, row


def pages(broker: Broker, topic: str, **query: Any) -> int:
    """Follows the cursor to the end, and returns the number of records."""
    found = 0
    cursor: dict[str, Any] = {}
    while True:
        page = broker.request(f"/topics/{topic}/records", **query, **cursor).read()
        found += page.count(b'{"topic":')
        if re.search(rb'"reason":"end"', page[:2000] + page[-50_000:]):
            return found
        cursor = {"cursor": first_group(rb'"cursor":"([^"]*)"', page).decode()}


def console(broker: Broker, topic: str, wanted: int, **query: Any) -> None:
    """Reads as the console's page of records does."""
    query = {"until": "end", "order": "newest", "limit": 200, "cut": 4096} | query
    broker.download(f"/topics/{topic}/records", headers={"Accept": "text/event-stream"}, **query)
    expect(count_in(SITE.folder / "out", b'{"topic":'), wanted, "records in the events")


def searches(
    count: int, partitions: int, filters: dict[str, tuple[str, int]], *flags: str
) -> tuple[Broker, Line | None]:
    b = Broker()
    b.topic("t", partitions)
    b("produce", "t", "--input", "json", *flags, stdin=orders(count, "json"))
    floor = bare_read(b, "t")
    for name, (query, found) in filters.items():
        line(
            f"consume --filter, {name}",
            lambda: b("consume", "t", "-e", "--filter", query),
            b,
            floor=floor,
            check=prints(found),
        )
        for way in ("any", "oldest") if name == "word" else ("any",):
            line(
                f"HTTP search, {name}, order={way}",
                lambda: expect(pages(b, "t", filter=query, order=way, limit=1000), found, "matches"),
                b,
                floor=floor,
            )
        line(f"console search, {name}", lambda: console(b, "t", found, filter=query), b, floor=floor)
    line("console's first page", lambda: console(b, "t", 200), b, times=3, floor=floor)
    edges = ",".join(f"@{BEGAN_MS + it * 900_000}" for it in range(81))
    line(
        "console's timeline",
        lambda: expect(len(b.http("/topics/t/offsets", at=edges)["items"]), 81, "positions"),
        b,
        times=3,
        floor=floor,
    )
    line(
        "HTTP page of 100",
        lambda: expect(len(b.http("/topics/t/records", limit=100)["records"]), 100, "records"),
        b,
        times=3,
        floor=floor,
    )
    line(
        "HTTP export",
        lambda: b.download("/topics/t/records", format="jsonl", order="any"),
        b,
        floor=floor,
        check=prints(count),
    )
    line(
        "HTTP export, by time",
        lambda: b.download("/topics/t/records", format="jsonl"),
        b,
        floor=floor,
        check=prints(count),
    )
    return b, floor


@row(100_000)
def search(count: int) -> None:
    rare = count // RARE
    b, floor = searches(
        count,
        8,
        {
            "word": ("declined", rare),
            "field": ("value.total > 9999", rare),
            "three fields": ("value.paid = true and value.quantity > 0 and value.total > 9999", rare),
            "regular expression": ("value ~ 'decl.ned'", rare),
            "key": ("key = nobody", 0),
        },
    )
    line(
        "HTTP export, CSV",
        lambda: b.download("/topics/t/records", format="csv", order="any"),
        b,
        floor=floor,
        check=prints(count + 1),
    )
    line(
        "HTTP events",
        lambda: b.download("/topics/t/records", headers={"Accept": "text/event-stream"}, until="end", order="any"),
        b,
        floor=floor,
        check=lambda: expect(count_in(SITE.folder / "out", b'{"topic":'), count, "records"),
    )
    for limit in 10_000, 1000:
        line(
            f"HTTP, all pages of {limit}", lambda: expect(pages(b, "t", limit=limit), count, "records"), b, floor=floor
        )
    line(
        "HTTP, all pages of 1000, order=any",
        lambda: expect(pages(b, "t", limit=1000, order="any"), count, "records"),
        b,
        floor=floor,
    )
    if shutil.which("grep"):
        line("grep -i in the input file", lambda: command("grep", "-i", "declined", orders(count)), check=prints(rare))


@row(50_000)
def search_wide(count: int) -> None:
    b, floor = searches(count, 100, {"word": ("declined", count // RARE)}, "--compression", "zstd")
    line("HTTP, all pages of 10000", lambda: expect(pages(b, "t", limit=10_000), count, "records"), b, floor=floor)


@row(300)
def http_writes(count: int) -> None:
    b = Broker()
    value, kafka = order(1, 10)[1].encode(), Kafka(b)
    one = batch(value)
    b.topic("t", 1)
    floor = line(
        "Kafka, single records", lambda: [kafka.produce("t", [one]) for _ in range(count)], b, check=b.has("t", count)
    )
    for name, headers in [("", lambda it: {}), (", Idempotency-Key", lambda it: {"Idempotency-Key": f"r-{it}"})]:
        b.topic("t", 1)
        line(
            f"HTTP, single records{name}",
            lambda: [b.http("/topics/t/value", value, headers(it)) for it in range(count)],
            b,
            floor=floor,
            check=b.has("t", count),
        )
    line(
        "HTTP, polls at the end",
        lambda: [
            expect(b.http("/topics/t/records", **{"from": "end"})["records"], [], "records") for _ in range(count)
        ],
        b,
        floor=floor,
    )
    line(
        "HTTP, pages of one record",
        lambda: [
            expect(b.http("/topics/t/records", limit=1, **{"from": it})["records"][0]["offset"], it, "offset")
            for it in range(count // 10)
        ],
        b,
        floor=floor,
    )
    b.topic("t")
    bulk = orders(100 * count, "json")
    floor = line(
        "produce --input json",
        lambda: b("produce", "t", "--input", "json", stdin=bulk),
        b,
        check=b.has("t", 100 * count),
    )

    def post(headers: Callable[[int], dict[str, str]]) -> None:
        with open(bulk, "rb") as file:
            for number in range(count // 10):
                body = b"".join(next(file) for _ in range(1000))
                b.request("/topics/t/records", body, {"Content-Type": "application/x-ndjson", **headers(number)}).read()

    for name, headers in [("", lambda it: {}), (", Idempotency-Key", lambda it: {"Idempotency-Key": f"b-{it}"})]:
        b.topic("t")
        line(f"HTTP, 1000 in a request{name}", lambda: post(headers), b, floor=floor, check=b.has("t", 100 * count))

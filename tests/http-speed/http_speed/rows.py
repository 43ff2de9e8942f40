"""The rows of the table. Each prepares its data, and returns two functions that measure once."""

import contextlib
import http.client
import json
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cached_property

from .programs import Broker, Browser, expect, running_broker, running_browser

VALUE_BYTES = 1000
RECORDS_PER_REQUEST = 100
# One order in this many is declined, and has a large total.
RARE = 10_000

# What is measured, and what it is compared with.
Pair = tuple[Callable[[], float], Callable[[], float]]


@dataclass(frozen=True)
class Size:
    pairs: int
    # Duration of a run that writes.
    seconds: int
    # Duration of a run beside the overview, which asks the broker every 5 s.
    overview_seconds: int
    orders: int
    # Number of topics, and of groups.
    names: int


class Lab:
    """Starts what the rows need when the first one asks for it. `stack` ends it."""

    def __init__(self, program: str, size: Size, stack: contextlib.ExitStack) -> None:
        self.program = program
        self.size = size
        self.stack = stack

    @cached_property
    def broker(self) -> Broker:
        return self.stack.enter_context(running_broker(self.program))

    @cached_property
    def browser(self) -> Browser:
        return self.stack.enter_context(running_browser())

    @cached_property
    def bench_rate(self) -> int:
        """About how many records per second `flowstone bench` writes. It takes a number of records, not a time."""
        return int(self.broker.bench("--size", VALUE_BYTES, "--records", self.size.orders)["records_per_second"])

    @cached_property
    def with_orders(self) -> Broker:
        """The broker, with the topic `orders`."""
        with (self.broker.folder / "orders").open("w") as file:
            file.writelines(f"{order(number)}\n" for number in range(self.size.orders))
        self.broker.flowstone("topic", "create", "orders")
        self.broker.shell('"$FLOWSTONE" produce orders <~/orders && rm ~/orders')
        return self.broker

    @cached_property
    def with_names(self) -> Broker:
        """A broker of its own with many topics, and a group for each that has committed an offset."""
        broker = self.stack.enter_context(running_broker(self.program))

        def create(numbers: range) -> None:
            with contextlib.closing(http.client.HTTPConnection(broker.http, timeout=60)) as connection:
                for number in numbers:
                    topic = f"topic-{number:05}"
                    reset = {"offsets": [{"topic": topic, "partition": 0, "offset": 0}]}
                    for path, body in [("topics", {"name": topic}), (f"groups/group-{number:05}/reset", reset)]:
                        headers = {"content-type": "application/json"}
                        connection.request("POST", f"/api/v1/{path}", json.dumps(body), headers)
                        answer = connection.getresponse()
                        text = answer.read().decode()
                        expect(answer.status < 300, f"POST {path}: {answer.status} {text}")

        with ThreadPoolExecutor(32) as pool:
            list(pool.map(create, (range(first, self.size.names, 32) for first in range(32))))
        broker.flowstone("cluster", "health", "--wait")
        return broker


def order(number: int) -> str:
    """Returns an order as JSON of VALUE_BYTES. The fields that searches look at come after its items."""
    is_rare = number % RARE == RARE // 10
    items = [{"sku": f"A-{(number * 31 + item) % 9973}", "count": 1 + item, "price": 9.5} for item in range(18)]
    fields = {"id": f"o-{number}", "items": items, "total": 5000 if is_rare else number % 1000}
    fields |= {"status": "declined" if is_rare else "accepted", "note": ""}
    fields["note"] = "n" * (VALUE_BYTES - len(json.dumps(fields)))
    return json.dumps(fields)


def milliseconds(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return (time.perf_counter() - began) * 1000


def bench_throughput(broker: Broker, records: int) -> float:
    return float(broker.bench("--size", VALUE_BYTES, "--records", records)["mb_per_second"])


def produce(lab: Lab) -> Pair:
    body = json.dumps({"records": [{"value": "v" * VALUE_BYTES}] * RECORDS_PER_REQUEST})
    records = lab.bench_rate * lab.size.seconds

    def over_http() -> float:
        report = lab.broker.wrk("records", body, RECORDS_PER_REQUEST, 32, lab.size.seconds)
        return report["requests"] * RECORDS_PER_REQUEST * VALUE_BYTES / 1e6 / report["seconds"]

    return over_http, lambda: bench_throughput(lab.broker, records)


def latency(lab: Lab) -> Pair:
    options = ["--size", VALUE_BYTES, "--in-flight", 1, "--records", 1000 * lab.size.seconds]
    return (
        lambda: lab.broker.wrk("value", order(0), 1, 1, lab.size.seconds)["p50_ms"],
        lambda: lab.broker.bench(*options)["latency_ms"]["p50"],
    )


def search(lab: Lab, condition: str) -> str:
    return lab.with_orders.curl(
        "topics/orders/records?format=jsonl", "--get", "--data-urlencode", f"filter={condition}"
    )


def reading(lab: Lab, read: Callable[[], str], prints_matches: bool = True) -> Callable[[], float]:
    """Returns a function that measures how many MB/s of the orders `read` gets through."""
    matches = len(range(RARE // 10, lab.size.orders, RARE)) if prints_matches else 0

    def checked() -> None:
        lines = len(read().splitlines())
        expect(lines == matches, f"{lines} orders were found, not {matches}")

    return lambda: lab.size.orders * VALUE_BYTES / 1e3 / milliseconds(checked)


def word(lab: Lab) -> Pair:
    broker, script = lab.with_orders, '"$FLOWSTONE" consume orders -e >/dev/null'
    return reading(lab, lambda: search(lab, "declined")), reading(lab, lambda: broker.shell(script), False)


def field(lab: Lab) -> Pair:
    broker, script = lab.with_orders, """"$FLOWSTONE" consume orders -e | jq -c 'select(.total > 1000)'"""
    return reading(lab, lambda: search(lab, "value.total > 1000")), reading(lab, lambda: broker.shell(script))


def beside_search(lab: Lab) -> Pair:
    broker = lab.with_orders

    def p99() -> float:
        options = ["--size", VALUE_BYTES, "--rate", 2000, "--records", 2000 * lab.size.seconds]
        return float(broker.bench(*options)["latency_ms"]["p99"])

    def during_search() -> float:
        done = threading.Event()

        def keep_searching() -> None:
            while not done.is_set():
                search(lab, "value.total > 1000")

        with ThreadPoolExecutor(1) as pool:
            searching = pool.submit(keep_searching)
            try:
                return p99()
            finally:
                done.set()
                searching.result()

    return during_search, p99


def overview(lab: Lab) -> Pair:
    # Both brokers are new, so that they differ in nothing else.
    watched, bare = (lab.stack.enter_context(running_broker(lab.program, has)) for has in (True, False))
    records = lab.bench_rate * lab.size.overview_seconds

    def with_overview() -> float:
        lab.browser.open(watched, "#/overview", "main:has(h1):not(:has(.loading))")
        throughput = bench_throughput(watched, records)
        lab.browser.close_tabs()
        return throughput

    return with_overview, lambda: bench_throughput(bare, records)


def listing(broker: Broker, kind: str) -> Callable[[], float]:
    return lambda: milliseconds(lambda: broker.flowstone(kind, "list"))


def first_rows(lab: Lab) -> Pair:
    broker = lab.with_names

    def on_screen() -> float:
        took = lab.browser.open(broker, "#/topics", 'main a[href*="topics/topic-"]')
        lab.browser.close_tabs()
        return took

    return on_screen, listing(broker, "topic")


def first_page(lab: Lab, kind: str) -> Pair:
    broker = lab.with_names

    def get() -> None:
        page = json.loads(broker.curl(f"{kind}s"))
        expect(page["total"] == lab.size.names and not page["missing"], f"{page['total']} {kind}s: {page['missing']}")

    return lambda: milliseconds(get), listing(broker, kind)


@dataclass(frozen=True)
class Row:
    what: str
    against: str
    unit: str
    # The ratio to reach: at least this for MB/s, at most this for ms.
    goal: float | None
    prepare: Callable[[Lab], Pair]
    tools: tuple[str, ...] = ("curl",)


ROWS = {
    "produce": Row("produce, 100 records per request", "`flowstone bench`", "MB/s", 0.4, produce, ("wrk",)),
    "latency": Row("produce one by one, p50", "`flowstone bench --in-flight 1`", "ms", 2, latency, ("wrk",)),
    "word": Row("search for a word", "`consume -e >/dev/null`", "MB/s", 0.7, word),
    "field": Row("search for a field", "`consume -e` piped into `jq`", "MB/s", 3, field, ("curl", "jq")),
    "beside-search": Row("a gRPC producer's p99 during a search", "without the search", "ms", 1.5, beside_search),
    "overview": Row(
        "gRPC throughput with history and an open overview", "without both", "MB/s", 0.98, overview, ("node",)
    ),
    "first-rows": Row("first topics on screen, empty cache", "`flowstone topic list`", "ms", 3, first_rows, ("node",)),
    "topics": Row("`GET topics`", "`flowstone topic list`", "ms", None, lambda lab: first_page(lab, "topic")),
    "groups": Row("`GET groups`", "`flowstone group list`", "ms", None, lambda lab: first_page(lab, "group")),
}

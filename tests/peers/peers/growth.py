"""The command `run cores`: how the rate of one broker grows with its cores."""

import argparse
import functools
import json
import os
import statistics
from pathlib import Path

from harness import Context, Failed, expect
from harness.cluster import Cluster

from . import command
from .cores import Cores
from .fleet import Figures
from .flowstone import RELAXED
from .table import markdown, spread
from .turns import finish_writing, say
from .usage import on_cores

LOADS = {
    "small": "for each core, 16 writers that wait for each record of 500 B; thousands per second",
    "bulk": "for each core, a producer at full load with records of 1000 B; MB/s",
    "read": "for each core, a consumer of those records, from the page cache; MB/s",
}
UNITS = {"small": "small writes, 1000/s", "bulk": "bulk writes, MB/s", "read": "reads, MB/s"}
# For each of the broker's cores, at scale 1. Each has a client process and a topic, because `bench` has four threads.
SMALL_RECORDS, BULK_RECORDS, PARTITIONS, WRITERS = 20_000, 1_000_000, 8, 16
RATE, BROKER, CLIENTS, DISK = "rate", "broker busy, %", "clients busy, %", "disk busy, %"
# Percent of the time from which cores or the disk count as the limit.
BUSY_FROM = 85
TIMEOUT = 600


def main(arguments: list[str]) -> int:
    parser = command.parser("cores", "Measures one broker on 1, 2, 4, ... cores. Its clients get the others.", LOADS)
    add = parser.add_argument
    add("--turns", type=command.positive(int), default=3, help="with each number of cores (default: 3)")
    add("--scale", type=command.positive(float), default=1, help="factor for the amounts; 1 is 1 GB for each core")
    add("--cores", type=command.positive(int), nargs="+", metavar="N", help="the broker's (default: up to half of all)")
    add("--relaxed", action="store_true", help="answer before the flush, if the disk would be the limit")
    options = command.parse(parser, arguments, LOADS)
    cores = _siblings_together(os.sched_getaffinity(0))
    counts = sorted(set(options.cores or _counts(len(cores))))
    if counts[-1] >= len(cores):
        parser.error(f"this process may use {len(cores)} cores, and the clients need one besides the broker's")
    measures = {f"{count} of {len(cores)} cores": functools.partial(_turn, cores, count, options) for count in counts}
    try:
        with command.turns_in(options.dir, options.turns) as turns:
            taken = list(turns.take(has_warm_up=False, **measures).values())
    except Failed as failure:
        say(f"FAILED: {failure}")
        return 1
    columns = ["load", "broker's cores", RATE, f"to that on {counts[0]}", BROKER, CLIENTS, DISK, "limit"]
    rows = [_row(load, count, series, taken[0]) for load in options.parts for count, series in zip(counts, taken)]
    print(markdown(columns, rows))
    if len(counts) == 1 and not options.cores:
        print(f"\nThis shows no growth: the clients need half of the {len(cores)} cores. Use a machine with 4 or more.")
    return 0


def _counts(available: int) -> list[int]:
    most = max(available // 2, 1)
    return [*(1 << power for power in range(most.bit_length())), most]


def _siblings_together(cores: set[int]) -> list[int]:
    """Orders the kernel's cores so that broker and clients share as few real cores and sockets as possible."""

    def place(core: int) -> list[int]:
        topology = Path(f"/sys/devices/system/cpu/cpu{core}/topology")
        files = [topology / "physical_package_id", topology / "core_id"]
        return [*(int(file.read_text()) for file in files if file.exists()), core]

    return sorted(cores, key=place)


def _turn(cores: list[int], count: int, options: argparse.Namespace, context: Context) -> Figures:
    with on_cores(cores[:count]):
        cluster = context.cluster(1)
    small = ["--size", 500, "--records", max(WRITERS, round(options.scale * SMALL_RECORDS))]
    bulk = ["--size", 1000, "--records", max(1, round(options.scale * BULK_RECORDS))]
    # The topics' names, the benchmark with its options, and the unit of the rate.
    steps = {
        "small": ("small", ["produce", *small, "--producers", WRITERS, "--in-flight", 1], "records", 1e3),
        "bulk": ("bulk", ["produce", *bulk], "bytes", 1e6),
        "read": ("bulk", ["consume", *bulk], "bytes", 1e6),
    }
    needed = {*options.parts, *(["bulk"] if "read" in options.parts else [])}
    figures: Figures = {}
    for load, (prefix, bench, amount, unit) in steps.items():
        if load not in needed:
            continue
        topics = [f"{prefix}-{number}" for number in range(count)]
        for topic in topics if load != "read" else ():
            cluster.cli("topic", "create", topic, "-p", PARTITIONS, *(RELAXED if options.relaxed else ()))
        finish_writing()
        with Cores() as watched, on_cores(cores[count:]):
            reports = _bench_each(context, cluster, topics, bench)
        seconds = max(report["seconds"] for report in reports)
        measured = {RATE: sum(report[amount] for report in reports) / unit / seconds}
        measured |= _busy(watched.shares(seconds), count, len(cores) - count)
        figures |= {f"{load}: {name}": value for name, value in measured.items()}
    return figures


def _bench_each(context: Context, cluster: Cluster, topics: list[str], bench: list[object]) -> list[Figures]:
    clients = [context.start(cluster.command("bench", *bench, "--topic", topic, "-o", "json")) for topic in topics]
    return [json.loads(client.finish(TIMEOUT)) for client in clients]


def _busy(shares: Figures, of_broker: int, of_clients: int) -> Figures:
    """Turns shares of the whole machine into shares of the cores that each part may use."""
    expect(shares, "a load has ended too soon to see what limits it; raise --scale")

    def busy(part: str, cores: int) -> float:
        return (shares[f"{part}: own code"] + shares[f"{part}: kernel"]) * (os.cpu_count() or 1) / cores

    return {BROKER: busy("servers", of_broker), CLIENTS: busy("the rest", of_clients), DISK: shares[DISK]}


def _row(load: str, count: int, series: dict[str, list[float]], fewest: dict[str, list[float]]) -> list[str]:
    rates = series[f"{load}: {RATE}"]
    growth = [rate / first for rate, first in zip(rates, fewest[f"{load}: {RATE}"])]
    busy = [statistics.median(series[f"{load}: {name}"]) for name in (BROKER, CLIENTS, DISK)]
    parts = ("the broker's cores", "**the clients**", "**the disk**")
    limit = ", ".join(part for part, share in zip(parts, busy) if share >= BUSY_FROM) or "none is busy: waits"
    return [UNITS[load], str(count), spread(rates), spread(growth), *(f"{share:.0f}" for share in busy), limit]

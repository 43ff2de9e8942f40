"""The command `run instructions`: counts a record's instructions, and fails if they have outgrown their budget.

The count must not depend on how fast or how busy the machine is. So all that time would decide is fixed here:

- Timers: the brokers' clock nearly stands still (`slow_clock.c`), and they do not poll.
- Batching: in each round, every writer sends one record while the brokers are suspended.
- Races: one broker runs at a time, on one core, until all its threads sleep. A woken thread waits for the running one.
"""

import json
import mmap
import os
import platform
import re
import shlex
import signal
import statistics
import struct
import time
from pathlib import Path

from harness import Context, Failed, Skipped, expect, packages
from harness.cluster import Broker, Cluster
from harness.outcome import TIMEOUT
from harness.paths import FLOWSTONE

from . import command
from .sides import OURS, Side
from .table import markdown, spread
from .turns import say
from .usage import on_cores, threads
from .wire import Producer

BUDGET = Path(__file__).resolve().parent.parent / "instructions.json"
GROWTH_MAX = 1 / 20
SIZES = {"one": 1, "three": 3}
PARTS = {"one": "one broker", "three": "three brokers together, with three replicas"}
TOPIC = "counted"
# Each writer has its own partition. Each of three brokers leads two.
WRITERS = 6
# The result is the median of the blocks, so a rare piece of upkeep does not count. A first block warms up.
BLOCKS, ROUNDS = 7, 8
SETTINGS = {"storage.busy_poll": "false"}


def main(arguments: list[str]) -> int:
    parser = command.parser("instructions", "Counts a record's instructions with callgrind.", PARTS)
    add = parser.add_argument
    add("--budget", type=Path, default=BUDGET, metavar="FILE", help="(default: tests/peers/instructions.json)")
    add("--write", action="store_true", help="make the counts the new budget")
    add("--profiles", type=Path, metavar="FOLDER", help="keep one block of each broker, for `callgrind_annotate`")
    options = command.parse(parser, arguments, PARTS)
    budgets = json.loads(options.budget.read_text()) if options.budget.exists() else {}
    budget = budgets.setdefault(platform.machine(), {})
    try:
        if not options.write and not all(name in budget for name in options.parts):
            expect(any(budgets.values()), f"{options.budget} has no budget; create one with --write")
            raise Skipped(f"{options.budget.name} has no budget for {platform.machine()}; --write adds one")
        with command.turns_in(options.dir, 1) as turns:
            blocks = {}
            for name in options.parts:
                with turns.context() as context:
                    blocks[name] = _count(context, SIZES[name], options.profiles)
    except Skipped as reason:
        print(f"SKIPPED: instructions are not counted: {reason}")
        return 0
    except Failed as failure:
        say(f"FAILED: {failure}")
        return 1
    if options.write:
        budget |= {name: round(statistics.median(counts)) for name, counts in blocks.items()}
        options.budget.write_text(json.dumps(budgets, indent=2) + "\n")
    return _judge(blocks, budget)


def _judge(blocks: dict[str, list[float]], budget: dict[str, int]) -> int:
    growth = {name: statistics.median(counts) / budget[name] - 1 for name, counts in blocks.items()}
    rows = [[PARTS[name], spread(blocks[name]), str(budget[name]), f"{growth[name]:+.1%}"] for name in blocks]
    print(markdown(["a record on", "instructions", "budget", "growth"], rows))
    if max(growth.values()) >= GROWTH_MAX:
        say("FAILED: a count has grown by a twentieth. --profiles shows where; if it is worth it, use --write")
        return 1
    if min(growth.values()) <= -GROWTH_MAX:
        say("A count has shrunk by a twentieth. Keep that gain with --write.")
    return 0


def _count(context: Context, size: int, profiles: Path | None) -> list[float]:
    """Returns the instructions of all brokers for each record, once for each block."""
    clock = _Clock(context)
    wrapper = _under_callgrind(context, clock)
    cluster = Side(OURS, FLOWSTONE, SETTINGS).start(lambda _, settings: _Counted(context, size, settings, wrapper))
    producers = _producers(context, cluster)
    clock.slow_down()
    for broker in cluster.brokers:
        _run_until_asleep(broker)
    for _ in range(1 + BLOCKS):
        clock.begin_block()
        for _ in range(ROUNDS):
            _round(cluster, producers)
    # A broker notices the end of a block when it next runs.
    clock.begin_block()
    _round(cluster, producers)
    # A broker's first file is empty, and its second has the warm-up.
    files = [[_dump(context, broker, number) for broker in cluster.brokers] for number in range(3, 3 + BLOCKS)]
    if profiles:
        profiles.mkdir(parents=True, exist_ok=True)
        for broker, file in zip(cluster.brokers, files[-1]):
            (profiles / f"callgrind.{broker.id}-of-{size}").write_bytes(file.read_bytes())
    return [sum(map(_instructions, of_block)) / ROUNDS / WRITERS for of_block in files]


class _Clock:
    """Writes the file that `slow_clock.c` reads."""

    def __init__(self, context: Context) -> None:
        self.path = context.path("clock")
        self.path.write_bytes(bytes(struct.calcsize("qq")))
        with self.path.open("r+b") as file:
            self._numbers = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")

    def slow_down(self) -> None:
        # The moment lies ahead, so that no broker has read a later time, and sees its clock go back.
        ahead = 0.1
        self._numbers[0] = time.monotonic_ns() + int(ahead * 1e9)
        time.sleep(ahead)

    def begin_block(self) -> None:
        self._numbers[1] += 1


class _Counted(Cluster):
    """Its brokers start through `wrapper`, and see one core on any machine."""

    def __init__(self, context: Context, size: int, settings: dict[str, object], wrapper: Path) -> None:
        self._wrapper = wrapper
        with on_cores([max(os.sched_getaffinity(0))]):
            super().__init__(context, size, settings, relayed=False)

    def before_start(self) -> None:
        for broker in self.brokers:
            broker.program = self._wrapper


def _under_callgrind(context: Context, clock: _Clock) -> Path:
    """Returns a script that takes the place of $FLOWSTONE."""
    valgrind = Path(packages.tool("valgrind"))
    headers, source = valgrind.resolve().parent.parent / "include", Path(__file__).with_name("slow_clock.c")
    if not (headers / "valgrind/callgrind.h").exists():
        raise Skipped(f"valgrind's headers are not in {headers}")
    build = [packages.tool("cc"), packages.C_STANDARD, "-O2", "-shared", "-fPIC", f"-I{headers}"]
    build += ["-o", "slow_clock.so", source, "-ldl"]
    library = packages.cached("slow_clock", [source], lambda context: context.run(build)) / "slow_clock.so"
    words = [packages.tool("chrt"), "--batch", 0, "env", f"LD_PRELOAD={library}", f"SLOW_CLOCK_FILE={clock.path}"]
    words += [valgrind, "--tool=callgrind", "--instr-atstart=no", "--vgdb=no", "--quiet", FLOWSTONE]
    script = context.path("counted-flowstone")
    script.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, words))} "$@"\n')
    script.chmod(0o755)
    return Path(script)


def _producers(context: Context, cluster: Cluster) -> list[Producer]:
    size = len(cluster.brokers)
    cluster.cli("topic", "create", TOPIC, "-p", WRITERS, "-r", size)
    cluster.wait_until_healthy()
    producers = []
    for partition in range(WRITERS):
        leader = cluster.brokers[partition % size]
        if cluster.leader(TOPIC, partition) is not leader:
            cluster.cli("partition", "transfer-leader", TOPIC, partition, "--to", leader.id)
        producers.append(Producer(context, leader.kafka, TOPIC, partition))
    # The first records need timers: they wake the replicas, and make the journal create its files.
    for _ in range(ROUNDS):
        for producer in producers:
            producer.send_record()
        for producer in producers:
            producer.expect_acknowledgement()
    return producers


def _round(cluster: Cluster, producers: list[Producer]) -> None:
    for producer in producers:
        producer.send_record()
    deadline = time.monotonic() + TIMEOUT
    while not all(producer.has_answer() for producer in producers):
        expect(time.monotonic() < deadline, f"no answer after {TIMEOUT} s; does a record wait for a timer?")
        for broker in cluster.brokers:
            _run_until_asleep(broker)
    for producer in producers:
        producer.expect_acknowledgement()


def _run_until_asleep(broker: Broker) -> None:
    """Lets a broker do all that it can, and suspends it."""
    broker.process.signal(signal.SIGCONT)
    _wait_until_all(broker, "S")
    broker.process.signal(signal.SIGSTOP)
    _wait_until_all(broker, "T")


def _wait_until_all(broker: Broker, state: str) -> None:
    """Needs two equal looks, because during one a thread may wake another that was already seen."""
    deadline, seen = time.monotonic() + TIMEOUT, None
    while True:
        broker.process.expect_running()
        now = threads([str(broker.process.pid)])
        if now == seen and all(thread.state == state for thread in now.values()):
            return
        expect(time.monotonic() < deadline, f"broker {broker.id} has not come to rest in {TIMEOUT} s")
        seen = now
        time.sleep(0.005)


def _dump(context: Context, broker: Broker, number: int) -> Path:
    file = Path(context.directory / f"callgrind.out.{broker.process.pid}.{number}")
    expect(file.exists(), f"broker {broker.id} has not seen the slow clock; is $FLOWSTONE linked statically?")
    return file


def _instructions(dump: Path) -> int:
    return int(re.findall(r"^totals: (\d+)", dump.read_text(errors="replace"), re.MULTILINE)[0])

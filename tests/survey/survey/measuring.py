"""Runs programs, and measures what they cost the client and the brokers."""

import dataclasses
import os
import re
import signal
import subprocess
import threading
import time
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

PORT = int(os.environ.get("PORT", "24000"))
ONLY = re.compile(os.environ.get("ONLY", ""))
type Work = Callable[[], object]
type Row = Callable[[int], None]
type Process = subprocess.Popen[bytes]


class Wrong(Exception):
    """A result is not what it must be."""


def expect(found: object, wanted: object, what: str) -> None:
    if found != wanted:
        raise Wrong(f"{what}: {str(found)[:200]}, and not {str(wanted)[:200]}")


@dataclasses.dataclass
class Site:
    """The program that is measured, the folder of the inputs that all rows share, and that of the present row."""

    program: str = ""
    inputs: Path = Path()
    folder: Path = Path()


SITE = Site()


@dataclasses.dataclass
class Cost:
    """Seconds, bytes that the brokers have sent of records, and peaks of resident bytes."""

    client: float = 0
    broker: float = 0
    wall: float = 0
    sent: float = 0
    client_peak: float = 0
    broker_peak: float = 0

    @property
    def both(self) -> float:
        return self.client + self.broker


class Measured(Protocol):
    """A broker, as far as its costs go."""

    process: Process

    def metric(self, name: str) -> float: ...
    def processor_time(self) -> float: ...
    def peak(self) -> int: ...


type Line = tuple[str, Cost]
# A line's name, its cost or what is wrong with it, its floor, and the figure that is compared with that.
type Result = tuple[str, Cost | Wrong, Line | None, str]
# By name, each with its usual size.
ROWS: dict[str, tuple[Row, int]] = {}
RUNNING: list[Process] = []
LINES: list[Result] = []
MEASURING: list[Cost] = []


def forget_peak(pid: int | str) -> None:
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def measure(work: Work, *brokers: Measured, times: int = 1) -> Cost:
    """Returns the mean cost of calling `work`. The client's time is that of the commands which it runs."""
    cost, sent = Cost(), sum(broker.metric("topic_out_bytes_total") for broker in brokers)
    for broker in brokers:
        forget_peak(broker.process.pid)
    used, began = sum(broker.processor_time() for broker in brokers), time.monotonic()
    MEASURING.append(cost)
    try:
        for _ in range(times):
            work()
    finally:
        MEASURING.pop()
    cost.wall, cost.client = (time.monotonic() - began) / times, cost.client / times
    cost.broker = (sum(broker.processor_time() for broker in brokers) - used) / times
    cost.broker_peak = max((broker.peak() for broker in brokers), default=0)
    cost.sent = (sum(broker.metric("topic_out_bytes_total") for broker in brokers) - sent) / times
    return cost


def line(
    name: str,
    work: Work,
    *brokers: Measured,
    floor: Line | None = None,
    by: str = "both",
    times: int = 1,
    check: Work | None = None,
    needed: bool = False,
) -> Line | None:
    """Measures one line of the table. `floor` is an earlier line, and `by` the figure that is compared with it.
    Later lines depend on one that is `needed`, so it runs even if ONLY leaves it out."""
    if not (needed or ONLY.search(name)):
        return None
    try:
        cost = measure(work, *brokers, times=times)
        if check:
            check()
    except Wrong as wrong:
        if needed:
            raise
        LINES.append((name, wrong, None, by))
        return None
    LINES.append((name, cost, floor, by))
    return name, cost


def start(*arguments: object, stdin: Path | str = os.devnull, stdout: str = "out", stderr: str = "err") -> Process:
    forget_peak("self")  # A child's peak begins at its parent's.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("FLOWSTONE_")}
    environment |= {"XDG_CONFIG_HOME": str(SITE.folder), "NO_PROXY": "*"}
    with open(stdin) as given, open(SITE.folder / stdout, "w") as out, open(SITE.folder / stderr, "w") as err:
        process = subprocess.Popen(list(map(str, arguments)), stdin=given, stdout=out, stderr=err, env=environment)
    RUNNING.append(process)
    return process


def finish(process: Process) -> int:
    """Waits for a process, adds its cost to the present measurement, and returns its exit code."""
    timer = threading.Timer(300, process.kill)
    timer.daemon = True  # It must not keep an interrupted survey from ending.
    timer.start()
    _, status, used = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    timer.cancel()
    RUNNING.remove(process)
    for cost in MEASURING:
        cost.client += used.ru_utime + used.ru_stime
        cost.client_peak = max(cost.client_peak, used.ru_maxrss * 1024)
    return process.returncode


def stop(process: Process) -> int:
    os.kill(process.pid, signal.SIGTERM)
    return finish(process)


def command(*arguments: object, stdin: Path | str = os.devnull, exits: tuple[int, ...] = (0,)) -> None:
    code = finish(start(*arguments, stdin=stdin))
    if code not in exits:
        raise Wrong(
            f"exit code {code} of {' '.join(map(str, arguments[1:4]))}: {(SITE.folder / 'err').read_text()[-400:]}"
        )


def output() -> str:
    return (SITE.folder / "out").read_text()


def count_in(path: Path, part: bytes = b"\n") -> int:
    with open(path, "rb") as file:
        if len(part) > 1:
            return sum(text.count(part) for text in file)
        return sum(piece.count(part) for piece in iter(lambda: file.read(1 << 20), b""))


def prints(lines: int) -> Work:
    return lambda: expect(count_in(SITE.folder / "out"), lines, "lines printed")


def digest(path: Path) -> int:
    """Returns a checksum of a file's lines, in any order."""
    with open(path, "rb") as file:
        return sum(map(zlib.crc32, file))


def until(condition: Work, what: str, seconds: float = 120, pause: float = 0.05) -> None:
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            raise Wrong(f"{what} has not happened in {seconds} s")
        time.sleep(pause)


def first_group[Text: (str, bytes)](pattern: Text, within: Text) -> Text:
    found = re.search(pattern, within)
    if not found:
        raise Wrong(f"{within[:200]!r} lacks {pattern!r}")
    return found[1]


def row(usual: int) -> Callable[[Row], None]:
    def add(function: Row) -> None:
        ROWS[function.__name__] = (function, usual)

    return add

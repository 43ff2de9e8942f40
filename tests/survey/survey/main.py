"""Runs the chosen rows, and prints the table."""

import os
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from . import administration, consumers, copies, keys, pages, records, web  # noqa: F401 (they add the rows)
from .measuring import LINES, ROWS, RUNNING, SITE, Cost, Result, Wrong


def run_row(name: str, size: int) -> list[Result]:
    """Returns the lines of one row at one size. It has a folder and brokers of its own."""
    SITE.folder = Path(tempfile.mkdtemp(dir=SITE.inputs))
    LINES.clear()
    try:
        ROWS[name][0](size)
    except Wrong as wrong:
        LINES.append(("(the rest)", wrong, None, "both"))
    finally:
        while RUNNING:
            process = RUNNING.pop()
            process.kill()
            process.wait()
        shutil.rmtree(SITE.folder)
    return list(LINES)


def show(name: str, size: int, lines: list[Result], earlier: list[Result]) -> None:
    print(f"\n{f'{name}, {size}':<46} client  broker    wall   sent  client broker  growth   ratio  to")
    print(f"{'':<46}     ms      ms      ms     MB     MiB    MiB")
    before = {label: cost for label, cost, _, _ in earlier if isinstance(cost, Cost)}
    for label, cost, floor, by in lines:
        if isinstance(cost, Wrong):
            print(f"  {label:<44} WRONG: {cost}")
            continue
        growth = f"{cost.both / before[label].both:.1f}" if label in before else ""
        ratio = (
            f"{getattr(cost, by) / getattr(floor[1], by):>7.2f}  {floor[0]}{'' if by == 'both' else f' ({by})'}"
            if floor
            else ""
        )
        print(
            f"  {label:<44}{cost.client * 1e3:>7.1f} {cost.broker * 1e3:>7.1f} {cost.wall * 1e3:>7.0f} {cost.sent / 1e6:>6.1f} "
            f"{cost.client_peak / 2**20:>7.0f} {cost.broker_peak / 2**20:>6.0f} {growth:>7} {ratio}".rstrip(),
            flush=True,
        )


def main() -> None:
    chosen = [(name, size) for name, _, size in (it.partition("=") for it in sys.argv[2:] or ROWS)]
    if len(sys.argv) < 2 or not os.access(sys.argv[1], os.X_OK) or any(name not in ROWS for name, _ in chosen):
        sys.exit(f"usage: run PROGRAM [ROW[=SIZE]...]\nrows: {' '.join(ROWS)}")
    SITE.program, is_wrong = os.path.abspath(sys.argv[1]), False
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(prefix="survey-", dir=os.environ.get("WORK")) as inputs:
        SITE.inputs = Path(inputs)
        for name, given in chosen:
            earlier: list[Result] = []
            for size in [int(given)] if given else [ROWS[name][1], 10 * ROWS[name][1]]:
                lines = run_row(name, size)
                show(name, size, lines, earlier)
                earlier, is_wrong = lines, is_wrong or any(isinstance(cost, Wrong) for _, cost, _, _ in lines)
    sys.exit(is_wrong)

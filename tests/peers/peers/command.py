"""What the commands of `run` share: their usual options, and the loop over their parts."""

import argparse
import contextlib
import shutil
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from harness import Failed, Skipped
from harness.paths import FLOWSTONE, REPOSITORY

from .table import Row, render
from .turns import Turns, say


def parser(name: str, description: str, parts: Mapping[str, str]) -> argparse.ArgumentParser:
    """Returns a parser with `parts` and `--dir`. `parts` has a line of help for each name."""
    width = max(map(len, parts)) + 2
    lines = "\n".join(f"  {part:{width}}{text}" for part, text in parts.items())
    made = argparse.ArgumentParser(
        prog=f"run {name}",
        description=f"{description}\ntests/peers/README.md has the method.",
        epilog=f"names:\n{lines}\n\n$FLOWSTONE is the program (default: target/dist/flowstone).",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    made.add_argument("parts", nargs="*", metavar="NAME", help="what to measure (default: all)")
    made.add_argument("--dir", type=Path, default=REPOSITORY / "target", help="folder for data (default: target)")
    return made


def parse(parser: argparse.ArgumentParser, arguments: list[str], parts: Mapping[str, str]) -> argparse.Namespace:
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.parts if name not in parts]:
        parser.error(f"nothing is named `{unknown[0]}`; choose among {', '.join(parts)}")
    options.parts = options.parts or list(parts)
    if not shutil.which(FLOWSTONE):
        parser.error(f"{FLOWSTONE} is not a program; run `cargo build --profile dist`, or set $FLOWSTONE")
    if not options.dir.is_dir():
        parser.error(f"{options.dir} is not a directory; choose one with --dir")
    return options


def positive(kind: Callable[[str], float]) -> Callable[[str], float]:
    """Returns the type of an option that takes a number above 0."""

    def positive_number(text: str) -> float:
        if not (number := kind(text)) > 0:
            raise argparse.ArgumentTypeError("must be above 0")
        return number

    return positive_number


@contextlib.contextmanager
def turns_in(folder: Path, count: int) -> Iterator[Turns]:
    with tempfile.TemporaryDirectory(prefix="peers-", dir=folder.absolute()) as directory:
        yield Turns(directory, count, 0)


def print_table(names: list[str], measure: Callable[[str], Iterator[Row]]) -> int:
    """Measures each part, also after another has failed, and prints all rows. Returns the exit status."""
    rows, status = [], 0
    for name in names:
        say(f"==> {name}")
        began = time.monotonic()
        try:
            for row in measure(name):
                say(str(row))
                rows.append(row)
        except Skipped as reason:
            say(f"SKIPPED {name}: {reason}")
            rows.append(Row(name, "skipped", []))
        except Exception as error:  # noqa: BLE001 - a dead broker also causes other errors than `Failed`
            say(f"FAILED {name}: {error if isinstance(error, Failed) else traceback.format_exc()}")
            rows.append(Row(name, "**failed**", []))
            status = 1
        say(f"{name} took {time.monotonic() - began:.0f} s")
    print(render(rows))
    return status

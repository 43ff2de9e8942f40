"""Other programs that do the same job, as floors."""

import importlib.util
import os
import shutil
import sys
from pathlib import Path

from .broker import Broker
from .measuring import ONLY, Line, Work, command, line, output


def python_peer(name: str, module: str, program: str, *arguments: object) -> Line | None:
    """Runs a Python program as a line of its own, if its module is installed. Only what follows `began()` counts."""
    if not (importlib.util.find_spec(module) and ONLY.search(name)):
        return None
    head = "import sys, time\ndef began(): global since; since = time.process_time()\n"
    peer = line(
        name, lambda: command(sys.executable, "-c", f"{head}{program}\nprint(time.process_time() - since)", *arguments)
    )
    if peer:
        peer[1].client = float(output().split()[-1])
    return peer


def kcat_peer(
    name: str, broker: Broker, *arguments: object, stdin: Path | str = os.devnull, check: Work | None = None
) -> Line | None:
    return (
        line(name, lambda: broker.kcat(*arguments, stdin=stdin), broker, check=check) if shutil.which("kcat") else None
    )

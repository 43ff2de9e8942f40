"""Locations of the suite, of the program under test and of installed packages."""

import os
import shutil
from pathlib import Path

SUITE = Path(__file__).resolve().parent.parent
REPOSITORY = SUITE.parent.parent
CACHE = Path(os.environ.get("KAFKA_CLIENTS_CACHE") or REPOSITORY / "target/kafka-clients").absolute()

_program = os.environ.get("FLOWSTONE") or REPOSITORY / "target/release/flowstone"
FLOWSTONE = Path(shutil.which(_program) or _program).absolute()

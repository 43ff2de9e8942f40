"""Searches files for bytes, without any help from Flowstone."""

import contextlib
import os
import re
import zlib
from collections.abc import Iterator
from pathlib import Path

GZIP = re.compile(b"\x1f\x8b\x08")


def files_below(folder: Path, pattern: str = "*") -> list[Path]:
    """Returns the files whose names match. Unlike `Path.rglob`, it goes on if a broker deletes a folder meanwhile."""

    def unless_deleted(error: OSError) -> None:
        if not isinstance(error, FileNotFoundError):
            raise error

    paths = (Path(parent, name) for parent, _, names in os.walk(folder, onerror=unless_deleted) for name in names)
    return [path for path in paths if path.match(pattern)]


def files_with(folder: Path, *needles: bytes) -> list[Path]:
    """Returns the files below `folder` that have one of `needles`, as it is or in a batch that gzip has compressed."""
    found = []
    for path in filter(Path.is_file, files_below(folder)):
        with contextlib.suppress(FileNotFoundError):
            if any(needle in text for text in _readings(path.read_bytes()) for needle in needles):
                found.append(path)
    return found


def _readings(content: bytes) -> Iterator[bytes]:
    yield content
    for start in GZIP.finditer(content):
        with contextlib.suppress(zlib.error):
            yield zlib.decompressobj(wbits=31).decompress(memoryview(content)[start.start() :])

"""A program that prints the median time of a small write and its flush, in milliseconds. Its argument is a new file.

It is a process of its own, so that it can have the volume.
"""

import os
import statistics
import sys
import time

BLOCK_BYTES, BLOCKS = 4096, 300


def median_ms(path: str) -> float:
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    # As in the journal, the space is written in advance. So a flush has no metadata to write.
    for block in range(BLOCKS):
        os.pwrite(file, bytes(BLOCK_BYTES), block * BLOCK_BYTES)
    os.fsync(file)
    times = []
    for block in range(BLOCKS):
        began = time.perf_counter()
        os.pwrite(file, b"x" * BLOCK_BYTES, block * BLOCK_BYTES)
        os.fdatasync(file)
        times.append(time.perf_counter() - began)
    return 1000 * statistics.median(times)


if __name__ == "__main__":
    print(median_ms(sys.argv[1]))

"""Keeps the host of a virtual machine from disturbing the measurements with its work on memory.

A host may take back memory that its guest has freed. The disk can pause meanwhile, for 100 ms and more, and the next
use of that memory costs more than all the work of a broker. Linux offers the host only free blocks of 2 MiB and more.
"""

import contextlib
import mmap
import os

BLOCK_BYTES = 2 << 20
# Linux's number. A Python that was built for an old glibc, such as conda-forge's, lacks the name.
MADV_FREE = 8


@contextlib.contextmanager
def ready_memory(megabytes):
    """Uses this much memory once, and frees it except for one page in each block. Those pages are freed at the end.

    The kernel hands out small free blocks first, so measurements get this memory again and again.
    """
    available = os.sysconf("SC_AVPHYS_PAGES") * mmap.PAGESIZE
    blocks = range(0, min(megabytes * 1_000_000, available // 2), BLOCK_BYTES)
    with mmap.mmap(-1, len(blocks) * BLOCK_BYTES, flags=mmap.MAP_PRIVATE) as memory:
        # Huge pages make each block one piece of real memory. A kernel may have none.
        with contextlib.suppress(OSError):
            memory.madvise(mmap.MADV_HUGEPAGE)
        for at in range(0, len(memory), mmap.PAGESIZE):
            memory[at] = 1
        with contextlib.suppress(OSError):
            memory.madvise(mmap.MADV_NOHUGEPAGE)
        for block in blocks:
            rest = (block + mmap.PAGESIZE, BLOCK_BYTES - mmap.PAGESIZE)
            # The first call splits the huge page, which could otherwise be freed only as a whole.
            memory.madvise(MADV_FREE, *rest)
            memory.madvise(mmap.MADV_DONTNEED, *rest)
        yield

"""Finds out what the cores do during a measurement, and what the disks do, from the counters in `/proc`."""

import contextlib
import os
import re
import threading
import time
from pathlib import Path

# The kernel counts in steps of 10 ms, and each look takes some time of the cores that it measures. The odd
# interval keeps the looks out of step with commits every 100 ms.
LOOK_EVERY_SECONDS = 0.047
# "idle" includes waiting for the disk. "stolen" is what the host of a virtual machine gave to others. "the rest" is
# mostly the client.
SHARES = ("idle", "stolen", "servers: own code", "servers: kernel", "the rest: own code", "the rest: kernel")
# "busy" is the share of looks with a request in progress. A disk that works on many requests at once may take more.
DISK = ("to the disk, MB/s", "disk busy, %")
# A measurement that writes and then reads puts this before the names of its figures for reading.
READ = "read "


class Cores:
    """A context manager around the run of one client. All earlier child processes count as servers, idle ones too."""

    def __enter__(self):
        self._servers, self._looks, self._ended = children(), [], threading.Event()
        self._thread = threading.Thread(target=self._watch)
        self._thread.start()
        return self

    def __exit__(self, *_error):
        self._ended.set()
        self._thread.join()

    def shares(self, seconds, prefix=""):
        """Returns the figures that `SHARES` and `DISK` name, or none if the run is too short.

        They are for the `seconds` in which the servers were busiest. This leaves out the client's start and end.
        `prefix` is put before each name.
        """
        steps = min(int(seconds / LOOK_EVERY_SECONDS) - 1, len(self._looks) - 1)
        if steps < 2:
            return {}
        spans = ([b - a for a, b in zip(first, last)] for first, last in zip(self._looks, self._looks[steps:]))
        busiest = max(spans, key=lambda span: span[4] + span[5])
        idle, stolen, user, kernel, servers_user, servers_kernel, written, busy_looks, elapsed = busiest
        parts = (idle, stolen, servers_user, servers_kernel, user - servers_user, kernel - servers_kernel)
        total = idle + stolen + user + kernel
        shares = {prefix + name: 100 * max(part, 0) / total for name, part in zip(SHARES, parts)}
        disk = (written / 1e6 / elapsed, 100 * busy_looks / steps)
        return shares | {prefix + name: figure for name, figure in zip(DISK, disk)}

    def _watch(self):
        due, busy_looks = time.monotonic(), 0
        while not self._ended.wait(due - time.monotonic()):
            due += LOOK_EVERY_SECONDS
            busy_looks += _is_disk_busy()
            with open("/proc/stat") as counters:
                user, nice, system, idle, disk_wait, irq, soft_irq, stolen = map(int, counters.readline().split()[1:9])
            machine = (idle + disk_wait, stolen, user + nice, system + irq + soft_irq)
            self._looks.append((*machine, *ticks(self._servers), _written_bytes(), busy_looks, time.monotonic()))


def _is_disk_busy():
    """Returns whether any disk has a request in progress.

    The kernel's own busy time is too coarse: it counts a whole timer tick for even the shortest request.
    """
    return any(int(disk.split()[11]) for disk in Path("/proc/diskstats").read_text().splitlines())


def _written_bytes():
    """Returns how much the machine has written to its disks. Despite its name, the counter is in KiB."""
    return 1024 * int(re.search(r"^pgpgout (\d+)", Path("/proc/vmstat").read_text(), re.MULTILINE)[1])


def _stat(pid):
    """Returns the fields of `/proc/PID/stat` after the name."""
    return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()


def children():
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if int(_stat(pid)[1]) == os.getpid():
                found.append(pid)
    return found


def ticks(pids):
    """Returns the time that these processes have spent in their own code, and in the kernel."""
    user = kernel = 0
    for pid in pids:
        with contextlib.suppress(OSError):
            fields = _stat(pid)
            user, kernel = user + int(fields[11]), kernel + int(fields[12])
    return user, kernel

"""Resource usage of processes on Linux."""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


class Usage(NamedTuple):
    """Resource usage summed over processes. All fields except `rss_bytes` are cumulative."""

    cpu_s: float
    """User and system time of all threads, with a resolution of 10 ms."""
    written_bytes: int
    """Bytes sent to the storage layer, in whole pages and excluding file system overhead, or 0 if unavailable."""
    rss_bytes: int
    """Resident memory. Shared pages are counted once per process."""


def read_usage(pids: Iterable[int]) -> Usage:
    """Return the combined usage of running processes.

    Raises:
        OSError: A process does not exist.
    """
    cpu, written, rss = 0, 0, 0
    for pid in pids:
        proc_dir = Path("/proc") / str(pid)
        fields = (proc_dir / "stat").read_text(encoding="utf-8", errors="replace").rsplit(")", 1)[1].split()
        cpu += int(fields[11]) + int(fields[12])
        rss += int(fields[21]) * _PAGE_BYTES
        # Some containers deny access to this file.
        with contextlib.suppress(PermissionError):
            lines = (proc_dir / "io").read_text(encoding="ascii").splitlines()
            written += next(int(line.split()[1]) for line in lines if line.startswith("write_bytes:"))
    return Usage(cpu / _TICKS_PER_S, written, rss)

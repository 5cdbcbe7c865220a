"""Resource usage of processes on Linux."""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")


class Usage(NamedTuple):
    """Resource usage of a group of processes since they started."""

    cpu_s: float
    """User and system time of all threads, with a resolution of 10 ms."""
    written_bytes: int
    """Bytes of the page cache that were dirtied, or 0 if unavailable. A large folio counts in full."""
    peak_rss_bytes: int
    """The largest resident size that any one of the processes has reached."""


def read_usage(pids: Iterable[int]) -> Usage:
    """Return the combined usage of running processes.

    Raises:
        OSError: A process does not exist.
    """
    cpu, written, peak_kib = 0, 0, 0
    for pid in pids:
        proc_dir = Path("/proc") / str(pid)
        fields = (proc_dir / "stat").read_text(encoding="utf-8", errors="replace").rsplit(")", 1)[1].split()
        cpu += int(fields[11]) + int(fields[12])
        peak_kib = max(peak_kib, _read_field(proc_dir / "status", "VmHWM"))
        # Some containers deny access to this file.
        with contextlib.suppress(PermissionError):
            written += _read_field(proc_dir / "io", "write_bytes")
    return Usage(cpu / _TICKS_PER_S, written, peak_kib * 1024)


class Memory(NamedTuple):
    """The current memory of one process."""

    resident_bytes: int
    anonymous_bytes: int
    """The part that is not mapped from files. Without swap, the kernel cannot reclaim it."""


def read_memory(pid: int) -> Memory:
    """Return the memory of a running process.

    Raises:
        OSError: The process does not exist.
    """
    status = Path("/proc") / str(pid) / "status"
    return Memory(_read_field(status, "VmRSS") * 1024, _read_field(status, "RssAnon") * 1024)


def _read_field(path: Path, name: str) -> int:
    lines = path.read_text(encoding="utf-8", errors="replace").splitlines()
    return next((int(line.split()[1]) for line in lines if line.startswith(f"{name}:")), 0)

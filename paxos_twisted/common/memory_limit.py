"""The memory that this process may use, according to the host and to its control groups."""

import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

CGROUP_LIMIT_FILES: Final = ("memory.max", "memory.high", "memory.limit_in_bytes")
"""The limits of cgroup v2 and v1. Above `memory.high`, a process is not killed, but is too slow to serve."""


class MemoryLimit(NamedTuple):
    """An upper bound on the memory of this process, and where it comes from."""

    size_bytes: int
    source: str


def find_memory_limit(proc: Path = Path("/proc/self")) -> MemoryLimit | None:
    """Return the lowest of the host's memory and the limits of this process's cgroups, or None if none is known.

    Swap does not count, because a node that swaps misses its heartbeats.
    """
    return min((*_find_host_limits(), *_find_cgroup_limits(proc)), default=None)


def _find_host_limits() -> Iterator[MemoryLimit]:
    try:  # The sandbox of the systemd unit hides /proc/meminfo.
        size_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    except ValueError, OSError:
        return
    if size_bytes > 0:
        yield MemoryLimit(size_bytes, "the host's memory")


def _find_cgroup_limits(proc: Path) -> Iterator[MemoryLimit]:
    for directory in _list_cgroup_directories(proc):
        for name in CGROUP_LIMIT_FILES:
            text = _read_if_present(directory / name).strip()
            if text.isdecimal():  # Without a limit, v2 has "max", and v1 has a huge number.
                yield MemoryLimit(int(text), str(directory / name))
        # A container cannot see the cgroups above its own. Only v1 reports their limit.
        statistics = directory / "memory.stat"
        if match := re.search(r"^hierarchical_memory_limit (\d+)$", _read_if_present(statistics), re.MULTILINE):
            yield MemoryLimit(int(match[1]), f"hierarchical_memory_limit in {statistics}")


def _list_cgroup_directories(proc: Path) -> Iterator[Path]:
    """Yield the directories of this process's memory cgroup and of its visible ancestors, whose limits also apply.

    The formats of the two files are described in cgroups(7) and proc(5).
    """
    cgroup_by_file_system = {}
    for controllers, path in re.findall(r"^\d+:([^:]*):(.*)$", _read_if_present(proc / "cgroup"), re.MULTILINE):
        if not controllers:
            cgroup_by_file_system["cgroup2"] = PurePosixPath(path)
        elif "memory" in controllers.split(","):
            cgroup_by_file_system["cgroup"] = PurePosixPath(path)

    mounts = re.findall(
        r"^\S+ \S+ \S+ (\S+) (\S+) .* - (cgroup2?) ", _read_if_present(proc / "mountinfo"), re.MULTILINE
    )
    for escaped_root, escaped_mount_point, file_system in mounts:
        # A container may mount only its own subtree. The mounts of other v1 controllers have no memory files.
        root = _unescape_mount_field(escaped_root)
        cgroup = cgroup_by_file_system.get(file_system)
        if cgroup is not None and cgroup.is_relative_to(root):
            relative = cgroup.relative_to(root)
            for ancestor in (relative, *relative.parents):
                yield Path(_unescape_mount_field(escaped_mount_point), ancestor)


def _unescape_mount_field(field: str) -> str:
    """Decode the octal escapes that mountinfo uses for spaces and backslashes."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)


def _read_if_present(file: Path) -> str:
    """Return the contents of a file, or "" if it is missing or hidden, as on systems other than Linux."""
    try:
        return os.fsdecode(file.read_bytes())
    except OSError:
        return ""

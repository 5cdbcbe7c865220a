"""The comparison of the memory that a full state quota needs with the memory that the node may use.

A cluster with too little memory works until its state has grown, and then all nodes are killed at about the same time,
again at every restart. The node therefore warns while the state is still small. It does not refuse to start, because
the estimate assumes a quota full of small rows, and many clusters never fill theirs. Nor is the estimate an upper
bound: docs/guarantees.md lists rows that take more.

The playbooks show the same warning, which they read from `/status`. Only the node knows both the replicated quota and
the cgroup that it really runs in.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

from twisted.logger import Logger

from paxos_twisted.common.limits import estimate_memory_mib

MIB: Final = 2**20

CGROUP_LIMIT_FILES: Final = ("memory.max", "memory.high", "memory.limit_in_bytes")
"""The limits of cgroup v2 and v1. Above `memory.high`, a process is not killed, but is too slow to serve."""

log = Logger()


class MemoryLimit(NamedTuple):
    """An upper bound on the memory of this process, and where it comes from."""

    size_bytes: int
    source: str


class MemoryCheck:
    """Source of the warning that a quota does not fit in `limit`, which is None if it is unknown."""

    def __init__(self, limit: MemoryLimit | None) -> None:
        self.warning = ""
        """The warning for the latest quota, or "" if that quota fits."""
        self._limit = limit
        self._quota_bytes = 0

    def note_initial_quota(self, quota_mib: int) -> None:
        """Leave a clue in the log before the state is loaded, which a node with too little memory does not survive.

        This is not a warning, because the operator may have lowered the quota, and only the state says so.
        """
        if shortage := self._describe_shortage(quota_mib):
            log.info(
                "the initial state quota of {quota} MiB {shortage}; the current quota is checked after loading",
                quota=quota_mib,
                shortage=shortage,
            )

    def update(self, quota_bytes: int) -> None:
        """Compare the current quota with the limit, and log the outcome if it has changed."""
        if quota_bytes == self._quota_bytes:
            return
        self._quota_bytes = quota_bytes
        quota_mib = quota_bytes // MIB
        if shortage := self._describe_shortage(quota_mib):
            self.warning = (
                f"not enough memory for the state quota: a full quota of {quota_mib} MiB {shortage}; "
                "add memory, or lower the quota with `paxosctl settings set --state-quota-mib`"
            )
            log.warn("{warning}", warning=self.warning)
        elif self.warning:
            self.warning = ""
            log.info("the current state quota of {quota} MiB fits in memory", quota=quota_mib)

    def _describe_shortage(self, quota_mib: int) -> str:
        """Return how a quota exceeds the limit, or "" if it fits."""
        needed_mib = estimate_memory_mib(quota_mib)
        if self._limit is None or needed_mib * MIB <= self._limit.size_bytes:
            return ""
        return f"can need {needed_mib} MiB, but the limit is {self._limit.size_bytes // MIB} MiB ({self._limit.source})"


def find_memory_limit(proc: Path = Path("/proc/self")) -> MemoryLimit | None:
    """Return the lowest of the host's memory and the limits of this process's cgroups, or None if none is known.

    Swap does not count, because a node that swaps misses its heartbeats.
    """
    return min((*_find_host_limits(), *_find_cgroup_limits(proc)), default=None)


def _find_host_limits() -> Iterator[MemoryLimit]:
    try:  # The sandbox of the systemd unit hides /proc/meminfo.
        size_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    except (ValueError, OSError):
        return
    if size_bytes > 0:
        yield MemoryLimit(size_bytes, "the host's memory")


def _find_cgroup_limits(proc: Path) -> Iterator[MemoryLimit]:
    for directory in _list_cgroup_directories(proc):
        for name in CGROUP_LIMIT_FILES:
            text = _read(directory / name).strip()
            if text.isdecimal():  # Without a limit, v2 has "max", and v1 has a huge number.
                yield MemoryLimit(int(text), str(directory / name))
        # A container cannot see the cgroups above its own. Only v1 reports their limit.
        statistics = directory / "memory.stat"
        if match := re.search(r"^hierarchical_memory_limit (\d+)$", _read(statistics), re.MULTILINE):
            yield MemoryLimit(int(match[1]), f"hierarchical_memory_limit in {statistics}")


def _list_cgroup_directories(proc: Path) -> Iterator[Path]:
    """Yield the directories of this process's memory cgroup and of its visible ancestors, whose limits also apply.

    The formats of the two files are described in cgroups(7) and proc(5).
    """
    cgroup_by_file_system = {}
    for controllers, path in re.findall(r"^\d+:([^:]*):(.*)$", _read(proc / "cgroup"), re.MULTILINE):
        if not controllers:
            cgroup_by_file_system["cgroup2"] = PurePosixPath(path)
        elif "memory" in controllers.split(","):
            cgroup_by_file_system["cgroup"] = PurePosixPath(path)

    mounts = re.findall(r"^\S+ \S+ \S+ (\S+) (\S+) .* - (cgroup2?) ", _read(proc / "mountinfo"), re.MULTILINE)
    for escaped_root, escaped_mount_point, file_system in mounts:
        # A container may mount only its own subtree. The mounts of other v1 controllers have no memory files.
        root = _unescape(escaped_root)
        cgroup = cgroup_by_file_system.get(file_system)
        if cgroup is not None and cgroup.is_relative_to(root):
            relative = cgroup.relative_to(root)
            for ancestor in (relative, *relative.parents):
                yield Path(_unescape(escaped_mount_point), ancestor)


def _unescape(field: str) -> str:
    """Decode the octal escapes that mountinfo uses for spaces and backslashes."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)


def _read(file: Path) -> str:
    """Return the contents of a file, or "" if it is missing or hidden, as on systems other than Linux."""
    try:
        return os.fsdecode(file.read_bytes())
    except OSError:
        return ""

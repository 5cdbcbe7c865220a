"""Operating system features that POSIX does not guarantee, each with a fallback.

Features are detected at run time, because some Python builds for Linux (conda-forge's, for example) omit calls that the
kernel supports. For process inspection and per-user directories, use psutil and platformdirs directly.
"""

import ctypes
import errno
import fcntl
import os
import re
import select
import signal
import socket
import struct
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

lazy import psutil

USES_SELECT: Final = sys.platform == "darwin" or not hasattr(select, "poll")
"""Whether Twisted's default reactor is based on select(2). Twisted avoids poll(2) on macOS."""

FD_SETSIZE: Final = 1024
"""select(2) can only watch file descriptors below this number."""

SQLITE_DURABILITY_PRAGMAS: Final = ("PRAGMA synchronous = FULL", "PRAGMA fullfsync = ON")
"""Per-connection settings that make commits and checkpoints as durable as `sync_file`."""

CGROUP_LIMIT_FILES: Final = ("memory.max", "memory.high", "memory.limit_in_bytes")
"""The limits of cgroup v2 and v1. Above `memory.high`, a process is not killed, but is too slow to serve."""

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36
_FS_IOC_GETVERSION: Final = 0x8008_7601
_TCP_INFO: Final = struct.Struct("=68xI72xI60xQ")  # tcpi_rtt, tcpi_notsent_bytes and tcpi_bytes_retrans
"""Offset of `tcpi_rtt` (microseconds) in `struct tcp_info` of linux/tcp.h."""

_UNSUPPORTED_ERRNOS: Final = frozenset({errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY})
_ZERO_FILL_BYTES: Final = 1024 * 1024
_PARENT_POLL_INTERVAL_S: Final = 0.1
_DEFAULT_FIRST_EPHEMERAL_PORT: Final = 32_768
"""The Linux default. It is also safe on macOS, where the range starts at 49152."""

# Resolved at import time because `die_with_parent` may run between fork and exec, where dlopen is unsafe.
_prctl: Final = getattr(ctypes.CDLL(None, use_errno=True), "prctl", None)


def sync_file(fd: int) -> None:
    """Flush a file or directory to stable storage.

    On macOS, fsync(2) leaves data in the drive's volatile cache, so F_FULLFSYNC is used if the file system supports it.

    Raises:
        OSError: The flush failed. It is not retried, because a retry can succeed after the data has been lost.
    """
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in _UNSUPPORTED_ERRNOS:
                raise
    os.fsync(fd)


def preallocate(fd: int, size: int) -> None:
    """Grow a file to at least `size` bytes of allocated disk space, preserving its contents.

    The fallback appends zeros, so the file must have no concurrent writer.

    Raises:
        OSError: The disk is full or has failed.
    """
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(fd, 0, size)
        return
    offset = os.fstat(fd).st_size
    while offset < size:
        offset += os.pwrite(fd, bytes(min(size - offset, _ZERO_FILL_BYTES)), offset)


def read_inode_generation(fd: int) -> int:
    """Return the number that distinguishes successive uses of a file's inode, or 0 if it is unavailable."""
    if sys.platform == "linux":  # The request number could mean something else to another kernel.
        with suppress(OSError):
            return int.from_bytes(fcntl.ioctl(fd, _FS_IOC_GETVERSION, bytes(8)), sys.byteorder)
    return 0


def tune_keepalive(sock: socket.socket, *, interval_s: int, probes: int, user_timeout_s: int = 0) -> None:
    """Set the TCP keepalive timers that the platform supports.

    Args:
        sock: A TCP socket with SO_KEEPALIVE enabled.
        interval_s: Idle time before the first probe, and time between probes.
        probes: Number of unanswered probes after which the connection is closed.
        user_timeout_s: Maximum time that sent data may remain unacknowledged. 0 selects the system default.
    """
    for name, value in (
        ("TCP_KEEPIDLE", interval_s),
        ("TCP_KEEPALIVE", interval_s),  # The macOS name for TCP_KEEPIDLE.
        ("TCP_KEEPINTVL", interval_s),
        ("TCP_KEEPCNT", probes),
        ("TCP_USER_TIMEOUT", user_timeout_s * 1000),
    ):
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


class TcpInfo(NamedTuple):
    """The kernel's statistics for one TCP connection."""

    rtt_ms: float | None = None
    """The smoothed round-trip time."""
    unsent_bytes: int = 0
    retransmitted_bytes: int = 0


def read_tcp_info(sock: socket.socket) -> TcpInfo:
    """Return a connection's statistics. Those that the system does not report have their default values."""
    if not hasattr(socket, "TCP_INFO"):
        return TcpInfo()
    data = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    rtt_us, unsent_bytes, retransmitted_bytes = _TCP_INFO.unpack(data.ljust(_TCP_INFO.size, b"\0"))
    return TcpInfo(rtt_us / 1000 if rtt_us else None, unsent_bytes, retransmitted_bytes)


def read_first_ephemeral_port() -> int:
    """Return the lowest port that the system assigns to outgoing connections."""
    try:
        return int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text(encoding="ascii").split()[0])
    except OSError, ValueError, IndexError:
        return _DEFAULT_FIRST_EPHEMERAL_PORT


def read_boot_id() -> str:
    """Return an identifier that changes at every boot, or "" if the system has none."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except OSError:
        return ""


def read_cpu_ticks() -> tuple[int, int] | None:
    """Return the busy and the total clock ticks of all CPUs since boot, or None if the system does not report them."""
    try:
        ticks = [int(field) for field in Path("/proc/stat").read_text("ascii").split(maxsplit=9)[1:9]]
    except OSError:
        return None
    idle, iowait = ticks[3:5]
    return sum(ticks) - idle - iowait, sum(ticks)


def adopt_orphans() -> None:
    """Make this process the parent of its orphaned descendants, if the system supports that."""
    if _prctl is not None:
        _prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def release_free_memory() -> None:
    """Return the C allocator's free memory to the operating system. This does nothing unless the allocator is glibc's.

    glibc keeps freed blocks resident, and reuses them only for allocations in the same thread's heap.
    """
    if (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
        trim(ctypes.c_size_t(0))


def die_with_parent(parent_pid: int) -> None:
    """Arrange for this process to be killed when its parent exits, even if it is stopped or has called exec.

    Linux does this in the kernel. Elsewhere, a watchdog process does; a thread would not survive SIGSTOP or exec.

    Raises:
        OSError: The kernel rejected the request, or the watchdog could not be started.
        SystemExit: The parent has already exited.
    """
    if _prctl is None:
        os.posix_spawn(
            sys.executable,
            [sys.executable, "-P", __file__, str(os.getpid()), str(parent_pid)],
            os.environ,
            # The watchdog must not keep this process's pipes open.
            file_actions=[(os.POSIX_SPAWN_OPEN, fd, os.devnull, os.O_RDWR, 0) for fd in range(3)],
        )
    elif _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0):
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_PDEATHSIG) failed")
    if os.getppid() != parent_pid:
        raise SystemExit(1)


def _run_watchdog(pid: int, parent_pid: int) -> None:
    """Kill process `pid`, which started this watchdog, once it is no longer a child of `parent_pid`."""
    with suppress(psutil.NoSuchProcess):
        process = psutil.Process(pid)
        while os.getppid() == pid:
            if process.ppid() != parent_pid:
                process.kill()
            time.sleep(_PARENT_POLL_INTERVAL_S)


if __name__ == "__main__":
    _run_watchdog(int(sys.argv[1]), int(sys.argv[2]))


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


def find_command(pid: int) -> tuple[Path, list[str]] | None:
    """Return a link to the working directory of a process, and its arguments, or None if the system does not tell.

    Raises:
        OSError: The process does not exist, or is hidden from this user.
    """
    if not os.path.exists("/proc/self/cmdline"):
        return None
    process = Path(f"/proc/{pid}")
    return process / "cwd", os.fsdecode((process / "cmdline").read_bytes()).split("\0")

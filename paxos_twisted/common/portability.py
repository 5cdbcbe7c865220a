"""Operating system features that POSIX does not guarantee, each with a fallback.

Features are detected at run time, because some Python builds for Linux (conda-forge's, for example) omit calls that the
kernel supports. For process inspection and per-user directories, use psutil and platformdirs directly.
"""

import ctypes
import errno
import fcntl
import os
import select
import signal
import socket
import struct
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

lazy import psutil

USES_SELECT: Final = sys.platform == "darwin" or not hasattr(select, "poll")
"""Whether Twisted's default reactor is based on select(2). Twisted avoids poll(2) on macOS."""

FD_SETSIZE: Final = 1024
"""select(2) can only watch file descriptors below this number."""

SQLITE_DURABILITY_PRAGMAS: Final = ("PRAGMA synchronous = FULL", "PRAGMA fullfsync = ON")
"""Per-connection settings that make commits and checkpoints as durable as `sync_file`."""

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


def find_command(pid: int) -> tuple[Path, list[str]] | None:
    """Return a link to the working directory of a process, and its arguments, or None if the system does not tell.

    Raises:
        OSError: The process does not exist, or is hidden from this user.
    """
    if not os.path.exists("/proc/self/cmdline"):
        return None
    process = Path(f"/proc/{pid}")
    return process / "cwd", os.fsdecode((process / "cmdline").read_bytes()).split("\0")

"""Hide Linux-only features from every Python process that has this directory on its PYTHONPATH.

This approximates the API that Python offers on macOS, not the behavior of its kernel. psutil keeps its access to /proc,
because it has a separate backend for each operating system.
"""

import errno
import os
import re
import sys
from importlib import import_module
from typing import Any

HIDDEN_ATTRIBUTES = {
    ("os", "posix"): (
        r"pidfd_.*|P_PIDFD|memfd_.*|eventfd.*|timerfd_.*|posix_fa.*|fdatasync|pipe2|sched_(?!yield).*|SCHED_(IDLE|BATCH)"
        r"|splice|copy_file_range|getrandom|unshare|setns|.*xattr|[gs]etres[ug]id|waitid|O_(DIRECT|TMPFILE|PATH|NOATIME)"
    ),
    # macOS has poll(2), but Twisted does not use it there.
    ("select",): r"e?poll|E?POLL.*",
    ("signal", "_signal"): r"pidfd_.*|sigtimedwait|sigwaitinfo|SIGRT.*|SIGPWR",
    ("socket", "_socket"): (
        r"TCP_(INFO|KEEPIDLE|USER_TIMEOUT|CORK|QUICKACK|DEFER_ACCEPT|CONGESTION)|SOCK_(CLOEXEC|NONBLOCK)"
        r"|SO_(PEERCRED|PASSCRED|BINDTODEVICE|MARK|PRIORITY)|MSG_(MORE|NOSIGNAL)|AF_NETLINK"
    ),
    ("time",): r"CLOCK_(BOOTTIME|TAI)|pthread_getcpuclockid",
    ("resource",): r"prlimit|RUSAGE_THREAD",
    ("fcntl",): r"F_[GS]ETPIPE_SZ|F_OFD_.*",
}
HIDDEN_LIBC_SYMBOLS = r"prctl|syscall|epoll_.*|inotify_.*|pidfd_.*|memfd_.*|.*fallocate"
FS_IOC_GETVERSION = 0x8008_7601


def is_called_by_psutil() -> bool:
    return sys._getframe(2).f_globals.get("__name__", "").startswith("psutil")


def reject_linux_features(event: str, arguments: tuple[Any, ...]) -> None:
    """Audit hook that fails the operations that cannot be hidden by deleting an attribute."""
    if event in ("open", "os.listdir", "os.scandir"):
        path = arguments[0]
        is_path = isinstance(path, str | bytes | os.PathLike)
        if is_path and re.match(r"/(proc|sys|dev/shm)(/|$)", os.fsdecode(path)) and not is_called_by_psutil():
            raise FileNotFoundError(errno.ENOENT, "hidden Linux file system", path)
    elif event in ("socket.bind", "socket.connect", "socket.sendto"):
        address = arguments[1]
        if isinstance(address, tuple):
            if address[0].startswith("127.") and address[0] != "127.0.0.1":
                raise OSError(errno.EADDRNOTAVAIL, "only 127.0.0.1 is configured")
        elif os.fsdecode(address).startswith("\0"):
            raise FileNotFoundError(errno.ENOENT, "abstract sockets are hidden")
    elif event == "ctypes.dlsym" and re.fullmatch(HIDDEN_LIBC_SYMBOLS, str(arguments[1])):
        raise AttributeError(arguments[1])
    elif event == "fcntl.ioctl" and arguments[1] == FS_IOC_GETVERSION:
        raise OSError(errno.ENOTTY, "hidden Linux ioctl")


# Order matters: importing socket imports selectors, which inspects select.
for module_names, pattern in HIDDEN_ATTRIBUTES.items():
    for module in [import_module(name) for name in module_names]:
        for attribute in filter(re.compile(pattern).fullmatch, dir(module)):
            delattr(module, attribute)
os.process_cpu_count = os.cpu_count  # On Linux, it calls sched_getaffinity.
sys.addaudithook(reject_linux_features)

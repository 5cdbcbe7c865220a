"""Process-level setup for a node: file descriptor limits, garbage collection and fatal exit."""

import gc
import os
import resource
from contextlib import suppress
from typing import Any, Final

from paxos_twisted.common.nonblocking_output import flush_all_writers
from paxos_twisted.common.portability import FD_SETSIZE, USES_SELECT

EXIT_USAGE: Final = 2
"""Exit code for an invalid command line or configuration, or an unusable certificate or data directory."""

EXIT_FAILED: Final = 70
"""Exit code after an internal error or a disk failure (EX_SOFTWARE in sysexits.h)."""

EXIT_TIMEOUT_S: Final = 10.0
"""Time after which a failing process exits even if the reactor has not shut down."""

GC_THRESHOLD: Final = 50_000
"""Allocations between garbage collections. It can be high because the hot path creates no cycles."""


def get_fd_limit(if_unlimited: int) -> int:
    """Return the number of file descriptors that the reactor can use."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = if_unlimited if soft == resource.RLIM_INFINITY else soft
    return min(limit, FD_SETSIZE) if USES_SELECT else limit


def raise_fd_limit(target: int) -> int:
    """Try to raise the file descriptor limit to `target`, and return the effective limit."""
    if USES_SELECT:
        target = FD_SETSIZE
    if get_fd_limit(target) < target:
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        soft = target if hard == resource.RLIM_INFINITY else min(target, hard)
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return get_fd_limit(target)


def fill_closed_streams() -> None:
    """Open /dev/null in place of closed standard streams, so that no other file gets one of their descriptors."""
    while (fd := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(fd, True)
    os.close(fd)


def tune_garbage_collection() -> None:
    """Make garbage collection infrequent and exempt the long-lived objects created during startup."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 20, 50)


def exit_with_failure(reactor: Any, status: int = EXIT_FAILED) -> None:
    """Stop the reactor and exit with `status`. twistd would otherwise exit with 0."""
    reactor.addSystemEventTrigger("after", "shutdown", _exit_now, status)
    reactor.callLater(EXIT_TIMEOUT_S, _exit_now, status)
    if reactor.running:
        reactor.stop()
    else:
        reactor.callWhenRunning(reactor.stop)


def _exit_now(status: int) -> None:
    flush_all_writers()
    os._exit(status)

"""Process-level setup for a node: file descriptor limits, garbage collection and fatal exit."""

import gc
import os
import resource
from contextlib import suppress
from typing import Any, Final

from paxos_twisted.common.nonblocking_output import finish
from paxos_twisted.common.portability import FD_SETSIZE, USES_SELECT

EXIT_FAILED: Final = 70
"""Exit code after an internal error or a disk failure (EX_SOFTWARE in sysexits.h)."""

LEAVE_S: Final = 10.0
"""Time after which a failing process exits even if the reactor has not shut down."""

GC_THRESHOLD: Final = 50_000
"""Allocations between garbage collections. It can be high because the hot path creates no cycles."""


def allow_files(wanted: int) -> int:
    """Try to raise the file descriptor limit to `target`, and return the effective limit."""
    if USES_SELECT:
        return min(_raise_file_limit(FD_SETSIZE), FD_SETSIZE)
    return _raise_file_limit(wanted)


def _raise_file_limit(wanted: int) -> int:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return wanted
    if soft < wanted:
        most = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))
            return most
    return soft


def tune_garbage_collection() -> None:
    """Make garbage collection infrequent and exempt the long-lived objects created during startup."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 20, 50)


def end_process(reactor: Any) -> None:
    """Stop the reactor and exit with `EXIT_FAILED`. twistd would otherwise exit with 0."""
    reactor.addSystemEventTrigger("after", "shutdown", _leave)
    reactor.callLater(LEAVE_S, _leave)
    if reactor.running:
        reactor.stop()
    else:
        reactor.callWhenRunning(reactor.stop)


def _leave() -> None:
    finish()
    os._exit(EXIT_FAILED)

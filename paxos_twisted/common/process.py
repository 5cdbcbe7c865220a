"""What a node needs of the process that it runs in: files enough, calm garbage collection, an end."""

import gc
import os
import resource
from contextlib import suppress
from typing import Any, Final

from paxos_twisted.common.nonblocking_output import finish
from paxos_twisted.common.portability import FD_SETSIZE, USES_SELECT

EXIT_FAILED: Final = 70
"""Exit code of a node that found itself wrong, or its disk. (EX_SOFTWARE of sysexits.h)"""

LEAVE_S: Final = 10.0
"""A process that has to end ends by then, whatever hangs."""

GC_THRESHOLD: Final = 50_000
"""Objects made between two collections. The hot path makes none that hang together in circles."""


def allow_files(wanted: int) -> int:
    """Let this process open so many files, or as many as it may. Returns how many."""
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
    """Collect rarely, and never look again at what is there now: most of it stays for ever."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 20, 50)


def end_process(reactor: Any) -> None:
    """Stop the reactor and end this process with EXIT_FAILED. (twistd by itself would exit with 0.)"""
    reactor.addSystemEventTrigger("after", "shutdown", _leave)
    reactor.callLater(LEAVE_S, _leave)
    if reactor.running:
        reactor.stop()
    else:
        reactor.callWhenRunning(reactor.stop)


def _leave() -> None:
    finish()
    os._exit(EXIT_FAILED)

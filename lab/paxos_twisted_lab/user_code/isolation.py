"""Execution of work on a student's submission in a disposable process.

The caller forks a monitor, which forks the worker. The monitor runs none of the work, so it can enforce limits on a
worker that is stuck, and kill whatever the worker leaves behind. This contains accidents, but it is not a sandbox.

Catching exceptions would not contain `os._exit`, a loop in C code or a detached child, and a shared event loop would
let one submission's messages delay another's. A process pool neither enforces limits nor kills a worker's descendants.
"""

import os
import signal
import sys
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from typing import Final, Self

import psutil

from paxos_twisted.common.portability import adopt_orphans, die_with_parent
from paxos_twisted.common.sanitize import escape_control_chars

POLL_INTERVAL_S: Final = 0.25
ERROR_CHARS_MAX: Final = 500


class WorkerError(Exception):
    """A worker raised an exception, exited early or exceeded a limit."""


class Worker[Item]:
    """An iterable whose items are produced in another process. Use it as a context manager.

    The process has no terminal and no standard streams. It is killed with all its descendants when the context or the
    calling process exits.

    Args:
        produce: Returns the items, which must be picklable and not None.
        timeout_s: The time limit for all items.
        memory_bytes_max: The limit on the resident memory of the process and its descendants together.
    """

    def __init__(self, produce: Callable[[], Iterable[Item]], timeout_s: float, memory_bytes_max: int) -> None:
        self._items, items = Pipe(duplex=False)
        self._control, control = Pipe()
        caller = os.getpid()

        def monitor() -> None:
            _detach()
            adopt_orphans()
            parent = os.getpid()
            worker = _fork(lambda: _work(produce, items, parent))
            items.close()
            descendants = {psutil.Process(worker)}
            try:
                control.send(_watch(caller, worker, control, descendants, timeout_s, memory_bytes_max))
            finally:
                _kill_descendants(descendants)

        with items, control:
            self._monitor = _fork(monitor)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._items, self._control:
            with suppress(OSError):
                self._control.send(None)
            os.waitpid(self._monitor, 0)

    def __iter__(self) -> Iterator[Item]:
        """Yield the items as they arrive.

        Raises:
            WorkerError: The worker did not finish.
        """
        try:
            while (item := self._items.recv()) is not None:
                if isinstance(item, WorkerError):
                    raise item
                yield item
        except EOFError, OSError:
            reason = "was killed"
            with suppress(EOFError, OSError):
                reason = self._control.recv()
            raise WorkerError(f"the test process {reason}") from None


def _fork(function: Callable[[], None]) -> int:
    """Call `function` in a child that then exits without waiting for threads or running exit handlers."""
    if pid := os.fork():
        return pid
    try:
        function()
    finally:
        os._exit(0)


def _detach() -> None:
    """Leave the caller's terminal and process group, and replace the standard streams with the null device."""
    os.setsid()
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    null = os.open(os.devnull, os.O_RDWR)
    for fd in range(3):
        os.dup2(null, fd)
    sys.stdin = os.fdopen(0, encoding="utf-8", closefd=False)
    sys.stdout = sys.stderr = os.fdopen(null, "w", encoding="utf-8", errors="replace")


def _work(produce: Callable[[], Iterable[object]], items: Connection, monitor: int) -> None:
    try:
        os.setpgid(0, 0)  # A signal to the worker's group must not reach the monitor.
        die_with_parent(monitor)
        for item in produce():
            items.send(item)
        items.send(None)
    except BaseException as error:
        cause = error.exceptions[0] if isinstance(error, BaseExceptionGroup) else error
        frame = traceback.extract_tb(cause.__traceback__)[-1]
        text = f"the test process failed in {frame.filename}, line {frame.lineno}: {type(cause).__name__}: {cause}"
        items.send(WorkerError(escape_control_chars(text[:ERROR_CHARS_MAX].removesuffix(": "))))


def _watch(
    caller: int,
    worker: int,
    control: Connection,
    descendants: set[psutil.Process],
    timeout_s: float,
    memory_bytes_max: int,
) -> str:
    """Keep `descendants` up to date until the worker has exited or must be killed, and return the reason."""
    deadline_s = time.monotonic() + timeout_s
    while not control.poll(POLL_INTERVAL_S) and os.getppid() == caller:
        while (child := os.waitpid(-1, os.WNOHANG))[0]:  # This also reaps adopted orphans.
            if child[0] == worker:
                code = os.waitstatus_to_exitcode(child[1])
                return f"exited with code {code}" if code >= 0 else f"was killed by signal {-code}"
        if time.monotonic() > deadline_s:
            return f"was still running after {timeout_s:g} s"
        descendants -= {process for process in descendants if not process.is_running()}
        descendants.update(psutil.Process().children(recursive=True))
        memory_bytes = 0
        for process in descendants:
            with suppress(psutil.Error):
                memory_bytes += process.memory_info().rss
        if memory_bytes > memory_bytes_max:
            return f"and its children used more than {memory_bytes_max >> 20:,} MB of memory"
    return "was canceled"


def _kill_descendants(known: set[psutil.Process]) -> None:
    """Kill and reap all descendants. Without `adopt_orphans`, orphans are found only if they are in `known`."""
    with suppress(ChildProcessError):
        while True:
            for process in known.union(psutil.Process().children(recursive=True)):
                with suppress(psutil.NoSuchProcess):
                    process.kill()
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
            time.sleep(0.002)

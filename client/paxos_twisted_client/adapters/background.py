"""The thread in which a blocking client keeps its leases and locks while the program is busy."""

import logging
import os
import queue
import socket
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import Random
from time import monotonic_ns
from typing import Final
from weakref import WeakSet

from paxos_twisted_client.adapters.poll_loop import PollLoop
from paxos_twisted_client.adapters.sockets import SocketTransport
from paxos_twisted_client.core.executor import RequestExecutor
from paxos_twisted_client.core.interfaces import PoolIO
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.tasks import BackgroundJob
from paxos_twisted_client.exceptions import make_closed_error

POLL_INTERVAL_S: Final = 1.0
"""Maximum time for which the thread overlooks a job, or a caller the thread's exit, if a wakeup was interrupted."""

_log = logging.getLogger(__name__)


class BackgroundThread:
    """A daemon thread with its own instance of the core."""

    def __init__(self, create_pool: Callable[[PoolIO], Pool]) -> None:
        self._loop = loop = PollLoop()
        io = PoolIO(loop.call_later, partial(SocketTransport, loop), monotonic_ns, Random(), _log_error)
        self._executor = RequestExecutor(create_pool(io))
        self._jobs: deque[Callable[[], object]] = deque()
        self._is_closed = self._is_inherited = False
        _threads.add(self)
        receiver, self._waker = socket.socketpair()
        self._waker.setblocking(False)
        loop.add_reader(receiver, partial(receiver.recv, 4096))
        threading.Thread(target=self._serve, name="paxos-leases", daemon=True).start()

    def post(self, job: BackgroundJob, on_done: Callable[[], object]) -> None:
        """Start `job` in the thread without waiting, unless the thread has been closed."""
        if not self._is_closed:
            self._jobs.append(partial(job, self._executor, on_done))
            self._wake()

    def run(self, job: BackgroundJob) -> None:
        """Start `job` in the thread and wait for its callback, or raise `ClientClosedError`."""
        inbox: queue.SimpleQueue[None] = queue.SimpleQueue()
        self.post(job, partial(inbox.put, None))
        while not self._is_closed:
            with suppress(queue.Empty):
                return inbox.get(timeout=POLL_INTERVAL_S)
        raise make_closed_error()

    def close(self) -> None:
        """Make the thread fail its jobs and exit, without waiting for it."""
        self._is_closed = True
        self._wake()

    def on_forked(self) -> None:
        """Stop without any I/O. With gevent, the thread is a greenlet, which continues in a child process."""
        self._is_closed = self._is_inherited = True
        self._jobs.clear()
        self._loop.cancel_all()

    def close_sockets(self) -> None:
        """Close this process's copies of the sockets. The thread must not be using them."""
        self._loop.close()
        self._waker.close()

    def _wake(self) -> None:
        with suppress(OSError):  # Earlier wakeups are pending, or the thread has exited.
            self._waker.send(b"\0")

    def _serve(self) -> None:
        try:
            while not self._is_closed:
                self._loop.run_once(POLL_INTERVAL_S)
                while self._jobs:
                    self._jobs.popleft()()
        finally:
            self._is_closed = True
            if not self._is_inherited:
                self._executor.close()
                self._loop.run_ready()  # Notify the holders.
            self.close_sockets()


_threads: WeakSet[BackgroundThread] = WeakSet()


def _stop_inherited_threads() -> None:
    for thread in _threads:
        thread.on_forked()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_stop_inherited_threads)


def _log_error(error: Exception) -> None:
    _log.error("client callback failed", exc_info=error)

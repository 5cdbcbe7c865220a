"""The threads in which a blocking client keeps its leases and locks, and those subscriptions that lack a channel."""

import atexit
import logging
import math
import os
import queue
import socket
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import Random
from time import monotonic, monotonic_ns, sleep
from typing import Final
from weakref import WeakSet

from paxos_twisted.common.clock import boot_time_ns
from paxos_twisted_client.adapters.poll_loop import PollLoop
from paxos_twisted_client.adapters.sockets import SocketTransport
from paxos_twisted_client.core.executor import Call
from paxos_twisted_client.core.interfaces import PoolIO
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.tasks import BackgroundExecutor, BackgroundJob
from paxos_twisted_client.exceptions import make_closed_error

POLL_INTERVAL_S: Final = 1.0
"""Maximum time for which the thread overlooks a job, or a caller the thread's exit, if a wakeup was interrupted."""

EXIT_WAIT_S: Final = 0.5
"""Maximum time by which revoking leases delays the exit of the interpreter."""

_log = logging.getLogger(__name__)


class BackgroundThread:
    """A daemon thread with its own instance of the core."""

    def __init__(self, create_pool: Callable[[PoolIO], Pool], name: str) -> None:
        self._loop = loop = PollLoop()
        io = PoolIO(loop.call_later, partial(SocketTransport, loop), monotonic_ns, Random(), _log_error)
        self._executor = BackgroundExecutor(create_pool(io._replace(lease_clock_ns=boot_time_ns)))
        self._jobs: deque[Callable[[], object]] = deque()
        self._is_closing = False
        self._is_stopped = False
        self._is_inherited = False
        _threads.add(self)
        receiver, self._waker = socket.socketpair()
        self._waker.setblocking(False)
        loop.add_reader(receiver, partial(receiver.recv, 4096))
        threading.Thread(target=self._serve, name=name, daemon=True).start()

    @property
    def is_lingering(self) -> bool:
        """Whether the thread has been closed, but is still revoking leases."""
        return self._is_closing and not self._is_stopped

    def post(self, job: BackgroundJob, on_done: Callable[[], object]) -> None:
        """Start `job` in the thread without waiting, unless the thread has stopped."""
        if not self._is_stopped:
            self._jobs.append(partial(job, self._executor, on_done))
            self._wake()

    def run(self, job: BackgroundJob, limit_s: float | None) -> None:
        """Start `job` in the thread, and wait for its callback or for the limit.

        Raises:
            ClientClosedError: The thread has stopped.
        """
        inbox: queue.SimpleQueue[None] = queue.SimpleQueue()
        self.post(job, partial(inbox.put, None))
        deadline = math.inf if limit_s is None else monotonic() + limit_s
        while not self._is_stopped:
            remaining_s = deadline - monotonic()
            if remaining_s <= 0:
                return None
            with suppress(queue.Empty):
                return inbox.get(timeout=min(remaining_s, POLL_INTERVAL_S))
        raise make_closed_error()

    def perform(self, call: Call) -> None:
        """Run `call` in the thread, and wait until it is done. An exception in the caller cancels it."""
        started_ns = monotonic_ns()

        def start(executor: BackgroundExecutor, on_done: Callable[[], object]) -> None:
            call.on_done = on_done
            executor.start(call, started_ns)

        try:
            self.run(start, None)
        except BaseException:
            self.post(lambda executor, _: executor.cancel(call), lambda: None)
            raise

    def close(self) -> None:
        """Make the thread end its leases and exit, without waiting for it."""
        self._is_closing = True
        self._wake()

    def on_forked(self) -> None:
        """Stop without any I/O. With gevent, the thread is a greenlet, which continues in a child process."""
        self._is_stopped = self._is_inherited = True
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
            while not self._is_stopped:
                self._loop.run_once(POLL_INTERVAL_S)
                self._run_jobs()
                if self._is_closing and not self._executor.is_closing:
                    self._executor.shut_down(self._stop)
        finally:
            self._stop()
            if not self._is_inherited:
                self._executor.close()
                self._run_jobs()  # They fail at once, so their callers need not wait for the next poll.
                self._loop.run_ready()  # Notify the holders.
            self.close_sockets()

    def _run_jobs(self) -> None:
        while self._jobs:
            self._jobs.popleft()()

    def _stop(self) -> None:
        self._is_stopped = True


_threads: WeakSet[BackgroundThread] = WeakSet()


def _stop_inherited_threads() -> None:
    for thread in _threads:
        thread.on_forked()


@atexit.register
def _wait_for_revocations() -> None:
    """Give closed clients a moment to leave their queues. Most programs exit right after they close the client."""
    deadline = monotonic() + EXIT_WAIT_S
    while any(thread.is_lingering for thread in list(_threads)) and monotonic() < deadline:
        sleep(0.002)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_stop_inherited_threads)


def _log_error(error: Exception) -> None:
    _log.error("client callback failed", exc_info=error)

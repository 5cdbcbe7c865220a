"""A minimal event loop that runs in the calling thread while a blocking call waits.

It uses poll(2), which gevent makes cooperative and which, unlike epoll, shares no state with a forked child. It lets
every exception propagate, whereas asyncio and Twisted would log and discard one that a signal handler raises.
"""

import select
from collections.abc import Callable
from heapq import heappop, heappush
from socket import socket
from time import monotonic
from typing import Any


class ScheduledCall:
    """A cancelable call."""

    __slots__ = ("args", "function")

    def __init__(self, function: Callable[..., object], args: tuple[Any, ...]) -> None:
        self.function: Callable[..., object] | None = function
        self.args = args

    def cancel(self) -> None:
        self.function = None
        self.args = ()


class PollLoop:
    """Timers and socket callbacks, with the method names of asyncio's event loop."""

    def __init__(self) -> None:
        self._poll = select.poll() if hasattr(select, "poll") else None
        self._sockets: dict[int, socket] = {}
        self._readers: dict[socket, Callable[[], object]] = {}
        self._writers: dict[socket, Callable[[], object]] = {}
        self._prune_at = 0
        self._ready: list[ScheduledCall] = []
        self._timers: list[tuple[float, int, ScheduledCall]] = []  # A heap of (due time, tiebreaker, call).

    def call_later(self, delay_s: float, function: Callable[..., object], *args: Any) -> ScheduledCall:
        call = ScheduledCall(function, args)
        if delay_s:
            heappush(self._timers, (monotonic() + delay_s, id(call), call))
            if len(self._timers) > self._prune_at:  # Canceled timers, such as those of leases, may be hours away.
                self._timers[:] = sorted(timer for timer in self._timers if timer[2].function is not None)
                self._prune_at = 2 * len(self._timers) + 64
        else:
            self._ready.append(call)
        return call

    def add_reader(self, sock: socket, function: Callable[[], object]) -> None:
        self._readers[sock] = function
        self._update(sock)

    def add_writer(self, sock: socket, function: Callable[[], object]) -> None:
        self._writers[sock] = function
        self._update(sock)

    def remove_reader(self, sock: socket) -> None:
        if self._readers.pop(sock, None):
            self._update(sock)

    def remove_writer(self, sock: socket) -> None:
        if self._writers.pop(sock, None):
            self._update(sock)

    def run_ready(self) -> None:
        """Run the calls that have been scheduled without a delay."""
        ready, self._ready = self._ready, []
        for call in ready:
            if call.function is not None:
                call.function(*call.args)

    def run_once(self, wait_s: float) -> bool:
        """Wait at most `wait_s` for sockets and timers, run their callbacks, and return whether a socket was ready."""
        timers = self._timers
        if self._ready:
            wait_s = 0
        elif timers and (due_s := timers[0][0] - monotonic()) < wait_s:
            wait_s = max(due_s, 0)
        has_events = self._serve_sockets(wait_s)
        if self._ready:
            self.run_ready()
        now_s = monotonic()
        while timers and timers[0][0] <= now_s:
            call = heappop(timers)[2]
            if call.function is not None:
                call.function(*call.args)
        return has_events

    def cancel_all(self) -> None:
        """Discard all timers and callbacks, also for a `run_once` that is waiting."""
        for callbacks in self._readers, self._writers, self._ready, self._timers:
            callbacks.clear()

    def close(self) -> None:
        """Close all sockets without running callbacks or sending data. A parent process can keep using them."""
        for sock in list(self._sockets.values()):
            sock.close()

    def _serve_sockets(self, wait_s: float) -> bool:
        # Descriptors are mapped to sockets first, because a callback may close one and reuse its number.
        if self._poll is None:
            readable, writable, _ = select.select(list(self._readers), list(self._writers), [], wait_s)
        else:
            readable = []
            writable = []
            for fd, events in self._poll.poll(wait_s * 1000):
                if events != select.POLLOUT:
                    readable.append(self._sockets[fd])
                if events != select.POLLIN:
                    writable.append(self._sockets[fd])
        for sock in readable:
            if sock in self._readers:
                self._readers[sock]()
        for sock in writable:
            if sock in self._writers:
                self._writers[sock]()
        return bool(readable or writable)

    def _update(self, sock: socket) -> None:
        fd = sock.fileno()
        is_reading = sock in self._readers
        is_writing = sock in self._writers
        if is_reading or is_writing:
            self._sockets[fd] = sock
            if self._poll is not None:
                self._poll.register(fd, is_reading * select.POLLIN | is_writing * select.POLLOUT)
        else:
            del self._sockets[fd]
            if self._poll is not None:
                self._poll.unregister(fd)

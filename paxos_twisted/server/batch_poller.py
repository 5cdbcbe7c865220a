"""Batching of socket reads and storage callbacks into a single reactor event.

Twisted sets up a logging context for each event, and follow-up work needs a timer. Each costs more than reading a
request. The node therefore registers its descriptors with a nested epoll instance, and the reactor watches only that
instance, which is readable whenever one of its descriptors is:

    nested poller is readable  →  read every ready descriptor  →  end the turn
"""

import os
import select
from collections import deque
from collections.abc import Callable
from typing import Any, Final, cast

from twisted.logger import Logger
from twisted.python.failure import Failure

from paxos_twisted.common.portability import HAS_EPOLL
from paxos_twisted.server.turn import TurnScheduler
from paxos_twisted.transport.interfaces import Reactor

_log = Logger()

POLL_TIMEOUT_S: Final = 0.001
"""Time to wait for a follow-up event before returning to the reactor.

With a single command in flight, the next event (an fsync completion or a vote) usually arrives within this time, and
waiting is cheaper than a reactor iteration. Under load the poller does not wait, so that larger batches build up.
"""

TIME_SLICE_S: Final = 0.002
"""Time after which the poller yields to the reactor, so that timers and other descriptors are serviced."""


def make_batching_reactor(reactor: Reactor, turn: TurnScheduler) -> Reactor:
    """Return a reactor proxy that batches reads, or `reactor` itself if epoll is unavailable."""
    return cast(Reactor, _BatchPoller(reactor, turn)) if HAS_EPOLL else reactor


class _BatchPoller:
    """Reactor proxy that polls readers itself and delegates everything else. Implements `IReadDescriptor`."""

    disconnected = False

    def __init__(self, reactor: Any, turn: TurnScheduler) -> None:
        self._reactor = reactor
        self._turn = turn
        self._poller = select.epoll()
        self._readers: dict[int, Any] = {}
        self._ready_events: list[tuple[int, int]] = []
        self._last_read_at = 0.0  # When `doRead` last returned.

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    # Called by transports

    def addReader(self, reader: Any) -> None:
        fd = reader.fileno()
        if fd not in self._readers:
            self._poller.register(fd, select.EPOLLIN)
            self._readers[fd] = reader
            if len(self._readers) == 1:
                self._reactor.addReader(self)

    def removeReader(self, reader: Any) -> None:
        fd = reader.fileno()
        if self._readers.get(fd) is not reader:
            self._reactor.removeReader(reader)  # `_read_ready` may have moved it to the real reactor.
            return
        self._poller.unregister(fd)
        del self._readers[fd]
        if not self._readers:
            self._reactor.removeReader(self)

    # Called by the reactor

    def doRead(self) -> None:
        """Read all ready descriptors and end the turn, then keep polling while events arrive one at a time."""
        clock, poll, readers = self._reactor.seconds, self._poller.poll, self._readers
        now = clock()
        deadline = now + TIME_SLICE_S if now < self._last_read_at + POLL_TIMEOUT_S else now
        self._ready_events = poll(0, len(readers))
        while self._ready_events:
            if (
                self._turn.run_turn(self._read_ready)
                or len(self._ready_events) > 1
                or not readers
                or clock() >= deadline
            ):
                break
            self._ready_events = poll(POLL_TIMEOUT_S, len(readers))
        self._last_read_at = clock()

    def _read_ready(self) -> None:
        """Read each ready descriptor once.

        A closed or failed descriptor is moved to the real reactor, which detects the same condition and cleans up.
        """
        get_reader = self._readers.get
        for fd, event in self._ready_events:
            reader = get_reader(fd)
            if reader is None:
                continue  # Closed while an earlier event was handled.
            try:
                is_disconnected = event != select.EPOLLIN or reader.doRead()
            except Exception:  # Like the reactor, log the error and drop only this connection.
                _log.failure("reading from {reader} failed", reader=reader)
                reader.connectionLost(Failure())  # type: ignore[no-untyped-call]
                continue
            if is_disconnected:
                self.removeReader(reader)
                self._reactor.addReader(reader)

    def fileno(self) -> int:
        return self._poller.fileno()

    def logPrefix(self) -> str:
        return "connections"

    def connectionLost(self, reason: Failure) -> None:
        """Disconnect all readers when the reactor shuts down."""
        for reader in list(self._readers.values()):
            reader.connectionLost(reason)


class CrossThreadCallQueue:
    """Pipe-based equivalent of `callFromThread` that the batch poller can watch. Implements `IReadDescriptor`."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._pending: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._read_fd, self._write_fd = os.pipe()
        os.set_blocking(self._read_fd, False)
        os.set_blocking(self._write_fd, False)
        self._reactor.addReader(self)

    def call_soon(self, function: Callable[..., object], *arguments: Any) -> None:
        """Schedule a call on the reactor thread, in FIFO order. This method is thread-safe."""
        self._pending.append((function, arguments))
        os.write(self._write_fd, b"!")

    def close(self) -> None:
        """Release the pipe after the producing thread has exited."""
        self._reactor.removeReader(self)
        self.connectionLost()

    def doRead(self) -> None:
        """Run all pending calls."""
        os.read(self._read_fd, 4096)  # Drain first, so that calls added from now on cause another wakeup.
        pending = self._pending
        while pending:
            function, arguments = pending.popleft()
            try:
                function(*arguments)
            except Exception:
                _log.failure("cross-thread call to {function} failed", function=function)

    def fileno(self) -> int:
        return self._read_fd

    def logPrefix(self) -> str:
        return "calls"

    def connectionLost(self, reason: object = None) -> None:
        """Close both ends of the pipe."""
        os.close(self._write_fd)
        os.close(self._read_fd)
        self._write_fd = self._read_fd = -1  # A late call must not write to a reused descriptor.

"""One event for everything that comes to a node: from its connections, and from the thread of its disk.

Twisted sets up a logging context around each event, and a timer for what is to follow. Either takes longer than to read
a request. So what a node reads waits in a poller of its own, and it is this poller that the reactor watches: it is
readable when anything in it is.

    reactor: "the poller is readable"  →  read, read, read …  →  the turn ends
"""

import os
import select
from collections import deque
from collections.abc import Callable
from typing import Any, Final, cast

from twisted.logger import Logger
from twisted.python.failure import Failure

from paxos_twisted.common.portability import HAS_EPOLL
from paxos_twisted.server.turn import Turn
from paxos_twisted.transport.interfaces import Reactor

_log = Logger()

NEXT_S: Final = 0.001
"""While a command is under way that is alone, the next event comes within this time: the disk has written, another node
has voted. To wait for it here is cheaper than to go round the reactor in between. Where there are many commands, more
of them gather meanwhile, and are cheaper together."""

STAY_S: Final = 0.002
"""After this time the reactor has its turn all the same: for the clock, and for HTTP."""


def gathered(reactor: Reactor, turn: Turn) -> Reactor:
    """Return what the sockets of a node take for their reactor: this one itself where there is no epoll."""
    return cast(Reactor, _Gathered(reactor, turn)) if HAS_EPOLL else reactor


class _Gathered:
    """Reads sockets, and leaves everything else to the reactor, for which it is a socket itself. [IReadDescriptor]"""

    disconnected = False

    def __init__(self, reactor: Any, turn: Turn) -> None:
        self._reactor = reactor
        self._turn = turn
        self._poller = select.epoll()
        self._readers: dict[int, Any] = {}
        self._found: list[tuple[int, int]] = []
        self._left = 0.0  # when `doRead` ended last

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    # What transports call

    def addReader(self, reader: Any) -> None:
        """Call `doRead` when there is something to read."""
        fd = reader.fileno()
        if fd not in self._readers:
            self._poller.register(fd, select.EPOLLIN)
            self._readers[fd] = reader
            if len(self._readers) == 1:
                self._reactor.addReader(self)

    def removeReader(self, reader: Any) -> None:
        """Do so no more."""
        fd = reader.fileno()
        if self._readers.get(fd) is not reader:
            self._reactor.removeReader(reader)  # it may have been handed over
            return
        self._poller.unregister(fd)
        del self._readers[fd]
        if not self._readers:
            self._reactor.removeReader(self)

    # What the reactor calls

    def doRead(self) -> None:
        """Read what there is, and end the turn. If single events follow each other, wait here for the next one."""
        clock, poll, readers = self._reactor.seconds, self._poller.poll, self._readers
        now = clock()
        until = now + STAY_S if now < self._left + NEXT_S else now
        self._found = poll(0, len(readers))
        while self._found:
            if self._turn.take(self._read) or len(self._found) > 1 or not readers or clock() >= until:
                break
            self._found = poll(NEXT_S, len(readers))
        self._left = clock()

    def _read(self) -> None:
        """Read each socket that has something once.

        One that has ended, or is in trouble, is handed over to the reactor, which sees the same and knows what to do.
        """
        find = self._readers.get
        for fd, event in self._found:
            reader = find(fd)
            if reader is None:
                continue  # closed by what another one has brought
            try:
                is_over = event != select.EPOLLIN or reader.doRead()
            except Exception:  # as the reactor does: it is logged, and ends this connection alone
                _log.failure("reading from {reader} failed", reader=reader)
                reader.connectionLost(Failure())  # type: ignore[no-untyped-call]
                continue
            if is_over:
                self.removeReader(reader)
                self._reactor.addReader(reader)

    def fileno(self) -> int:
        """The poller's descriptor."""
        return self._poller.fileno()

    def logPrefix(self) -> str:
        """Names it in Twisted's log."""
        return "connections"

    def connectionLost(self, reason: Failure) -> None:
        """The reactor ends, and all connections with it."""
        for reader in list(self._readers.values()):
            reader.connectionLost(reason)


class Calls:
    """What another thread wants to be called here: something to read, like a socket. [IReadDescriptor]"""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._waiting: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._out, self._in = os.pipe()
        os.set_blocking(self._out, False)
        os.set_blocking(self._in, False)
        self._reactor.addReader(self)

    def soon(self, function: Callable[..., object], *arguments: Any) -> None:
        """For the other thread: call this soon, after all that was asked for before."""
        self._waiting.append((function, arguments))
        os.write(self._in, b"!")

    def close(self) -> None:
        """The other thread has ended."""
        self._reactor.removeReader(self)
        self.connectionLost()

    def doRead(self) -> None:
        """Call."""
        os.read(self._out, 4096)  # first: what is added from now on is told again
        waiting = self._waiting
        while waiting:
            function, arguments = waiting.popleft()
            try:
                function(*arguments)
            except Exception:
                _log.failure("{function}, called for a thread, failed", function=function)

    def fileno(self) -> int:
        """What becomes readable."""
        return self._out

    def logPrefix(self) -> str:
        """Names it in Twisted's log."""
        return "calls"

    def connectionLost(self, reason: object = None) -> None:
        """The reactor ends."""
        os.close(self._in)
        os.close(self._out)
        self._in = self._out = -1  # a late call must not write into another file

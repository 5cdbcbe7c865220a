"""TCP connections in memory, from the programs of users to nodes: bytes arrive in order, and late."""

import random
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost, ConnectionRefusedError
from twisted.python.failure import Failure

from paxos_twisted.common.principal import Who
from paxos_twisted_lab.simulator.scheduler import Action, Scheduler

LATENCY_MS: Final = (1, 3)

RETRY_MS: Final = 200
"""What got lost is sent again after this time."""


class Host(Protocol):
    """A machine that can be dialled."""

    is_running: bool
    """A process listens there, which may be frozen."""

    def accept(self, socket: "Socket") -> None:
        """Give a new connection its protocol."""
        ...

    def hand_over(self, action: Action) -> None:
        """Run an action in the process, as soon as it can."""
        ...


def _failure(reason: type[Exception]) -> Failure:
    return Failure(reason())  # type: ignore[no-untyped-call]


class Line:
    """One direction of a connection. While it is cut, what was sent is lost, and sent again until it gets through."""

    __slots__ = ("_due_ms", "_is_cut", "_is_stuck", "_late", "_packets", "_rand", "_scheduler")

    def __init__(self, scheduler: Scheduler, rng: random.Random, is_cut: Callable[[], bool]) -> None:
        self._scheduler = scheduler
        self._rand = rng.random
        self._is_cut = is_cut
        self._packets: deque[Action] = deque()
        self._due_ms = 0  # when the newest one arrives
        self._is_stuck = False  # the oldest one was lost
        self._late = 0  # it, and those behind it that would have arrived since

    def send(self, arrival: Action) -> None:
        """Let something arrive, behind everything that was sent before."""
        low, high = LATENCY_MS
        self._due_ms = max(self._due_ms, self._scheduler.now_ms + low + int(self._rand() * (high - low + 1)))
        self._packets.append(arrival)
        self._scheduler.at(self._due_ms, self._arrive)

    def _arrive(self) -> None:
        if self._is_stuck:
            self._late += 1
        elif self._is_cut():
            self._is_stuck, self._late = True, 1
            self._scheduler.after(RETRY_MS, self._again)
        else:
            self._packets.popleft()()

    def _again(self) -> None:
        if self._is_cut():
            self._scheduler.after(RETRY_MS, self._again)
            return
        self._is_stuck = False
        for _ in range(self._late):
            self._packets.popleft()()


class Socket:
    """One end of a connection, as its protocol sees it. [ITCPTransport, IPushProducer]"""

    other: "Socket"
    protocol: Any

    def __init__(
        self, scheduler: Scheduler, line: Line, run: Callable[[Action], object], note: Callable[[bytes], None]
    ) -> None:
        """`line` leads to the other end. `run` runs what the protocol does. `note` is shown what is sent."""
        self.is_open = True
        self.who: Who | None = None
        """Who is at the other end, as if a certificate had said so."""
        self._scheduler = scheduler
        self._line = line
        self._run = run
        self._note = note
        self._is_reading = True
        self._unread: deque[Action] = deque()

    # What protocols call

    def write(self, data: bytes) -> None:
        """Send."""
        if self.is_open:
            self._note(data)
            self._line.send(partial(self.other.on_data, data))

    def loseConnection(self) -> None:
        """Close, behind what was written."""
        self._close(self.other.on_end, ConnectionDone)

    def abortConnection(self) -> None:
        """Close at once."""
        self._close(self.other.on_reset, ConnectionAborted)

    def loseWriteConnection(self) -> None:
        """Say nothing more, but listen."""
        self._line.send(self.other.on_end)

    def pauseProducing(self) -> None:
        """Read nothing."""
        self._is_reading = False

    def resumeProducing(self) -> None:
        """Read again, first what has come meanwhile."""
        self._is_reading = True
        self._scheduler.after(0, self._catch_up)

    def getPeer(self) -> None:
        """Nobody asks where it is."""

    def registerProducer(self, producer: object, streaming: bool) -> None:
        """There is always room for what is written."""

    def unregisterProducer(self) -> None:
        """As above."""

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Nothing is delayed."""

    def setTcpKeepAlive(self, enabled: bool) -> None:
        """Nobody is silent for that long."""

    # What happens to it

    def vanish(self, *, is_told: bool) -> None:
        """The process is gone. Its machine tells the other end, if it still can."""
        if self.is_open:
            self.is_open = False
            if is_told:
                self._line.send(self.other.on_end)

    def on_data(self, data: bytes) -> None:
        """Bytes have arrived."""
        if self.is_open:
            self._read(partial(self._take, data))
        else:
            self._line.send(self.other.on_reset)  # also from a machine that has started again and knows nothing

    def on_end(self) -> None:
        """The other end has closed."""
        self._read(partial(self._end, ConnectionDone))

    def on_reset(self) -> None:
        """The other end is gone."""
        self._run(partial(self._end, ConnectionLost))

    def _read(self, action: Action) -> None:
        if self._is_reading and not self._unread:
            self._run(action)
        else:
            self._unread.append(action)

    def _catch_up(self) -> None:
        while self._is_reading and self._unread:
            self._run(self._unread.popleft())

    def _take(self, data: bytes) -> None:
        if self.is_open:
            self.protocol.dataReceived(data)

    def _close(self, tell: Action, reason: type[Exception]) -> None:
        if self.is_open:
            self.is_open = False
            self._line.send(tell)
            self._scheduler.after(0, lambda: self._run(lambda: self.protocol.connectionLost(_failure(reason))))

    def _end(self, reason: type[Exception]) -> None:
        if self.is_open:
            self.is_open = False
            self._line.send(self.other.on_end)  # it may have said its last words only
            self.protocol.connectionLost(_failure(reason))


class Endpoint:
    """The way from a user to a node. [IStreamClientEndpoint]"""

    def __init__(
        self,
        scheduler: Scheduler,
        rng: random.Random,
        host: Host,
        *,
        is_cut: Callable[[], bool],
        is_cut_back: Callable[[], bool],
        note: Callable[[str, bytes], None] = lambda way, data: None,
        who: Who | None = None,
    ) -> None:
        """`note` is shown what is sent, "->" to the node or "<-" from it."""
        self._scheduler = scheduler
        self._rng = rng
        self._host = host
        self._is_cut = is_cut
        self._is_cut_back = is_cut_back
        self._note = note
        self._who = who

    def connect(self, protocolFactory: Any) -> Deferred[Any]:
        """Connect a protocol that the factory builds. Fires with it; cancel it to give up."""
        done: Deferred[Any] = Deferred()
        there = Line(self._scheduler, self._rng, self._is_cut)
        back = Line(self._scheduler, self._rng, self._is_cut_back)

        def knock() -> None:
            if not self._host.is_running:
                back.send(lambda: None if done.called else done.errback(_failure(ConnectionRefusedError)))
                return
            far = Socket(self._scheduler, back, self._host.hand_over, partial(self._note, "<-"))
            near = Socket(self._scheduler, there, lambda action: action(), partial(self._note, "->"))
            far.other, near.other = near, far
            far.who = self._who
            self._host.accept(far)
            back.send(partial(made, near))

        def made(near: Socket) -> None:
            if done.called:  # given up meanwhile
                near.vanish(is_told=True)
                return
            near.protocol = protocolFactory.buildProtocol(None)
            near.protocol.makeConnection(near)
            done.callback(near.protocol)

        there.send(knock)
        return done

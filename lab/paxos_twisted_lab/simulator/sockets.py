"""In-memory TCP connections between clients and nodes, with ordered delivery and random latency."""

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
"""The retransmission interval for lost packets."""


class Host(Protocol):
    """A host that accepts client connections."""

    is_running: bool
    """Whether a process is listening. It may be paused."""

    def accept(self, socket: "Socket") -> None:
        """Attach a protocol to a new connection."""
        ...

    def hand_over(self, action: Action) -> None:
        """Run `action` in the process, deferring it while the process is paused."""
        ...


def _failure(reason: type[Exception]) -> Failure:
    return Failure(reason())  # type: ignore[no-untyped-call]


class Line:
    """One direction of a connection. While it is cut, packets are retransmitted until they get through."""

    __slots__ = ("_due_ms", "_is_cut", "_is_stuck", "_late", "_packets", "_rand", "_scheduler")

    def __init__(self, scheduler: Scheduler, rng: random.Random, is_cut: Callable[[], bool]) -> None:
        self._scheduler = scheduler
        self._rand = rng.random
        self._is_cut = is_cut
        self._packets: deque[Action] = deque()
        self._due_ms = 0  # Arrival time of the latest packet.
        self._is_stuck = False  # Whether the oldest packet awaits retransmission.
        self._late = 0  # Packets that are due but blocked, including the oldest.

    def send(self, arrival: Action) -> None:
        """Schedule a packet's arrival after that of all earlier packets."""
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
    """One end of a connection, implementing a subset of `ITCPTransport` and `IPushProducer`."""

    other: "Socket"
    protocol: Any

    def __init__(
        self, scheduler: Scheduler, line: Line, run: Callable[[Action], object], note: Callable[[bytes], None]
    ) -> None:
        """Create an open socket.

        Args:
            scheduler: The simulation's scheduler.
            pipe: The pipe to the other end.
            dispatch: Runs protocol callbacks in the owning process.
            on_send: Receives all data that is written.
        """
        self.is_open = True
        self.who: Who | None = None
        """The authenticated peer, standing in for a TLS client certificate."""
        self._scheduler = scheduler
        self._line = line
        self._run = run
        self._note = note
        self._is_reading = True
        self._unread: deque[Action] = deque()

    # Transport interface

    def write(self, data: bytes) -> None:
        if self.is_open:
            self._note(data)
            self._line.send(partial(self.other.on_data, data))

    def loseConnection(self) -> None:
        """Close the connection after the data already written."""
        self._close(self.other.on_end, ConnectionDone)

    def abortConnection(self) -> None:
        """Reset the connection."""
        self._close(self.other.on_reset, ConnectionAborted)

    def loseWriteConnection(self) -> None:
        """Half-close the connection, and keep reading."""
        self._line.send(self.other.on_end)

    def pauseProducing(self) -> None:
        """Stop reading, and buffer incoming data."""
        self._is_reading = False

    def resumeProducing(self) -> None:
        """Resume reading, starting with the buffered data."""
        self._is_reading = True
        self._scheduler.after(0, self._catch_up)

    def getPeer(self) -> None:
        """Return None, because simulated sockets have no address."""

    def registerProducer(self, producer: object, streaming: bool) -> None:
        """Do nothing, because the send buffer is unbounded."""

    def unregisterProducer(self) -> None:
        """Do nothing, because producers are not tracked."""

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Do nothing, because Nagle's algorithm is not simulated."""

    def setTcpKeepAlive(self, enabled: bool) -> None:
        """Do nothing, because keepalives are not simulated."""

    # Simulation events

    def vanish(self, *, is_told: bool) -> None:
        """Close the socket without notifying its protocol, as when the process exits."""
        if self.is_open:
            self.is_open = False
            if is_told:
                self._line.send(self.other.on_end)

    def on_data(self, data: bytes) -> None:
        """Deliver incoming data, or send a reset if the socket is closed."""
        if self.is_open:
            self._read(partial(self._take, data))
        else:
            self._line.send(self.other.on_reset)  # A rebooted host does the same.

    def on_end(self) -> None:
        """Handle an orderly close by the peer."""
        self._read(partial(self._end, ConnectionDone))

    def on_reset(self) -> None:
        """Handle a connection reset."""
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
            self._line.send(self.other.on_end)  # The peer may have only half-closed.
            self.protocol.connectionLost(_failure(reason))


class Endpoint:
    """An `IStreamClientEndpoint` that connects a simulated client to a node."""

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
        """Create an endpoint. `on_send` receives all data with its direction: "->" to the node or "<-" from it."""
        self._scheduler = scheduler
        self._rng = rng
        self._host = host
        self._is_cut = is_cut
        self._is_cut_back = is_cut_back
        self._note = note
        self._who = who

    def connect(self, protocolFactory: Any) -> Deferred[Any]:
        """Connect, and return a cancelable Deferred that fires with the protocol."""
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
            if done.called:  # The attempt was canceled.
                near.vanish(is_told=True)
                return
            near.protocol = protocolFactory.buildProtocol(None)
            near.protocol.makeConnection(near)
            done.callback(near.protocol)

        there.send(knock)
        return done

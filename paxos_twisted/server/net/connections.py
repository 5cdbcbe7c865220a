"""Tracking, shutdown and rejection counting for a node's framed TCP connections."""

from collections.abc import MutableMapping
from functools import partial

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime

from paxos_twisted.server.net.connection_limits import DESIRED_FD_LIMIT, Connection, ConnectionLimiter, RejectionLog
from paxos_twisted.server.net.turn import TurnScheduler
from paxos_twisted.transport.gate import Gate
from paxos_twisted.transport.handshake_scheduler import HandshakeScheduler


class ConnectionRegistry:
    """The open connections of a node, and the clock, turn scheduler and limiter that they share.

    Args:
        clock: The reactor's clock.
        turn: The scheduler that flushes output at the end of each reactor turn.
        rejection_counts: Counters keyed by (side, reason). The side is "client" (which includes unauthenticated
            connections), "peer" or "http". The reason is a `HandshakeRejected.reason` code, "frame" (malformed input),
            "timeout", "slow" (output is not being read), "certificate" (authentication failed), or "full" or "memory"
            (see `ConnectionLimiter` and `HandshakeScheduler`).
        fd_limit: The process's limit on open file descriptors.
    """

    def __init__(
        self,
        clock: IReactorTime,
        turn: TurnScheduler,
        rejection_counts: MutableMapping[tuple[str, str], int],
        fd_limit: int = DESIRED_FD_LIMIT,
    ) -> None:
        self.clock = clock
        self.turn = turn
        self.rejection_counts = rejection_counts
        self.active: dict[Connection, None] = {}
        """The open connections, as an ordered set."""
        self.rejections = RejectionLog(rejection_counts)
        self.limiter = ConnectionLimiter(self.rejections, fd_limit)
        self._handshakes = HandshakeScheduler(clock, turn.has_work, self.limiter.get_waiting_capacity)
        self._close_waiters: list[Deferred[None]] = []

    def make_gate(self, side: str, capacity: int, *, members: int = 0, plaintext: int = 0) -> Gate:
        """Create the gate of a port.

        Args:
            side: The label under which its rejections are counted.
            capacity: The number of handshakes for which the port has room.
            members: The room in a separate lane for other nodes, or 0 for no such lane.
            plaintext: The same for clients without TLS.
        """
        scheduler = self._handshakes
        lane = scheduler.add_lane(capacity)
        member_lane = scheduler.add_lane(members) if members else lane
        plaintext_lane = scheduler.add_lane(plaintext) if plaintext else lane
        return Gate(scheduler, lane, member_lane, plaintext_lane, partial(self.record_rejection, side))

    def add(self, connection: Connection) -> None:
        """Register a new connection."""
        self.active[connection] = None

    def remove(self, connection: Connection) -> None:
        """Unregister a closed connection, and notify `finish_all` callers if it was the last one."""
        self.active.pop(connection, None)
        self.limiter.release(connection)
        if not self.active:
            waiters, self._close_waiters = self._close_waiters, []
            for deferred in waiters:
                deferred.callback(None)

    def finish_all(self) -> Deferred[None]:
        """Flush and close all connections.

        Returns:
            A Deferred that fires when all connections are closed, after at most twice `LINGER_S`.
        """
        for connection in list(self.active):
            connection.finish()
        if not self.active:
            return succeed(None)
        deferred: Deferred[None] = Deferred()
        self._close_waiters.append(deferred)
        return deferred

    def abort_all(self) -> None:
        """Close all connections immediately, discarding unsent data."""
        for connection in list(self.active):
            connection.abort()

    def record_rejection(self, side: str, reason: str, detail: str = "") -> None:
        """Count and log a rejected connection (see `RejectionLog.record`)."""
        self.rejections.record(side, reason, detail)

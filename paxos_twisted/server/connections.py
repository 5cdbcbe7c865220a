"""Tracking, shutdown and rejection counting for a node's framed TCP connections."""

from collections.abc import MutableMapping
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from paxos_twisted.server.connection_limits import DESCRIPTORS_WANTED, Room
from paxos_twisted.server.turn import Turn
from paxos_twisted.transport.interfaces import Clock

if TYPE_CHECKING:
    from paxos_twisted.server.framing import FrameConnection

_log = Logger()


class Connections:
    """The open connections of a node, and the clock, turn scheduler and limiter that they share.

    Args:
        clock: The reactor's clock.
        turn: The scheduler that flushes output at the end of each reactor turn.
        rejection_counts: Counters keyed by (side, reason). The side is "client" (which includes unauthenticated
            connections), "peer" or "http". The reason is a `HandshakeRejected.reason` code, "frame" (malformed input),
            "timeout", "slow" (output is not being read), "certificate" (authentication failed), or "full" or "memory"
            (see `ConnectionLimiter`).
        fd_limit: The process's limit on open file descriptors.
    """

    def __init__(
        self,
        clock: Clock,
        turn: Turn,
        rejected: MutableMapping[tuple[str, str], int],
        descriptors: int = DESCRIPTORS_WANTED,
    ) -> None:
        self.clock = clock
        self.turn = turn
        self.rejected = rejected
        self.alive: dict[FrameConnection, None] = {}
        """The open connections, as an ordered set."""
        self.room = Room(self._make_room, descriptors)
        self._waiting: list[Deferred[None]] = []

    def add(self, connection: "FrameConnection") -> None:
        """Register a new connection."""
        self.alive[connection] = None

    def remove(self, connection: "FrameConnection") -> None:
        """Unregister a closed connection, and notify `finish_all` callers if it was the last one."""
        self.alive.pop(connection, None)
        self.room.leave(connection)
        if not self.alive:
            waiting, self._waiting = self._waiting, []
            for deferred in waiting:
                deferred.callback(None)

    def finish_all(self) -> Deferred[None]:
        """Flush and close all connections.

        Returns:
            A Deferred that fires when all connections are closed, after at most `LINGER_S`.
        """
        for connection in list(self.alive):
            self.room.leave(connection)  # Keep closing connections from evicting each other before they flush.
            connection.finish()
        if not self.alive:
            return succeed(None)
        deferred: Deferred[None] = Deferred()
        self._waiting.append(deferred)
        return deferred

    def abort_all(self) -> None:
        """Close all connections immediately, discarding unsent data."""
        for connection in list(self.alive):
            connection.abort()

    def _make_room(self, connection: "FrameConnection", reason: str, text: str) -> None:
        self.count("client", reason, text)
        connection.abort()

    def count(self, side: str, reason: str, text: str = "") -> None:
        """Count a rejected connection, and log `detail` unless it is empty.

        The log observer rate-limits these messages.
        """
        key = (side, reason)
        self.rejected[key] = self.rejected.get(key, 0) + 1
        if text:
            _log.warn("closed a connection: {text}", text=text)

"""All TCP connections of a node together: what they share, how they end together, and what went wrong with them."""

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
    """The connections that are alive, and the clock and the turn that they share.

    Args:
        rejected: where to count connections closed for a reason, by (side, reason). side: "client" (and strangers),
            "peer" or "http". reason: a word of `Rejected.reason`, or "frame" (nonsense came), "timeout" (nothing came),
            "slow" (the other side does not read), "certificate" (it does not prove a name that we accept), "full" and
            "memory" (see `Room`).
        descriptors: how many files this process may have open.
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
        """A set that keeps its order."""
        self.room = Room(self._make_room, descriptors)
        self._waiting: list[Deferred[None]] = []

    def add(self, connection: "FrameConnection") -> None:
        """A connection was made."""
        self.alive[connection] = None

    def remove(self, connection: "FrameConnection") -> None:
        """A connection is lost."""
        self.alive.pop(connection, None)
        self.room.leave(connection)
        if not self.alive:
            waiting, self._waiting = self._waiting, []
            for deferred in waiting:
                deferred.callback(None)

    def finish_all(self) -> Deferred[None]:
        """Close all connections, with what is still to be written. Fires when all are gone: after LINGER_S at most."""
        for connection in list(self.alive):
            self.room.leave(connection)  # nobody comes any more: all may read their last words
            connection.finish()
        if not self.alive:
            return succeed(None)
        deferred: Deferred[None] = Deferred()
        self._waiting.append(deferred)
        return deferred

    def abort_all(self) -> None:
        """Close all connections at once."""
        for connection in list(self.alive):
            connection.abort()

    def _make_room(self, connection: "FrameConnection", reason: str, text: str) -> None:
        self.count("client", reason, text)
        connection.abort()

    def count(self, side: str, reason: str, text: str = "") -> None:
        """Count and log why a connection is about to be closed. (The log's observer keeps floods out.) Without a text
        the caller has logged it."""
        key = (side, reason)
        self.rejected[key] = self.rejected.get(key, 0) + 1
        if text:
            _log.warn("closed a connection: {text}", text=text)

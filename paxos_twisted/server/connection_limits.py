"""Limits on inbound connections and the memory they use.

New connections are always accepted. At a limit, the node evicts an existing connection:

    limit              evicted connection
    unauthenticated    the oldest (this pool also holds closing connections)
    clients            the least recently active
    operators          none; additional operators count as clients
    total memory       the least recently active of those that use more than half an equal share

With several users, the evicted connection belongs to the user with the highest usage. Operators authenticate with the
operator's certificate or token. Authenticated peers are exempt, since each has one inbound connection.

Memory is not tracked per frame. The limiter counts total traffic and measures usage after every sixteenth of the
budget, which bounds how much the buffers can grow between checks.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from paxos_twisted.common.limits import (
    CLIENT_CONNECTIONS_MAX,
    DESCRIPTORS_RESERVED,
    HANDSHAKES_MAX,
    OPERATOR_CONNECTIONS_MAX,
    STRANGERS_BYTES_MAX,
)
from paxos_twisted.statemachine.users import giving_way

if TYPE_CHECKING:
    from paxos_twisted.server.framing import FrameConnection

LOOK_BYTES: Final = STRANGERS_BYTES_MAX // 16
"""Bytes of traffic between two checks of the memory budget."""

DESCRIPTORS_WANTED: Final = (
    2 * HANDSHAKES_MAX + CLIENT_CONNECTIONS_MAX + OPERATOR_CONNECTIONS_MAX + DESCRIPTORS_RESERVED
)
"""File descriptor limit at which all connection pools have their full capacity.

Unauthenticated connections count twice because an evicted socket is closed only in the next reactor turn.
"""


class Places(OrderedDict["FrameConnection", None]):
    """A pool of connections, ordered from least to most recently active."""

    def __init__(self, name: str, most: int) -> None:
        super().__init__()
        self.name = name
        self.most = most
        self.by_user: Counter[int] = Counter()


class Room:
    """Enforcer of the connection and memory limits.

    Args:
        evict: Called with (connection, reason, detail) to record an eviction and abort the connection.
        fd_limit: The process's limit on open file descriptors.
    """

    def __init__(self, close: Callable[["FrameConnection", str, str], None], descriptors: int) -> None:
        free = max(descriptors - DESCRIPTORS_RESERVED - OPERATOR_CONNECTIONS_MAX, 8)
        newcomers = min(HANDSHAKES_MAX, free // 4)
        self.newcomers = Places("newcomers", newcomers)
        self.clients = Places("clients", min(CLIENT_CONNECTIONS_MAX, free - 2 * newcomers))
        self.operators = Places("operators", OPERATOR_CONNECTIONS_MAX)
        self.moved = 0
        """Bytes received or sent since the last memory check."""
        self.holds: Callable[[], Iterable[tuple[FrameConnection, int]]] = tuple
        """Callback that yields (connection, bytes) for queued requests, sessions and subscriptions."""
        self._close = close

    def admit(self, connection: "FrameConnection", places: Places, user: int = 0) -> None:
        """Move a connection into `pool`, evicting another connection if the pool is full."""
        self.leave(connection)
        if len(places) >= places.most:
            ((greedy, _),) = places.by_user.most_common(1)
            silent = next(one for one in places if one.user == greedy)
            self.leave(silent)
            text = f"{silent.address} was silent for longest when all {places.most} places of {places.name} were taken"
            self._close(silent, "full", text)
        places[connection] = None
        places.by_user[user] += 1
        connection.places, connection.user = places, user

    def leave(self, connection: "FrameConnection") -> None:
        """Remove a connection from its pool, if it is in one."""
        if connection.places is not None:
            del connection.places[connection]
            connection.places.by_user[connection.user] -= 1
            connection.places = None

    def look(self) -> None:
        """Evict connections until their total memory usage is within the budget."""
        self.moved = 0
        held = {one: one.held_bytes for places in (self.newcomers, self.clients, self.operators) for one in places}
        for connection, size in self.holds():
            if connection in held:
                held[connection] += size
        for greedy in giving_way(held, attrgetter("user"), STRANGERS_BYTES_MAX):
            self.leave(greedy)
            self._close(greedy, "memory", f"{held[greedy]} bytes were held for {greedy.address} when room was short")

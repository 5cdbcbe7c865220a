"""Room for strangers: who may be connected to a node, how much it holds for them, and who goes when there is no more.

Whoever comes is let in. What goes instead:

    places of            at the limit goes
    newcomers            the oldest (these connections are unauthenticated or closing)
    clients              the one that was silent for longest
    operators            nobody: a further one takes the place of a client
    bytes of all these   of those who hold more than half an equal share, the one that was silent for longest

Where there are several users, it is always a connection of the one who has most.
Operators have shown the operator's certificate or token. Peers are in none of these lists: there is one of each.

Nothing is added up for each frame. Room only counts what moves through all connections, and looks at what they hold
after every sixteenth part of the budget: it cannot have grown by more than that.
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
"""After so much has moved, Room looks at what is held."""

DESCRIPTORS_WANTED: Final = (
    2 * HANDSHAKES_MAX + CLIENT_CONNECTIONS_MAX + OPERATOR_CONNECTIONS_MAX + DESCRIPTORS_RESERVED
)
"""Open files with which a node has all its places. What is closed is gone in the next turn only, so newcomers count
twice."""


class Places(OrderedDict["FrameConnection", None]):
    """Connections of one kind, the one that was silent for longest first."""

    def __init__(self, name: str, most: int) -> None:
        super().__init__()
        self.name = name
        self.most = most
        self.by_user: Counter[int] = Counter()


class Room:
    """Keeps the lists above.

    Args:
        close: counts (reason, text) and closes a connection at once.
        descriptors: how many files this process may have open.
    """

    def __init__(self, close: Callable[["FrameConnection", str, str], None], descriptors: int) -> None:
        free = max(descriptors - DESCRIPTORS_RESERVED - OPERATOR_CONNECTIONS_MAX, 8)
        newcomers = min(HANDSHAKES_MAX, free // 4)
        self.newcomers = Places("newcomers", newcomers)
        self.clients = Places("clients", min(CLIENT_CONNECTIONS_MAX, free - 2 * newcomers))
        self.operators = Places("operators", OPERATOR_CONNECTIONS_MAX)
        self.moved = 0
        """Bytes that came or were sent since the last look."""
        self.holds: Callable[[], Iterable[tuple[FrameConnection, int]]] = tuple
        """What is held for connections elsewhere, in bytes: requests that wait, sessions, followed topics."""
        self._close = close

    def admit(self, connection: "FrameConnection", places: Places, user: int = 0) -> None:
        """Give a connection a place of this kind, in place of the one that it has. If all are taken, another goes."""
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
        """A connection has ended, or is that of a peer."""
        if connection.places is not None:
            del connection.places[connection]
            connection.places.by_user[connection.user] -= 1
            connection.places = None

    def look(self) -> None:
        """Close connections until what all of them hold is within the budget."""
        self.moved = 0
        held = {one: one.held_bytes for places in (self.newcomers, self.clients, self.operators) for one in places}
        for connection, size in self.holds():
            if connection in held:
                held[connection] += size
        for greedy in giving_way(held, attrgetter("user"), STRANGERS_BYTES_MAX):
            self.leave(greedy)
            self._close(greedy, "memory", f"{held[greedy]} bytes were held for {greedy.address} when room was short")

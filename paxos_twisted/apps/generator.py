"""What the users of an application ask for, at random: the load of the simulator, of crash tests and of soaks."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any

import msgspec


class Habits(msgspec.Struct, frozen=True, kw_only=True):
    """How a client behaves."""

    requests: int = 40
    outstanding: int = 1
    """Requests that may be unanswered at a time."""
    think_ms: int = 40
    """Longest pause before the next request."""
    timeout_ms: int = 700
    """No answer for this long: unknown; try the next node."""
    accounts: int = 8
    """Keys that all clients use: accounts, names, rooms, auctions."""
    transfer_share: float = 0.1
    """Operations that touch several keys."""
    give_up_share: float = 0.03
    """Probability that a client dies when it has to leave a node, and comes back as a new one."""
    hasty_share: float = 0.0
    """Probability that a client gives requests up within a second."""
    series_share: float = 0.0
    """Probability that a request is a series. Only for applications that take them."""
    series_length_max: int = 20
    """Operations of a series; at least 2."""
    reads: bool | None = None
    """True: it only reads, and those reads take no slot. False: it only writes. None: both."""
    takes_old: bool = False
    """Some clients let any node answer their reads, some also with an old state; and some of these only read."""
    own_share: float = 0.0
    """Operations on a key that no other client uses: they conflict with nobody's."""


class Users(ABC):
    """The users of one application."""

    @abstractmethod
    def draw(self, rand: Callable[[], float], habits: Habits, client: int) -> Any:
        """An operation of client number `client`; `rand` is its own source of numbers in [0, 1).

        Of `habits` it heeds `accounts`, `transfer_share` and `own_share`, as far as they make sense here."""

    def readings(self, keys: int) -> Sequence[Any]:
        """Operations that together read all that `draw` has written on the first `keys` keys that clients share.

        Whoever judges a long run makes them when all is quiet, and forgets what was before."""
        return ()

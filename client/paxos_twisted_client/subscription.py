"""A feed: the events of one topic, each once and in order, from whichever node the pool uses.

The position is the client's: it asks every node that it comes to for the events from there on. So a failover costs no
event and repeats none, and a node that has not applied them yet tells them when it has.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from paxos_twisted.protocol.client import Events, Follow, Unfollow
from paxos_twisted.transport.interfaces import Clock, DelayedCall
from paxos_twisted_client.connection import NodeConnection

if TYPE_CHECKING:
    from paxos_twisted_client.pool import Pool

PROBE_S: Final = 2.0
"""A node that has told no events for so long is asked whether it is still there; the read timeout watches over that."""

_log = Logger()


class Feed:
    """Made by `Pool.follow`."""

    def __init__(
        self,
        pool: "Pool",
        reactor: Clock,
        topic: str,
        start: int,
        on_events: Callable[[int, Sequence[Any]], None],
        on_gap: Callable[[int, int], None] | None,
    ) -> None:
        self.topic = topic
        self.position = start
        """Of the next event; negative until the first answer: counted from the end."""
        self.connection: NodeConnection | None = None
        """Over which it is followed now."""
        self.is_closed = False
        self._pool = pool
        self._reactor = reactor
        self._on_events = on_events
        self._on_gap = on_gap
        self._asked_ns: int | None = None  # when, if the node has not answered yet
        self._has_begun = False
        self._probe: DelayedCall | None = None

    # From the program

    def close(self) -> None:
        """No more events."""
        if self.is_closed:
            return
        self.is_closed = True
        self._pool.feeds.pop(self.topic, None)
        connection = self.connection
        self._asked_ns = None
        self._stop_probe()
        self.connection = None
        if connection is not None and connection.is_open:
            connection.send(Unfollow(self.topic))

    # From the pool

    def pump(self) -> None:
        """Follow over the connection in use, if that is another one than before."""
        connection = self._pool.current
        if connection is None or connection is self.connection or self.is_closed:
            return
        self._asked_ns = None
        self.connection = connection
        self._ask()

    def on_lost(self, connection: NodeConnection) -> None:
        """A connection has ended."""
        if connection is self.connection:
            self._asked_ns = None
            self._stop_probe()
            self.connection = None

    def take(self, events: Events[Any]) -> None:
        """What the node in use tells."""
        was_asked = self._asked_ns is not None
        self._asked_ns = None
        first, told = events.first, events.events
        if self.position < 0:
            self.position = first
        if events.kept > self.position:
            gap = self.position
            self.position = events.kept
            if self._on_gap is not None:
                self._call(self._on_gap, gap, events.kept)
        skip = self.position - first
        if skip < 0:  # a message was lost on the way: a node tells everything in order
            self._ask()
            return
        fresh = told[skip:]
        self.position += len(fresh)
        if fresh or (was_asked and not self._has_begun):
            self._has_begun = True
            self._call(self._on_events, self.position - len(fresh), fresh)
        if not self.is_closed and self.connection is not None:
            self._watch()

    def waits_since_ns(self, connection: NodeConnection) -> int | None:
        """When that node was asked for events, if it has not answered yet."""
        return self._asked_ns if connection is self.connection else None

    # Inside

    def _call(self, function: Callable[..., None], *arguments: Any) -> None:
        try:
            function(*arguments)
        except Exception:
            # The connection and the other feeds have no part in the program's mistake.
            _log.failure("the callback of the feed of {topic} failed", topic=self.topic)

    def _ask(self) -> None:
        connection = self.connection
        assert connection is not None
        self._stop_probe()
        if self._asked_ns is not None or not connection.is_open:
            return
        self._asked_ns = self._pool.now_ns()
        connection.send(Follow(self.topic, self.position))
        self._watch()

    def _watch(self) -> None:
        self._stop_probe()
        self._probe = self._reactor.callLater(PROBE_S, self._check)

    def _check(self) -> None:
        self._probe = None
        if self.connection is None:
            return
        self._asked_ns = None  # the wish or its answer was lost: ask once more
        self._ask()

    def _stop_probe(self) -> None:
        probe, self._probe = self._probe, None
        if probe is not None and probe.active():
            probe.cancel()

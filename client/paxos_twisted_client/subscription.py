"""Topic subscriptions that deliver each event once and in order.

The client tracks its position and resubscribes from there on each new connection, so a failover neither loses nor
duplicates events. A lagging node sends the events once it has applied them.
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
"""Idle time after which the subscription is resent as a liveness probe, subject to the read timeout."""

_log = Logger()


class Feed:
    """A subscription to one topic. Create one with `Pool.subscribe`."""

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
        """The position of the next event. Before the first reply it may be negative, counting from the end."""
        self.connection: NodeConnection | None = None
        """The connection that currently carries the subscription."""
        self.is_closed = False
        self._pool = pool
        self._reactor = reactor
        self._on_events = on_events
        self._on_gap = on_gap
        self._asked_ns: int | None = None  # Send time of the unanswered subscribe request, if any.
        self._has_begun = False
        self._probe: DelayedCall | None = None

    # Public interface

    def close(self) -> None:
        """Unsubscribe and stop delivering events."""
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

    # Called by the pool

    def pump(self) -> None:
        """Move the subscription to the pool's current connection if that has changed."""
        connection = self._pool.current
        if connection is None or connection is self.connection or self.is_closed:
            return
        self._asked_ns = None
        self.connection = connection
        self._ask()

    def on_lost(self, connection: NodeConnection) -> None:
        """Detach from `connection` if it carries this subscription."""
        if connection is self.connection:
            self._asked_ns = None
            self._stop_probe()
            self.connection = None

    def take(self, events: Events[Any]) -> None:
        """Deliver new events, skipping duplicates and reporting evicted positions."""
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
        if skip < 0:  # Nodes send events in order, so a message was lost.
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
        """Return the send time of the unanswered subscribe request on `connection`, or None."""
        return self._asked_ns if connection is self.connection else None

    # Internals

    def _call(self, function: Callable[..., None], *arguments: Any) -> None:
        try:
            function(*arguments)
        except Exception:
            # A faulty callback must not affect the connection or other subscriptions.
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
        self._asked_ns = None  # Resend even if a request is pending, since it or its reply may have been lost.
        self._ask()

    def _stop_probe(self) -> None:
        probe, self._probe = self._probe, None
        if probe is not None and probe.active():
            probe.cancel()

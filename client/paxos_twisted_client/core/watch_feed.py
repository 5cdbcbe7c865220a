"""Watches that serve one call after another, as long as their consumer keeps up.

A consumer asks for changes only when it has handled the previous ones. In between, its watch *lingers* and collects
what arrives. If the consumer stays away for long, or too much arrives, the watch and its changes are dropped. Nothing
is lost by that, because the next call names its own cursor.
"""

from collections.abc import Sequence
from typing import Any, Final

from paxos_twisted.common.limits import EVENTS_PER_FRAME_MAX, SUBSCRIPTION_BUFFER_BYTES
from paxos_twisted.protocol.client import WatchCursor
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.interfaces import Timer
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.subscription import Subscriber, Subscription, make_subscription_error
from paxos_twisted_client.core.topic_feed import LINGER_NS, EventsCall

LINGER_S: Final = LINGER_NS / NS_PER_S


class WatchCall(EventsCall):
    """A call that waits for the next changes in a key range. Its result is (cursor, events)."""

    def __init__(
        self,
        key: bytes,
        range_end: bytes,
        cursor: WatchCursor,
        incarnation: str,
        open_revision: int = 0,
        *,
        consumer: object = None,
    ) -> None:
        super().__init__("", 0, incarnation)
        self.range = key, range_end
        self.cursor = cursor
        """The point from which to continue. It also advances while there are no events."""
        self.open_revision = open_revision
        """A revision that the caller has received in part, or 0. The call also ends once the cursor has passed it."""
        self.consumer = consumer
        """The identity of a caller that will continue from the result, in the same range. None if it will not."""


class WatchFeeds:
    """The starter of a pool's watch calls."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._lingering: dict[object, _WatchFeed] = {}  # By consumer.

    def start(self, call: WatchCall) -> None:
        """Start a call, which may finish immediately."""
        feed = self._lingering.get(call.consumer)
        # A blocking client has several pools, and the consumer may have used another one in the meantime.
        if feed is not None and feed.served_cursor != call.cursor:
            feed.close()
            feed = None
        (feed or _WatchFeed(self._pool, self._lingering, call)).serve(call)

    def stop_lingering(self) -> None:
        """End the watches that serve no call."""
        for feed in list(self._lingering.values()):
            feed.close()


class _WatchFeed:
    """The watch of one consumer. It either serves a call, or is listed in `lingering`, or is closed."""

    def __init__(self, pool: Pool, lingering: dict[object, _WatchFeed], first_call: WatchCall) -> None:
        self.served_cursor = first_call.cursor
        """The cursor that the latest call has got."""
        self._pool = pool
        self._lingering = lingering
        self._consumer = first_call.consumer
        self._cursor = first_call.cursor
        self._call: WatchCall | None = None
        self._linger_timer: Timer | None = None
        self._events: list[Any] = []  # The changes between the two cursors.
        self._event_bytes = 0
        self._watch = self._open(first_call)

    def serve(self, call: WatchCall) -> None:
        """Finish `call` with the changes since `served_cursor`, as soon as there are any."""
        self._stop_lingering()
        self._call = call
        call.on_cancel = lambda _: self.close()
        self._advance(call)

    def close(self) -> None:
        """End the watch, and forget its changes."""
        self._stop_lingering()
        self._call = None
        self._watch.close()

    def _open(self, call: WatchCall) -> Subscription:
        timeout_s = call.timeout_s or self._pool.timeouts.request_s
        subscriber = Subscriber(self._on_changes, None, self._on_error, timeout_s, call.incarnation)
        return self._pool.watch(*call.range, self._cursor, subscriber, stays_open=self._consumer is not None)

    def _on_changes(self, cursor: WatchCursor, events: Sequence[Any]) -> None:
        self._cursor = cursor
        self._events += events
        if self._call is not None:
            self._advance(self._call)
            return
        self._event_bytes += sum(len(key) + len(value or b"") for key, value, _ in events)
        if len(self._events) > EVENTS_PER_FRAME_MAX or self._event_bytes > SUBSCRIPTION_BUFFER_BYTES:
            self.close()

    def _on_error(self, reason: str, text: str) -> None:
        call = self._call
        self.close()
        if call is not None:
            call.finish(error=make_subscription_error(reason, text))

    def _advance(self, call: WatchCall) -> None:
        """Finish the call if its wait is over, and otherwise make sure that a watch is open."""
        call.incarnation = self._watch.incarnation
        call.cursor = self.served_cursor = self._cursor
        if not (self._events or 0 < call.open_revision < self._cursor[0]):
            if self._watch.is_closed:
                self._watch = self._open(call)
            return
        events = self._events
        self._events = []
        self._event_bytes = 0
        self._call = None
        call.on_cancel = None
        if self._consumer is None or self._watch.is_closed:
            self.close()
        else:
            self._lingering[self._consumer] = self
            self._linger_timer = self._pool.call_later(LINGER_S, self._on_linger_timeout)
        call.finish((self._cursor, events))

    def _on_linger_timeout(self) -> None:
        self._linger_timer = None
        del self._lingering[self._consumer]
        self.close()

    def _stop_lingering(self) -> None:
        if self._linger_timer is not None:
            self._linger_timer.cancel()
            self._linger_timer = None
            del self._lingering[self._consumer]

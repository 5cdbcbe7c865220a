"""Topic subscriptions that deliver each event once and in order.

The client tracks its position and resubscribes from there on each new connection, so a failover neither loses nor
duplicates events. A lagging node sends the events once it has applied them.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from paxos_twisted.protocol.client import Changes, Events, Subscribe, Unsubscribe, Watch, format_subscription_denial
from paxos_twisted_client.core.connection import NodeConnection
from paxos_twisted_client.core.incarnation import RECOVERED, describe_recovery
from paxos_twisted_client.core.interfaces import PoolIO, Timer
from paxos_twisted_client.core.route import Route
from paxos_twisted_client.exceptions import ClusterRecoveredError, PaxosError, make_rejection

PROBE_INTERVAL_S: Final = 2.0
"""Idle time after which the subscription is resent as a liveness probe, subject to the read timeout."""

_DENIAL_PREFIX: Final = format_subscription_denial("").removesuffix("''")


def make_subscription_error(reason: str, text: str) -> PaxosError:
    """Create the exception for the arguments of `Subscriber.on_error`."""
    return ClusterRecoveredError(text) if reason == RECOVERED else make_rejection(reason, text)


class Subscriber(NamedTuple):
    """The callbacks and options of a subscription. See `Pool.subscribe`."""

    on_events: Callable[[Any, Sequence[Any]], None]
    on_gap: Callable[[int, int], None] | None = None
    on_error: Callable[[str, str], None] | None = None
    timeout_s: float | None = None
    incarnation: str = ""


class Subscription:
    """A subscription to one topic. Create one with `Pool.subscribe`."""

    def __init__(
        self,
        route: Route,
        io: PoolIO,
        request: Subscribe,
        subscriber: Subscriber,
        on_close: Callable[[int], object],
    ) -> None:
        self.topic, self.id = request.topic, request.id
        self.position = request.start
        """The position of the next event. Before the first reply it may be negative, counting from the end."""
        self.incarnation = subscriber.incarnation
        """The cluster incarnation that `position` refers to, or "" if it is not known yet."""
        self.horizon: int | None = None
        """The `Events.horizon` of the latest reply."""
        self.connection: NodeConnection | None = None
        """The connection that currently carries the subscription."""
        self.is_closed = False
        self._route = route
        self._io = io
        self._subscriber = subscriber
        self._on_close = on_close
        self._requested_ns: int | None = None  # Send time of the unanswered subscribe request, if any.
        self._has_delivered = False
        self._probe_timer: Timer | None = None
        self._silent_since_ns: int | None = None  # Set while the subscription waits for any node to reply.
        self._deadline_timer: Timer | None = None
        self._start_deadline()

    # Public interface

    def close(self) -> None:
        """Unsubscribe and stop delivering events."""
        if self.is_closed:
            return
        self.is_closed = True
        self._on_close(self.id)
        self._cancel_deadline()
        self._cancel_probe()
        self._unsubscribe()

    def measure_silence_ns(self, now_ns: int) -> int:
        """Return the time for which the subscription has been waiting for any node to reply, or 0."""
        return 0 if self._silent_since_ns is None else now_ns - self._silent_since_ns

    def describe_timeout(self, timeout_s: float) -> str:
        """Return the error message for a silence that has lasted too long."""
        return f"no reply within {timeout_s:g} s ({self._route.explain_delay(self._silent_since_ns or 0)})"

    # Called by the pool

    def fail(self, reason: str, text: str) -> None:
        """Close the subscription, and report an error code and a message to the subscriber."""
        if not self.is_closed:
            self.close()
            if self._subscriber.on_error is not None:
                self._run_callback(self._subscriber.on_error, reason, text)

    def resubscribe(self) -> None:
        """Move the subscription to the pool's current connection if that has changed."""
        connection = self._route.current
        if connection is None or connection is self.connection or self.is_closed:
            return
        self._unsubscribe()
        self.connection = connection
        self._send_subscribe()

    def on_lost(self, connection: NodeConnection) -> None:
        """Detach from `connection` if it carries this subscription."""
        if connection is self.connection:
            self._requested_ns = None
            self._cancel_probe()
            self.connection = None
            if connection.protocol_error.startswith(_DENIAL_PREFIX):
                # Each forbidden topic closes the connection once. The node has answered, so a series of them must not
                # make the permitted subscriptions time out.
                self._cancel_deadline()
            self._start_deadline()
            if connection.protocol_error == format_subscription_denial(self.topic):
                self.fail("forbidden", connection.protocol_error)

    def handle_events(self, events: Events[Any] | Changes, incarnation: str) -> None:
        """Deliver new events, skipping duplicates and reporting evicted positions."""
        if self.incarnation not in ("", incarnation):
            if incarnation:
                self.fail(RECOVERED, describe_recovery(incarnation))
            return
        self.incarnation = incarnation
        was_requested = self._requested_ns is not None
        self._requested_ns = None
        self._cancel_deadline()
        self._deliver(events, was_requested)
        if not self.is_closed and self.connection is not None:
            self._schedule_probe()

    def _deliver(self, events: Any, was_requested: bool) -> None:
        if type(events) is Changes:
            self.fail(events.reason, events.text)
            return
        first, received = events.first, events.events
        self.horizon = events.horizon
        if self.position < 0:
            self.position = first
        if events.oldest_retained > self.position:
            gap_start = self.position
            self.position = events.oldest_retained
            if self._subscriber.on_gap is not None:
                self._run_callback(self._subscriber.on_gap, gap_start, events.oldest_retained)
        skip = self.position - first
        if skip < 0:  # Nodes send events in order, so a message was lost.
            self._send_subscribe()
            return
        new_events = received[skip:]
        self.position += len(new_events)
        if new_events or (was_requested and not self._has_delivered):
            self._has_delivered = True
            self._run_callback(self._subscriber.on_events, self.position - len(new_events), new_events)

    def get_oldest_pending_ns(self, connection: NodeConnection) -> int | None:
        """Return the send time of the unanswered subscribe request on `connection`, or None."""
        return self._requested_ns if connection is self.connection else None

    # Internals

    def _run_callback(self, callback: Callable[..., None], *args: Any) -> None:
        try:
            callback(*args)
        except Exception as error:
            # A faulty callback must not affect the connection or other subscriptions.
            self._io.report_error(error)

    def _make_request(self) -> Subscribe | Watch:
        return Subscribe(self.topic, self.position, self.id)

    def _unsubscribe(self) -> None:
        connection, self.connection, self._requested_ns = self.connection, None, None
        if connection is not None and connection.is_open:
            connection.send(Unsubscribe(self.topic, self.id))

    def _send_subscribe(self) -> None:
        connection = self.connection
        assert connection is not None
        self._cancel_probe()
        if self._requested_ns is not None or not connection.is_open:
            return
        if problem := connection.describe_topic_mismatch(self.topic):
            self._io.call_later(0, self.fail, "unsupported", problem)  # The caller may not have this object yet.
            return
        self._requested_ns = self._io.now_ns()
        self._start_deadline()
        connection.send(self._make_request())
        self._schedule_probe()

    def _schedule_probe(self) -> None:
        self._cancel_probe()
        self._probe_timer = self._io.call_later(PROBE_INTERVAL_S, self._on_probe_timer)

    def _on_probe_timer(self) -> None:
        self._probe_timer = None
        if self.connection is None:
            return
        if self._route.current not in (None, self.connection):  # The pool left it behind while looking for a leader.
            self.resubscribe()
            return
        # Resend even if a request is pending, since it or its reply may have been lost. The read timeout keeps running.
        pending_ns, self._requested_ns = self._requested_ns, None
        self._send_subscribe()
        if pending_ns is not None:
            self._requested_ns = pending_ns

    def _start_deadline(self) -> None:
        if self._silent_since_ns is None:
            self._silent_since_ns = self._io.now_ns()
            if (timeout_s := self._subscriber.timeout_s) is not None:
                self._deadline_timer = self._io.call_later(timeout_s, self._on_deadline, timeout_s)

    def _on_deadline(self, timeout_s: float) -> None:
        self._deadline_timer = None
        self.fail("timeout", self.describe_timeout(timeout_s))

    def _cancel_deadline(self) -> None:
        self._silent_since_ns = None
        timer, self._deadline_timer = self._deadline_timer, None
        if timer is not None:
            timer.cancel()

    def _cancel_probe(self) -> None:
        timer, self._probe_timer = self._probe_timer, None
        if timer is not None:
            timer.cancel()


class RangeWatch(Subscription):
    """A watch of a key range. Create one with `Pool.watch`.

    `on_events` receives the new cursor and the events. If the watch is closed by then, nothing more will come, and the
    subscriber must open another one from that cursor.
    """

    def __init__(
        self, route: Route, io: PoolIO, request: Watch, subscriber: Subscriber, on_close: Callable[[int], object]
    ) -> None:
        super().__init__(route, io, Subscribe("", 0, request.id), subscriber, on_close)
        self._request = request
        self._cursor = request.cursor

    def _make_request(self) -> Watch:
        assert self.connection is not None
        request = self._request
        kind = type(request) if self.connection.keeps_watches_open else Watch
        return kind(request.id, request.key, request.range_end, self._cursor)

    def _deliver(self, changes: Changes, was_requested: bool) -> None:
        if changes.reason:
            self.fail(changes.reason, changes.text)
            return
        if changes.start is not None and self.connection is not None:
            self.connection.keeps_watches_open = True
        events = changes.events
        # A reply without a start comes from a node that has yet to be upgraded. It is safe only before the first event:
        # if it was delayed while another node served the watch, it would repeat that node's events.
        if changes.start == self._cursor or (changes.start is None and not self._has_delivered):
            self._has_delivered |= bool(events)
            self._cursor = max(self._cursor, changes.cursor)
            if changes.is_last or (events and changes.start is None):
                self.close()
        elif changes.start is not None and changes.cursor <= self._cursor and not changes.is_last:
            return  # This reply is a duplicate.
        else:  # A reply was lost, or this one overlaps an earlier one. Its events could leave a gap or repeat others.
            events = ()
            self.close()
        self._run_callback(self._subscriber.on_events, self._cursor, events)

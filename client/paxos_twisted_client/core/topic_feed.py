"""The sharing of a few subscriptions among any number of consumers of one topic.

A consumer asks for events only when it has handled the previous ones, and holds nothing in between. A slow or abandoned
consumer therefore delays nobody, because the events that it has yet to read stay in the cluster.

Consumers that ask for the same position form a group. A *read* is a subscription that ends with its first reply, which
serves every group whose position it contains. A read that reaches the end of the topic stays open as the *tail*, and
covers all groups at or after its position.

    call ──> group ──> read ──> events
               │         │ at the end
               └─────> tail ──> events

The tail *lingers* while its consumers handle their events, and remembers one frame of the latest ones. Otherwise, each
event would cost an unsubscription and a subscription. It ends if nobody returns in time, or before that frame is full.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from paxos_twisted.common.limits import EVENTS_PER_FRAME_MAX
from paxos_twisted_client.core.call import BaseCall
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.interfaces import Timer
from paxos_twisted_client.core.subscription import Subscription, make_subscription_error
from paxos_twisted_client.core.subscription_pools import SubscriptionPools

READS_MAX: Final = 8
"""Maximum number of concurrent reads of one topic. Further groups wait for their turn."""

LINGER_NS: Final = 250_000_000
"""Maximum time for which a tail stays open without a call. A slower consumer hardly notices a new subscription."""

DEADLINE_RESOLUTION_NS: Final = 50_000_000
"""Minimum time between two checks of the deadlines, each of which visits every call."""


class EventsCall(BaseCall):
    """A call that fetches events of a topic. Its result is (first position, events).

    A call that `waits` ends with the events at `start`. If the topic begins after `start`, it ends at once with that
    position and no events. Any other call returns what the topic has now, and its `start` may count from the end.
    """

    on_cancel: Callable[[EventsCall], object] | None = None
    horizon: int | None = None
    """The `Events.horizon` that came with the result."""

    def __init__(self, topic: str, start: int, incarnation: str = "", *, waits: bool = True) -> None:
        self.topic = topic
        self.start = start
        self.incarnation = incarnation
        """The cluster incarnation that `start` and the result refer to."""
        self.waits = waits


class _Demand(NamedTuple):
    """What a call asks for. See `EventsCall`."""

    start: int
    waits: bool


@dataclass(eq=False, slots=True)
class _Group:
    """The calls that get the same result."""

    demand: _Demand
    calls: dict[EventsCall, None] = field(default_factory=dict)


class TopicFeed:
    """The pending calls for one topic in one incarnation. It closes when it has neither a call nor a tail.

    Finishing a call can run its consumer, which may add or cancel calls at once. Each method therefore completes its
    changes before it finishes any.

    Args:
        topic: The topic's name.
        incarnation: The cluster incarnation that the positions refer to, or "" if it is not known yet.
        pools: The carrier of the subscriptions.
        on_closed: Called when the feed closes. No call may be added after that.
    """

    def __init__(self, topic: str, incarnation: str, pools: SubscriptionPools, on_closed: Callable[[], object]) -> None:
        self._topic = topic
        self._incarnation = incarnation
        self._pools = pools
        self._on_closed = on_closed
        self._calls: dict[EventsCall, _Group] = {}
        self._groups: dict[_Demand, _Group] = {}  # The groups that a call can join, oldest first.
        self._reads: dict[Subscription, _Group] = {}
        self._tail: Subscription | None = None
        self._recent: deque[Any] = deque(maxlen=EVENTS_PER_FRAME_MAX)  # The events just before the tail's position.
        self._claimed_position = 0  # The tail's position when it last served a call.
        self._linger_until_ns = 0
        self._deadline_timer: Timer | None = None
        self._deadline_ns = 0

    def add(self, call: EventsCall) -> None:
        """Start a call."""
        tail = self._tail
        if tail is not None and call.waits and 0 < (count := tail.position - call.start) <= len(self._recent):
            self._extend_linger(tail)
            _complete(call, tail, (call.start, list(self._recent)[-count:]))
            return
        demand = _Demand(call.start, call.waits)
        group = self._groups.setdefault(demand, _Group(demand))
        group.calls[call] = None
        self._calls[call] = group
        call.on_cancel = self._cancel
        self._check_deadlines_at(call.started_ns + round(self._get_timeout_s(call) * NS_PER_S))
        self._read(group)

    def stop_lingering(self) -> None:
        """Close the tail now, unless a call needs it."""
        self._linger_until_ns = 0
        self._serve_next_groups()

    def _cancel(self, call: EventsCall) -> None:
        if call in self._calls:
            self._remove([call])
            if not self._calls:
                self._close()

    # Subscriptions

    def _read(self, group: _Group) -> None:
        """Open a read for a group, unless a subscription covers it or it must wait for its turn."""
        if not self._can_read() or self._is_covered_by_tail(group) or group in self._reads.values():
            return
        if not group.demand.waits:
            # The reply describes the topic as it is now. For a later call, "the last event" may be another one.
            del self._groups[group.demand]
        subscription: Subscription = self._pools.choose().subscribe(
            self._topic,
            group.demand.start,
            lambda first, events: self._on_events(subscription, first, events),
            lambda _, oldest: self._on_gap(subscription, oldest),
            on_error=lambda reason, text: self._on_error(subscription, reason, text),
            incarnation=self._incarnation,
        )
        self._reads[subscription] = group

    def _can_read(self) -> bool:
        # Concurrent reads only hide latency, which is not worth further connections.
        return len(self._reads) < (READS_MAX if self._pools.has_spare_room else 1)

    def _is_covered_by_tail(self, group: _Group) -> bool:
        return self._tail is not None and group.demand.waits and group.demand.start >= self._tail.position

    def _on_events(self, subscription: Subscription, first: int, events: Sequence[Any]) -> None:
        if subscription.is_closed:  # The gap before these events has ended the last call.
            return
        results: dict[_Group, tuple[int, Sequence[Any]]] = {}
        for offset in range(len(events)):
            if group := self._groups.get(_Demand(first + offset, waits=True)):
                results[group] = first + offset, events[offset:]
        if group := self._reads.pop(subscription, None):
            if not group.demand.waits:
                results[group] = first, events
            # After a full frame, the node would send the whole rest of the topic, however slow the consumer is.
            is_at_end = not events or (group.demand.waits and len(events) < EVENTS_PER_FRAME_MAX)
            if is_at_end and (self._tail is None or subscription.position < self._tail.position):
                self._replace_tail(subscription)
            else:
                subscription.close()
        if subscription is self._tail:
            self._recent += events
            if results and events:
                self._extend_linger(subscription)
        self._finish(subscription, results)

    def _on_gap(self, subscription: Subscription, oldest: int) -> None:
        """Report a gap at once, because no event may ever follow it, as in a deleted topic."""
        if subscription is self._tail:
            self._recent.clear()
        behind = [group for (start, waits), group in self._groups.items() if waits and start < oldest]
        self._finish(subscription, dict.fromkeys(behind, (oldest, ())))

    def _on_error(self, subscription: Subscription, reason: str, text: str) -> None:
        if reason != "unsupported":
            self._replace_tail(None)
            self._fail(self._calls, reason, text)
            return
        # The client may be unable to decode one event, which must not end the consumers at other positions.
        group = self._reads.pop(subscription, None)
        if subscription is self._tail:
            self._replace_tail(None)
            group = self._groups.get(_Demand(subscription.position, waits=True))
        self._fail(group.calls if group else (), reason, text)

    def _replace_tail(self, subscription: Subscription | None) -> None:
        if self._tail is not None:
            self._tail.close()
        self._tail = subscription
        self._recent.clear()
        self._linger_until_ns = 0

    def _extend_linger(self, tail: Subscription) -> None:
        """Keep the tail for the consumer that is about to get its latest events."""
        self._claimed_position = tail.position
        self._linger_until_ns = self._pools.main.now_ns() + LINGER_NS

    @property
    def _is_tail_lingering(self) -> bool:
        """Whether the last consumer may still return, and would find all the events that it has missed."""
        return (
            self._tail is not None
            and self._tail.position - self._claimed_position <= len(self._recent)
            and self._pools.main.now_ns() < self._linger_until_ns
        )

    # Ending calls

    def _finish(self, subscription: Subscription, results: dict[_Group, tuple[int, Sequence[Any]]]) -> None:
        calls = {call: result for group, result in results.items() for call in group.calls}
        self._remove(calls)
        self._serve_next_groups()
        for call, result in calls.items():
            _complete(call, subscription, result)

    def _fail(self, calls: Iterable[EventsCall], reason: str, text: str) -> None:
        calls = list(calls)
        self._remove(calls)
        self._serve_next_groups()
        for call in calls:
            call.finish(error=make_subscription_error(reason, text))

    def _remove(self, calls: Iterable[EventsCall]) -> None:
        for call in calls:
            group = self._calls.pop(call)
            del group.calls[call]
            if not group.calls and self._groups.get(group.demand) is group:
                del self._groups[group.demand]

    def _serve_next_groups(self) -> None:
        """Close what no call needs any more, and open the reads that have been waiting for their turn."""
        if not any(map(self._is_covered_by_tail, self._groups.values())):
            if self._is_tail_lingering:
                self._check_deadlines_at(self._linger_until_ns)
            else:
                self._replace_tail(None)
        if not self._calls and self._tail is None:
            self._close()
        for group in list(self._groups.values()):
            if not self._can_read():
                break
            self._read(group)

    def _close(self) -> None:
        self._replace_tail(None)
        while self._reads:
            self._reads.popitem()[0].close()
        self._cancel_deadline_timer()
        self._on_closed()

    # Deadlines. A call waits for events indefinitely, but only for its own timeout while no node answers.

    def _get_timeout_s(self, call: EventsCall) -> float:
        return call.timeout_s or self._pools.main.timeouts.request_s

    def _check_deadlines_at(self, time_ns: int) -> None:
        if self._deadline_timer is None or time_ns < self._deadline_ns:
            self._cancel_deadline_timer()
            self._deadline_ns = time_ns
            pool = self._pools.main
            self._deadline_timer = pool.call_later(max(time_ns - pool.now_ns(), 0) / NS_PER_S, self._check_deadlines)

    def _check_deadlines(self) -> None:
        self._deadline_timer = None
        now_ns = self._pools.main.now_ns()
        subscriptions = [*self._reads, self._tail] if self._tail else list(self._reads)
        slowest = max(subscriptions, key=lambda subscription: subscription.measure_silence_ns(now_ns))
        silent_since_ns = now_ns - slowest.measure_silence_ns(now_ns)
        deadlines = {
            call: max(call.started_ns, silent_since_ns) + round(self._get_timeout_s(call) * NS_PER_S)
            for call in self._calls
        }
        errors = {
            call: make_subscription_error("timeout", slowest.describe_timeout(self._get_timeout_s(call)))
            for call, deadline_ns in deadlines.items()
            if deadline_ns <= now_ns
        }
        self._remove(errors)
        self._serve_next_groups()
        if self._calls:
            self._check_deadlines_at(max(min(map(deadlines.__getitem__, self._calls)), now_ns + DEADLINE_RESOLUTION_NS))
        for call, error in errors.items():
            call.finish(error=error)

    def _cancel_deadline_timer(self) -> None:
        timer = self._deadline_timer
        self._deadline_timer = None
        if timer is not None:
            timer.cancel()


def _complete(call: EventsCall, subscription: Subscription, result: tuple[int, Sequence[Any]]) -> None:
    call.incarnation = subscription.incarnation
    call.horizon = subscription.horizon
    call.finish(result)

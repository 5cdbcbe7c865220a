"""The rule that keeps the search for a leader from multiplying a client's subscribe requests.

During an outage, the pool changes nodes several times per second. If all subscriptions followed it, each change would
cost one request per subscription. After the first few changes, only the oldest subscription therefore follows, as a
pilot like that of `RetryGate`. The others stay on their connections, where they also receive events once that node has
a leader again. They rejoin the pool when a node serves it.
"""

from collections.abc import Callable, Mapping
from typing import Final

from paxos_twisted_client.core.interfaces import PoolIO, Timer
from paxos_twisted_client.core.subscription import Subscription

FREE_DEPARTURES: Final = 2
"""The number of times in a row that all subscriptions follow the pool away from a node that is not the leader."""


class SubscriptionMover:
    """Moves the subscriptions of one pool to its current connection.

    Args:
        subscriptions: The pool's active subscriptions, oldest first.
        io: The source of timers.
        is_connected_and_idle: Returns whether the pool has a current connection with no request in flight.
    """

    def __init__(
        self, subscriptions: Mapping[int, Subscription], io: PoolIO, is_connected_and_idle: Callable[[], bool]
    ) -> None:
        self._subscriptions = subscriptions
        self._io = io
        self._is_connected_and_idle = is_connected_and_idle
        self._departures = 0  # Since a node last served the pool.
        self._timer: Timer | None = None

    def record_departure(self) -> None:
        """Record that the pool has left a node that is not the leader."""
        self._departures += 1

    def follow_pool(self) -> None:
        """Move the pilot and any subscription without a connection, or all of them if the search has just begun."""
        for index, subscription in enumerate(list(self._subscriptions.values())):
            is_pilot = index == 0
            if is_pilot or subscription.connection is None or self._departures <= FREE_DEPARTURES:
                subscription.resubscribe()

    def on_acknowledged(self) -> None:
        """Handle the current node's reply to a subscription, which ends the search unless the pool leaves at once.

        A node without a leader also acknowledges a watch, but sends a notice right after that.
        """
        if self._departures > FREE_DEPARTURES and self._timer is None:
            self._timer = self._io.call_later(0, self._move_all_if_settled, self._departures)

    def move_all(self) -> None:
        """Move all subscriptions, because the current node serves the pool."""
        self._departures = 0
        self.follow_pool()

    def close(self) -> None:
        """Cancel the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _move_all_if_settled(self, departures: int) -> None:
        self._timer = None
        # A request in flight is about to show whether the node serves the pool.
        if departures == self._departures and self._is_connected_and_idle():
            self.move_all()

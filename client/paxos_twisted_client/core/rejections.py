"""The decision to leave a node that keeps rejecting requests.

A transient rejection, such as "disk-full" or "overloaded", does not show whether another node would do better. A node
that is cut off from the others may reject requests forever while they serve. But a healthy leader also rejects requests
when it is overloaded or every disk is full, and a client that moved after each rejection would only add to its load.

The client therefore judges a node by its progress, whatever the reason for the rejections. If the node has rejected
requests and made no progress for one to two read timeouts, the pool runs one round of leader discovery without it. If
no other node accepts the requests, the pool returns. The wait doubles each time, up to eight read timeouts, so a
problem of the whole cluster costs few extra requests. It is jittered, so that a node's clients do not all move at once.
"""

from random import Random
from typing import Final

from paxos_twisted.common.address import Address
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_client.limits import REJECTION_WAIT_FACTOR_RANGE

QUIET_PERIOD_S: Final = 30.0
"""Time without a rejection after which the wait returns to its minimum."""


class RejectionTimer:
    """Timer of how long a node has rejected a pool's requests without serving any.

    It spans requests and sessions, because each request may time out before the wait is over.

    Args:
        timeouts: Provides the read timeout.
        rng: The source of jitter.
    """

    def __init__(self, timeouts: Timeouts, rng: Random) -> None:
        self.address: Address | None = None
        """The node that is being timed, or None if the timer is stopped."""
        self._rng = rng
        self._wait_min_s, self._wait_max_s = (factor * timeouts.read_s for factor in REJECTION_WAIT_FACTOR_RANGE)
        self._wait_s = self._wait_min_s
        self._deadline_ns = 0
        self._last_rejection_ns = 0

    def record_rejection(self, address: Address, now_ns: int) -> bool:
        """Record a transient rejection by the current node, and return whether the pool should leave that node."""
        # A result does not reset the wait. An overloaded leader serves each client now and then, and its clients would
        # keep searching at the highest rate.
        if now_ns - self._last_rejection_ns >= QUIET_PERIOD_S * NS_PER_S:
            self._wait_s = self._wait_min_s
        self._last_rejection_ns = now_ns
        if address != self.address:
            self.address = address
            self._deadline_ns = now_ns + int(self._wait_s * self._rng.uniform(0.5, 1) * NS_PER_S)
        if now_ns < self._deadline_ns:
            return False
        self.address = None
        self._wait_s = min(2 * self._wait_s, self._wait_max_s)
        return True

    def record_result(self, *, is_read: bool, was_rejected: bool) -> None:
        """Stop the timer if a result shows that the node is making progress.

        A node can serve reads although it has no room for writes, and stale reads even if it is isolated. If they
        counted, a client that also reads would never take its writes elsewhere.

        Args:
            is_read: Whether the request was a read.
            was_rejected: Whether an earlier attempt of the same request was rejected.
        """
        if was_rejected or not is_read:
            self.address = None

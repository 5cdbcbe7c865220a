"""Per-address rate limit for the TLS handshakes of users, each of which costs as much CPU as a hundred commands.

Each address has a leaky bucket that fills when one of its connections closes early. Charging on close lets any number
of long-lived clients connect at once, and lets the node exempt peers and the operator once they have authenticated.
Connections that never authenticate are limited by `paxos_twisted.transport.cpu_budget` instead.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from paxos_twisted.common.principal import Principal

_log = Logger()

LONG_LIVED_S: Final = 60.0
"""Connections that last this long are not charged."""

HANDSHAKE_COST_S: Final = 0.05
"""Drain time that a short-lived connection adds to its bucket, which allows 20 per second."""

THRESHOLD_S: Final = 10.0
"""Bucket level above which an address is throttled: a burst of 200 handshakes."""

CAPACITY_S: Final = 15.0
"""Maximum bucket level, so throttling ends at most five seconds after a flood."""

ACCEPT_INTERVAL_S: Final = 0.025
"""Minimum time between accepted connections from a throttled address."""

ADDRESSES_MAX: Final = 4096
"""Maximum number of buckets. The least recently charged bucket is evicted."""


@dataclass(slots=True)
class _Bucket:
    empty_at: float = 0.0
    next_accept_at: float = 0.0


class HandshakeRateLimiter:
    """Rate limiter shared by all TLS ports of a node.

    Args:
        clock: The reactor's clock.
        is_exempt: Predicate for principals that are not charged.
    """

    def __init__(self, clock: IReactorTime, is_exempt: Callable[[Principal | None], bool]) -> None:
        self.is_exempt = is_exempt
        self.clock = clock
        self._buckets: dict[str, _Bucket] = {}

    def try_accept(self, host: str) -> bool:
        """Return whether to accept a new connection from `host`.

        A throttled host is allowed one connection per `ACCEPT_INTERVAL_S`, and a True result consumes that allowance.
        """
        bucket, now = self._buckets.get(host), self.clock.seconds()
        if bucket is None or bucket.empty_at - now <= THRESHOLD_S:
            return True
        if now < bucket.next_accept_at:
            return False
        if now - bucket.next_accept_at > CAPACITY_S:  # Log once per flood.
            _log.warn("throttling {host}: too many short-lived connections; clients should reuse them", host=host)
        bucket.next_accept_at = now + ACCEPT_INTERVAL_S
        return True

    def record_close(self, host: str, opened_at: float, principal: Principal | None) -> None:
        """Charge `host` for a closed connection, unless it was long-lived or its principal is exempt."""
        now = self.clock.seconds()
        if now - opened_at >= LONG_LIVED_S or self.is_exempt(principal):
            return
        bucket = self._buckets[host] = self._buckets.pop(host, _Bucket())
        bucket.empty_at = min(max(bucket.empty_at, now) + HANDSHAKE_COST_S, now + CAPACITY_S)
        if len(self._buckets) > ADDRESSES_MAX:
            del self._buckets[next(iter(self._buckets))]

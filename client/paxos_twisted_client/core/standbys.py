"""Standby connections, which a pool opens to other nodes ahead of a failover.

Each TLS handshake costs a busy node milliseconds, so clients that all dialed after a failover would prolong it. A
standby connection also brings the announcement of a new leader, which a hung leader cannot send.
"""

from collections.abc import Callable, Collection, Sequence

from paxos_twisted.common.address import Address
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.dial_backoff import DialBackoff
from paxos_twisted_client.core.interfaces import PoolIO, Timer
from paxos_twisted_client.limits import (
    STANDBY_BACKOFF_RANGE_S,
    STANDBY_CONNECTIONS_MAX,
    STANDBY_DELAY_FACTOR,
    STANDBY_DIAL_DELAY_S,
)


class StandbyDialer:
    """Decides when to dial standby connections. The pool owns them once they are dialed.

    Args:
        io: The sources of time and randomness.
        connected: The addresses to which the pool has a connection, dialing or open.
        dial_backoff: The times at which overloaded nodes may be dialed again.
        list_wanted: Returns the addresses that are worth a standby connection at present.
        dial: Opens a connection in the background.
    """

    def __init__(
        self,
        io: PoolIO,
        connected: Collection[Address],
        dial_backoff: DialBackoff,
        list_wanted: Callable[[], Sequence[Address]],
        dial: Callable[[Address], object],
    ) -> None:
        self.limit = 0
        """The number of standby connections to keep."""
        self._io = io
        self._connected = connected
        self._dial_backoff = dial_backoff
        self._list_wanted = list_wanted
        self._dial = dial
        self._timer: Timer | None = None
        self._delay_s = STANDBY_DIAL_DELAY_S  # Counts from the next node's first result.
        self._outage_ns = (0, 0)  # Times of the first and latest consecutive failures.

    def enable(self) -> None:
        """Keep standby connections from the next result on."""
        self.limit = STANDBY_CONNECTIONS_MAX

    def enable_now(self) -> None:
        """Start to keep standby connections at once, unless that is already the case."""
        if not self.limit:
            self.enable()
            self._schedule(0)

    def on_served(self) -> None:
        """Schedule the dials, now that a node has returned its first result."""
        self._outage_ns = (self._io.now_ns(),) * 2
        self._schedule(self._delay_s)
        self._delay_s = STANDBY_DIAL_DELAY_S

    def on_slow_handshake(self, dial_started_ns: int) -> None:
        """Delay the next dials, because a slow node is probably working through a storm of clients."""
        duration_s = (self._io.now_ns() - dial_started_ns) / NS_PER_S
        delay_max_s = min(STANDBY_DELAY_FACTOR * duration_s, STANDBY_BACKOFF_RANGE_S[1])
        self._delay_s = delay_max_s * self._io.rng.uniform(0.5, 1)

    def on_lost(self) -> None:
        """Schedule another dial, after a tenth of the time for which standby connections have been failing."""
        min_s, max_s = STANDBY_BACKOFF_RANGE_S
        first_ns, last_ns = self._outage_ns
        now_ns = self._io.now_ns()
        if now_ns - last_ns > 2 * max_s * NS_PER_S:
            first_ns = now_ns
        self._outage_ns = first_ns, now_ns
        self._schedule(min(max((now_ns - first_ns) / NS_PER_S / 10, min_s), max_s))

    def on_leader_stalled(self, addresses: Sequence[Address]) -> None:
        """Dial other nodes at once, whatever the limit, so that they can announce the leader's successor."""
        self._dial_missing(addresses, STANDBY_CONNECTIONS_MAX)

    def close(self) -> None:
        """Dial no more."""
        self.limit = 0
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self, delay_s: float) -> None:
        if self.limit and self._timer is None:
            self._timer = self._io.call_later(delay_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._dial_missing(self._list_wanted(), self.limit)

    def _dial_missing(self, addresses: Sequence[Address], limit: int) -> None:
        missing = [address for address in addresses if address not in self._connected]
        missing.sort(key=self._dial_backoff.get_end_ns)
        for address in missing[: max(limit + 1 - len(self._connected), 0)]:
            remaining_ns = self._dial_backoff.get_end_ns(address) - self._io.now_ns()
            if remaining_ns > 0:
                self._schedule(max(remaining_ns / NS_PER_S, STANDBY_DIAL_DELAY_S))
            else:
                self._dial(address)

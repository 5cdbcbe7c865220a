"""Backoff from nodes that close connections before the end of the handshake.

An overloaded node sheds new connections in this way. If thousands of clients redialed it in every round of leader
discovery, which is at least five times per second, they would sustain the overload. The delay before the next dial of
such a node therefore doubles up to several seconds, with jitter. It starts as low as the delay between rounds,
because a crashing node or a load balancer with a dead backend also closes a handshake, and that failover must not be
slower.

Other nodes are not affected. Neither is a node that refuses connections: a refusal costs it nothing, and clients should
find it quickly when it restarts.
"""

from random import Random
from typing import NamedTuple

from paxos_twisted.common.address import Address
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_client.limits import ADDRESSES_MAX, SHED_BACKOFF_MAX_S


class _Backoff(NamedTuple):
    delay_s: float
    """The latest delay, before jitter."""
    ends_ns: int
    error: str


class DialBackoff:
    """The times before which a pool does not dial each node. Times are monotonic nanoseconds."""

    def __init__(self, timeouts: Timeouts, rng: Random) -> None:
        self._rng = rng
        self._delay_min_s = timeouts.backoff_min_s
        # Even at the longest delay, a request sees several dials.
        self._delay_max_s = max(timeouts.backoff_max_s, min(SHED_BACKOFF_MAX_S, timeouts.request_s / 4))
        self._backoffs: dict[Address, _Backoff] = {}

    def record_closed_handshake(self, address: Address, error: str, now_ns: int) -> None:
        """Delay the next dial of `address`, by about twice as much as the last time."""
        previous = self._backoffs.pop(address, None)
        delay_s = self._delay_min_s if previous is None else min(2 * previous.delay_s, self._delay_max_s)
        ends_ns = now_ns + int(delay_s * self._rng.uniform(0.5, 1) * NS_PER_S)
        self._backoffs[address] = _Backoff(delay_s, ends_ns, error)
        if len(self._backoffs) > ADDRESSES_MAX:  # Redirects can name any number of addresses.
            del self._backoffs[next(iter(self._backoffs))]

    def reset(self, address: Address) -> None:
        """Forget the closed handshakes of `address`."""
        self._backoffs.pop(address, None)

    def get_end_ns(self, address: Address) -> int:
        """Return the time from which `address` may be dialed, which is 0 if it has not closed a handshake."""
        backoff = self._backoffs.get(address)
        return 0 if backoff is None else backoff.ends_ns

    def list_errors(self, since_ns: int) -> dict[Address, str]:
        """Return the latest error of each node whose backoff lasted beyond `since_ns`."""
        return {address: backoff.error for address, backoff in self._backoffs.items() if backoff.ends_ns > since_ns}

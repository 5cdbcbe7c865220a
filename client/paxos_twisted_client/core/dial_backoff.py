"""Backoff from nodes that close connections before the end of the handshake.

An overloaded node sheds new connections in this way. If thousands of clients redialed it in every round of leader
discovery, which is at least five times per second, they would sustain the overload. The delay before the next dial of
such a node therefore grows to several seconds, with jitter.

A proxy whose backend is restarting closes handshakes in the same way, and a client that returns late may lose its
leases. The delay is therefore only a small fraction of the time for which the address has been closing handshakes, and
prolongs an outage by at most that fraction. For the first seconds, it is shorter than the delay between rounds.

Other nodes are not affected. Neither is a node that refuses connections: a refusal costs it nothing, and clients should
find it quickly when it restarts.
"""

from random import Random
from typing import Final, NamedTuple

from paxos_twisted.common.address import Address
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_client.limits import ADDRESSES_MAX, SHED_BACKOFF_MAX_S

OUTAGE_FRACTION: Final = 0.1
"""The longest delay, as a fraction of the time for which an address has been closing handshakes."""

FORGET_AFTER_NS: Final = 10 * NS_PER_S
"""The time from the end of a delay after which another closed handshake counts as a new outage."""


class _Backoff(NamedTuple):
    outage_started_ns: int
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
        """Delay the next dial of `address`."""
        previous = self._backoffs.pop(address, None)
        started_ns = now_ns
        if previous is not None and now_ns - previous.ends_ns <= FORGET_AFTER_NS:
            started_ns = previous.outage_started_ns
        outage_s = (now_ns - started_ns) / NS_PER_S
        delay_s = min(max(OUTAGE_FRACTION * outage_s, self._delay_min_s), self._delay_max_s)
        ends_ns = now_ns + int(delay_s * self._rng.uniform(0.5, 1) * NS_PER_S)
        self._backoffs[address] = _Backoff(started_ns, ends_ns, error)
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

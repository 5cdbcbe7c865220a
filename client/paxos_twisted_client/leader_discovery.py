"""Node selection and backoff during leader discovery.

Discovery proceeds in rounds. Each node is tried at most once per round, which breaks redirect loops. Unsuccessful
rounds are separated by exponential backoff.
"""

from collections.abc import Sequence
from random import Random

from paxos_twisted.common.address import Address
from paxos_twisted_client.connection import NS
from paxos_twisted_client.limits import HOPS_MAX
from paxos_twisted_client.timeouts import Patience


class Route:
    """The known addresses of a cluster and the order in which to try them. Times are monotonic nanoseconds."""

    def __init__(self, addresses: Sequence[Address], patience: Patience, rng: Random) -> None:
        self.addresses = tuple(dict.fromkeys(addresses))
        """The discovered addresses, followed by the configured ones."""
        self.hint: Address | None = None
        """The last reported address of the leader."""
        self.asked: set[Address] = set()
        """The addresses tried in the current round."""
        self._given = self.addresses
        self._patience = patience
        self._rng = rng
        self._pause_s = patience.pause_min_s
        self._last = -1  # Index into `addresses` of the most recent attempt.
        self._not_before_ns: dict[Address, int] = {}
        self._distrust_until_ns: dict[Address, int] = {}

    def learn(self, addresses: Sequence[Address]) -> None:
        """Put `addresses` first. Earlier ones are retained up to a limit, because the reporting node may be stale."""
        learned = tuple(dict.fromkeys((*addresses, *self.addresses)))[:HOPS_MAX]
        self.addresses, self._last = tuple(dict.fromkeys((*learned, *self._given))), -1

    def settle(self, leader: Address) -> None:
        """Record that `leader` is serving requests, and reset the round and the backoff."""
        self.hint = leader
        if leader not in self.addresses:  # Membership changes may replace all configured addresses.
            self.learn([leader])
            self._last = 0
        self._pause_s = self._patience.pause_min_s
        self.asked.clear()
        self._not_before_ns.clear()

    def postpone(self, address: Address, wait_ms: int, now_ns: int) -> None:
        """Honor a node's retry-after delay, capped at the request timeout."""
        self._not_before_ns[address] = now_ns + min(max(wait_ms, 0), int(self._patience.request_s * 1000)) * 1_000_000

    def distrust(self, address: Address, now_ns: int) -> None:
        """Ignore redirects to an unresponsive node for one read timeout, since its peers may not have noticed yet."""
        self._distrust_until_ns = {one: end_ns for one, end_ns in self._distrust_until_ns.items() if end_ns > now_ns}
        self._distrust_until_ns[address] = now_ns + int(self._patience.read_s * NS)

    def choose(self, now_ns: int) -> Address | None:
        """Return the next address to try, or None if the round is over."""
        if len(self.asked) >= HOPS_MAX:
            return None
        hint = self.hint
        if hint is not None and hint not in self.asked and self._distrust_until_ns.get(hint, 0) <= now_ns:
            if hint in self.addresses:
                self._last = self.addresses.index(hint)
            return hint
        count = len(self.addresses)
        for step in range(1, count + 1):
            index = (self._last + step) % count
            address = self.addresses[index]
            if address not in self.asked and self._not_before_ns.get(address, 0) <= now_ns:
                self._last = index
                return address
        return None

    def next_pause_s(self, now_ns: int) -> float:
        """Return the jittered delay before the next round, extended until at least one node may be retried."""
        wait_s = self._pause_s * self._rng.uniform(0.5, 1)
        self._pause_s = min(self._pause_s * self._patience.pause_growth, self._patience.pause_max_s)
        earliest_ns = min(self._not_before_ns.get(address, 0) for address in self.addresses)
        return max(wait_s, (earliest_ns - now_ns) / NS)

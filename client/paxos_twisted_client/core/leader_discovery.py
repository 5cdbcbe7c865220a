"""Node selection and backoff during leader discovery.

Discovery proceeds in rounds. Each node is tried at most once per round, which breaks redirect loops. Unsuccessful
rounds are separated by exponential backoff.
"""

from collections.abc import Callable, Sequence
from random import Random

from paxos_twisted.common.address import Address
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.dial_backoff import DialBackoff
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_client.limits import HOPS_MAX


class LeaderFinder:
    """The known addresses of a cluster and the order in which to try them. Times are monotonic nanoseconds."""

    def __init__(
        self,
        addresses: Sequence[Address],
        timeouts: Timeouts,
        rng: Random,
        is_usable: Callable[[Address], bool],
        dial_backoff: DialBackoff,
    ) -> None:
        self.addresses = tuple(dict.fromkeys(addresses))
        """The discovered addresses, followed by the configured ones."""
        self.leader_hint: Address | None = None
        """The last reported address of the leader."""
        self.tried: set[Address] = set()
        """The addresses tried in the current round."""
        self._seed_addresses = self.addresses
        self._timeouts = timeouts
        self._rng = rng
        self._is_usable = is_usable
        self._dial_backoff = dial_backoff
        self._backoff_s = timeouts.backoff_min_s
        self._last_index = -1  # Index into `addresses` of the most recent attempt.
        self._not_before_ns: dict[Address, int] = {}
        self._suspected_until_ns: dict[Address, int] = {}

    @property
    def usable_addresses(self) -> list[Address]:
        """The addresses that a round includes at present."""
        return list(filter(self._is_usable, self.addresses))

    def add_addresses(self, addresses: Sequence[Address]) -> None:
        """Put `addresses` first. Earlier ones are retained up to a limit, because the reporting node may be stale."""
        known_addresses = tuple(dict.fromkeys((*addresses, *self.addresses)))[:HOPS_MAX]
        self.addresses = tuple(dict.fromkeys((*known_addresses, *self._seed_addresses)))
        self._last_index = -1

    def confirm_leader(self, leader: Address) -> None:
        """Record that `leader` is serving requests, and reset the round and the backoff."""
        self.leader_hint = leader
        if leader not in self.addresses:  # Membership changes may replace all configured addresses.
            self.add_addresses([leader])
            self._last_index = 0
        self._backoff_s = self._timeouts.backoff_min_s
        self.tried.clear()
        self._not_before_ns.clear()

    def prefer(self, leader: Address) -> None:
        """Try `leader` next, regardless of its earlier failures, because it has just been elected."""
        self.leader_hint = leader
        self.tried.discard(leader)
        self._not_before_ns.pop(leader, None)
        self._suspected_until_ns.pop(leader, None)
        self._dial_backoff.reset(leader)

    def start_round_without(self, address: Address) -> None:
        """Start a round that tries the nodes after `address` in turn, and ignores redirects back to it.

        Starting at the top of the list instead would let two nodes that reject requests keep a client between them.
        """
        self.leader_hint = None
        self.tried = {address}
        if address in self.addresses:
            self._last_index = self.addresses.index(address)

    def postpone(self, address: Address, wait_ms: int, now_ns: int) -> None:
        """Honor a node's retry-after delay, capped at the request timeout."""
        self._not_before_ns[address] = now_ns + min(max(wait_ms, 0), int(self._timeouts.request_s * 1000)) * 1_000_000

    def suspect(self, address: Address, now_ns: int) -> None:
        """Ignore redirects to an unresponsive node for one read timeout, since its peers may not have noticed yet."""
        self._suspected_until_ns = {
            node: expiry_ns for node, expiry_ns in self._suspected_until_ns.items() if expiry_ns > now_ns
        }
        self._suspected_until_ns[address] = now_ns + int(self._timeouts.read_s * NS_PER_S)

    def choose_next(self, now_ns: int) -> Address | None:
        """Return the next address to try, or None if the round is over."""
        if len(self.tried) >= HOPS_MAX:
            return None
        leader_hint = self.leader_hint
        if (
            leader_hint is not None
            and leader_hint not in self.tried
            and self._is_usable(leader_hint)
            and self._suspected_until_ns.get(leader_hint, 0) <= now_ns
            and self._dial_backoff.get_end_ns(leader_hint) <= now_ns
        ):
            if leader_hint in self.addresses:
                self._last_index = self.addresses.index(leader_hint)
            return leader_hint
        count = len(self.addresses)
        for offset in range(1, count + 1):
            index = (self._last_index + offset) % count
            address = self.addresses[index]
            if address not in self.tried and self._is_usable(address) and self._get_not_before_ns(address) <= now_ns:
                self._last_index = index
                return address
        return None

    def next_backoff_s(self, now_ns: int) -> float:
        """Return the jittered delay before the next round, extended until at least one node may be retried."""
        wait_s = self._backoff_s * self._rng.uniform(0.5, 1)
        self._backoff_s = min(self._backoff_s * self._timeouts.backoff_factor, self._timeouts.backoff_max_s)
        earliest_ns = min(map(self._get_not_before_ns, self.usable_addresses))
        return max(wait_s, (earliest_ns - now_ns) / NS_PER_S)

    def _get_not_before_ns(self, address: Address) -> int:
        return max(self._not_before_ns.get(address, 0), self._dial_backoff.get_end_ns(address))

"""Which node a client asks next, and how long it pauses when none has helped.

Looking for the leader goes in rounds. In a round each node is asked at most once, so nodes that redirect to each other
end a round instead of the client; and then comes a pause that grows from round to round.
"""

from collections.abc import Sequence
from random import Random

from paxos_twisted.common.address import Address
from paxos_twisted_client.connection import NS
from paxos_twisted_client.limits import HOPS_MAX
from paxos_twisted_client.timeouts import Patience


class Route:
    """What a client knows of the addresses of a cluster. Times are nanoseconds of its monotonic clock."""

    def __init__(self, addresses: Sequence[Address], patience: Patience, rng: Random) -> None:
        self.addresses = tuple(dict.fromkeys(addresses))
        """Those that we have learned, then those that we were given."""
        self.hint: Address | None = None
        """Where the leader is said to be."""
        self.asked: set[Address] = set()
        """In this round."""
        self._given = self.addresses
        self._patience = patience
        self._rng = rng
        self._pause_s = patience.pause_min_s
        self._last = -1  # index of the listed address that was tried last
        self._not_before_ns: dict[Address, int] = {}
        self._distrust_until_ns: dict[Address, int] = {}

    def learn(self, addresses: Sequence[Address]) -> None:
        """Ask these before all others. What was learned before stays for a while: a node may be behind."""
        learned = tuple(dict.fromkeys((*addresses, *self.addresses)))[:HOPS_MAX]
        self.addresses, self._last = tuple(dict.fromkeys((*learned, *self._given))), -1

    def settle(self, leader: Address) -> None:
        """This node answers requests: the next trouble is a new one."""
        self.hint = leader
        if leader not in self.addresses:  # one day all that we were given may be gone
            self.learn([leader])
            self._last = 0
        self._pause_s = self._patience.pause_min_s
        self.asked.clear()
        self._not_before_ns.clear()

    def postpone(self, address: Address, wait_ms: int, now_ns: int) -> None:
        """A node has asked us to come back later."""
        self._not_before_ns[address] = now_ns + min(max(wait_ms, 0), int(self._patience.request_s * 1000)) * 1_000_000

    def distrust(self, address: Address, now_ns: int) -> None:
        """A node was silent. Its fellows may not know yet, so for a while we follow no hint to it."""
        self._distrust_until_ns = {one: end_ns for one, end_ns in self._distrust_until_ns.items() if end_ns > now_ns}
        self._distrust_until_ns[address] = now_ns + int(self._patience.read_s * NS)

    def choose(self, now_ns: int) -> Address | None:
        """The next node of this round; None: the round is over."""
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
        """No node of this round helped: wait a little, and until at least one node wants to be asked again."""
        wait_s = self._pause_s * self._rng.uniform(0.5, 1)
        self._pause_s = min(self._pause_s * self._patience.pause_growth, self._patience.pause_max_s)
        earliest_ns = min(self._not_before_ns.get(address, 0) for address in self.addresses)
        return max(wait_s, (earliest_ns - now_ns) / NS)

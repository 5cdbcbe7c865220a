"""The choice between following redirects and asking a reachable node to forward requests.

Nodes advertise the addresses that they use among themselves. Behind a load balancer, NAT or tunnel, those addresses
refuse connections, drop them silently, or lead to a different node or cluster.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from paxos_twisted.common.address import Address
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.limits import HOPS_MAX

LEADER_PROBE_INTERVAL_S: Final = 30.0
"""Time between a forwarding client's attempts to connect to the same leader directly."""

FAILOVER_GRACE_NS: Final = NS_PER_S
"""Time for which redirects to an unreachable leader are attributed to a crash that its peers have yet to notice."""


@dataclass(slots=True)
class ForwardingState:
    """The part of the forwarding policy that a client's pools share. Its values are immutable."""

    is_forced: bool = False
    """Whether to always use forwarding, and to dial only the configured addresses."""
    is_needed: bool = False
    """Whether the leader's advertised address appears to be unreachable."""
    reached: tuple[Address, ...] = ()
    """The discovered addresses that have led to this cluster."""


class ForwardingPolicy:
    """One pool's record of failed dials, from which it decides to use forwarding.

    Args:
        configured: The addresses that the caller supplied.
        state: The state to share with the client's other pools.
    """

    def __init__(self, configured: Sequence[Address], state: ForwardingState) -> None:
        self.state = state
        self._configured = frozenset(configured)
        self._failures: dict[Address, tuple[int, int]] = {}  # Times of the first and latest consecutive failed dials.

    @property
    def is_active(self) -> bool:
        """Whether to enable forwarding on the next connection that the pool uses."""
        return self.state.is_forced or self.state.is_needed

    @property
    def redial_after_ns(self) -> int:
        """The time after which to reconnect to an address whose node does not serve requests.

        A load balancer may then pick a better node. Three or more addresses are more likely to be the nodes themselves.
        """
        return NS_PER_S if self.is_active or len(self._configured) < 3 else 5 * NS_PER_S

    def is_trusted(self, address: Address) -> bool:
        """Return whether `address` is configured or has led to this cluster before."""
        return address in self._configured or address in self.state.reached

    def is_usable(self, address: Address) -> bool:
        """Return whether requests may wait for a dial of `address`."""
        return not self.is_active or self.is_trusted(address)

    def get_probe_delay_s(self, address: Address, now_ns: int) -> float:
        """Return the time until `address` may be dialed in the background."""
        failure = self._failures.get(address)
        return 0.0 if failure is None else max(0.0, LEADER_PROBE_INTERVAL_S - (now_ns - failure[1]) / NS_PER_S)

    def should_explore(self, address: Address, now_ns: int) -> bool:
        """Return whether to dial an unusable address in the background after a discovery round has failed."""
        failure = self._failures.get(address)
        is_due = failure is None or now_ns - failure[1] >= FAILOVER_GRACE_NS
        return is_due and not self.state.is_forced and not self.is_usable(address)

    def record_reached(self, address: Address) -> None:
        """Record that `address` has led to a member of this cluster."""
        self._failures.pop(address, None)
        if not self.is_trusted(address):
            self.state.reached = (address, *self.state.reached)[:HOPS_MAX]

    def record_failed_dial(self, address: Address, now_ns: int, *, was_costly: bool) -> None:
        """Record a failed dial.

        If it was costly, because it delayed requests or was meant for the leader, and no discovered address has
        ever worked, fall back to forwarding.
        """
        self._failures[address] = self._failures.pop(address, (now_ns, now_ns))[0], now_ns
        if len(self._failures) > HOPS_MAX:
            del self._failures[next(iter(self._failures))]
        if was_costly and address not in self._configured and not self.state.reached:
            self.state.is_needed = True

    def record_redirect(self, address: Address, now_ns: int, *, leads_to_other_node: bool) -> None:
        """Fall back to forwarding if a redirect names an address that keeps failing or is not the leader's."""
        first_ns, last_ns = self._failures.get(address, (now_ns, now_ns))
        if leads_to_other_node or last_ns - first_ns >= FAILOVER_GRACE_NS:
            self.state.is_needed = True

    def record_direct_result(self) -> None:
        """Forget past failures after a node has served a request without forwarding."""
        self._failures.clear()

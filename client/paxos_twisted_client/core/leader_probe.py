"""The background dial with which a pool that uses forwarding finds out whether it can reach the leader after all."""

from collections.abc import Callable, Mapping

from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.protocol.client import Redirect
from paxos_twisted_client.core.connection import NodeConnection
from paxos_twisted_client.core.forwarding import ForwardingPolicy
from paxos_twisted_client.core.interfaces import PoolIO, Timer
from paxos_twisted_client.core.route import Route
from paxos_twisted_client.limits import HOPS_MAX


class LeaderProbe:
    """Remembers the leader's advertised address, and dials it while another node forwards the requests.

    Args:
        io: The source of time.
        route: The pool's current connection.
        connections: All of the pool's connections.
        forwarding: The policy that decides whether forwarding is needed.
        margin_s: The time added to the policy's delay before a dial, so that the timer cannot fire too early.
        dial: Opens a connection in the background.
        on_reached: Called with the leader's address once it is connected, and forwarding is no longer needed.
    """

    def __init__(
        self,
        io: PoolIO,
        route: Route,
        connections: Mapping[Address, NodeConnection],
        forwarding: ForwardingPolicy,
        *,
        margin_s: float,
        dial: Callable[[Address], object],
        on_reached: Callable[[Address], None],
    ) -> None:
        self._io = io
        self._route = route
        self._connections = connections
        self._forwarding = forwarding
        self._margin_s = margin_s
        self._dial = dial
        self._on_reached = on_reached
        self._leader: tuple[int, Address] | None = None  # The node and address in the latest redirect.
        self._timer: Timer | None = None

    def record_redirect(self, redirect: Redirect) -> Address | None:
        """Remember the leader that a redirect names, and return its address, or None if that is invalid."""
        try:
            address = parse_address(redirect.address)
        except ValueError:
            return None
        self._leader = redirect.leader, address
        leads_to_other_node = self._get_node_at(address) not in (None, redirect.leader)
        self._forwarding.record_redirect(address, self._io.now_ns(), leads_to_other_node=leads_to_other_node)
        return address

    def schedule(self, delay_s: float = 0.0) -> None:
        """Probe after a delay, if requests are being forwarded and the caller has not asked for that."""
        self.cancel()
        if self._is_forwarding and not self._forwarding.state.is_forced:
            self._timer = self._io.call_later(delay_s, self._probe)

    def cancel(self) -> None:
        """Cancel the scheduled probe."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    @property
    def _is_forwarding(self) -> bool:
        return self._route.current is not None and self._route.current.uses_forwarding

    def _probe(self) -> None:
        self._timer = None
        if not self._is_forwarding or self._leader is None:
            return
        leader, address = self._leader
        connection = self._connections.get(address)
        if connection is None:
            if delay_s := self._forwarding.get_probe_delay_s(address, self._io.now_ns()):
                self.schedule(delay_s + self._margin_s)
            elif len(self._connections) < HOPS_MAX:
                self._dial(address)
        elif connection is not self._route.current and self._get_node_at(address) == leader:
            self._forwarding.state.is_needed = False
            self._on_reached(address)

    def _get_node_at(self, address: Address) -> int | None:
        connection = self._connections.get(address)
        return None if connection is None or connection.welcome is None else connection.welcome.node

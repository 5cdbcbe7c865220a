"""Measurement of the latency to each node, for the `nearest` strategy."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorTime, IStreamClientEndpoint

from paxos_twisted.common.address import Address
from paxos_twisted.common.types import ReconnectCause
from paxos_twisted.protocol.client import NoLeader, Redirect
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello
from paxos_twisted.security.identity import Identity
from paxos_twisted_client.adapters.twisted import make_reactor_io
from paxos_twisted_client.core.codec import Codec
from paxos_twisted_client.core.connection import NodeConnection, ResultReceiver
from paxos_twisted_client.core.timeouts import AdaptiveTimeouts, Timeouts

PROBE_COUNT: Final = 3
"""Number of handshakes timed per node. The fastest one is used, to filter out transient load."""


class LatencyProbe:
    """A `ConnectionObserver` that measures a node's handshake latency. It sends no requests."""

    sessions: Mapping[int, ResultReceiver] = {}
    read_staleness_ms = 0

    def __init__(self, dial: Callable[[LatencyProbe], NodeConnection], now_ns: Callable[[], int]) -> None:
        self.min_latency_ns: int | None = None
        self.done: Deferred[None] = Deferred()
        self._dial = dial
        self._now_ns = now_ns
        self._remaining = PROBE_COUNT
        self._started_ns = 0
        self._probe_next()

    def on_open(self, connection: NodeConnection, leader_hint: Redirect | NoLeader | None) -> None:
        """Record the handshake latency, whether or not the node is the leader, and start the next probe."""
        elapsed_ns = self._now_ns() - self._started_ns
        self.min_latency_ns = elapsed_ns if self.min_latency_ns is None else min(elapsed_ns, self.min_latency_ns)
        connection.close(self._probe_next)

    def on_lost(self, connection: NodeConnection, cause: ReconnectCause, text: str, waited_s: float) -> None:
        """Stop probing after the first failure."""
        self.done.callback(None)

    def on_slow_handshake(self, connection: NodeConnection, text: str, waited_s: float) -> bool:
        """Give up, because a node that is this slow is not the nearest."""
        return False

    def confirm_leader(self, connection: NodeConnection) -> None:
        pass

    def on_reply(self, connection: NodeConnection, reply: Any) -> None:
        pass

    def on_members(self, connection: NodeConnection, members: Any) -> None:
        pass

    def on_events(self, connection: NodeConnection, events: Any) -> None:
        pass

    def get_oldest_pending_ns(self, connection: NodeConnection) -> int | None:
        return None

    def on_stalled(self, connection: NodeConnection) -> None:
        pass

    def on_writable(self, connection: NodeConnection) -> None:
        pass

    def _probe_next(self) -> None:
        if not self._remaining:
            self.done.callback(None)
            return
        self._remaining -= 1
        self._started_ns = self._now_ns()
        self._dial(self)


async def sort_by_latency(  # noqa: PLR0913 - the options are keyword-only
    reactor: IReactorTime,
    addresses: Sequence[Address],
    *,
    cluster: str,
    application: str,
    timeouts: Timeouts,
    now_ns: Callable[[], int],
    identity: Identity | None = None,
    endpoint: Callable[[Address], IStreamClientEndpoint] | None = None,
    tunnel: Mapping[Address, Address] | None = None,
) -> tuple[Address, ...]:
    """Return `addresses` sorted by handshake latency, with unreachable nodes last in their original order."""
    io = make_reactor_io(reactor, now_ns=now_ns, endpoint=endpoint)._replace(tunnel=tunnel or {})
    codec = Codec(application)
    hello = ClientHello(PROTOCOL_VERSION, cluster, application, 0, "" if identity is None else identity.token)

    def make_dialer(address: Address) -> Callable[[LatencyProbe], NodeConnection]:
        def dial_probe(probe: LatencyProbe) -> NodeConnection:
            connection = NodeConnection(
                io, address, probe, codec=codec, hello=hello, timeouts=AdaptiveTimeouts(timeouts), identity=identity
            )
            connection.dial()
            return connection

        return dial_probe

    probes = [LatencyProbe(make_dialer(address), now_ns) for address in addresses]
    await DeferredList([probe.done for probe in probes])
    latencies = {address: probe.min_latency_ns for address, probe in zip(addresses, probes, strict=True)}
    return tuple(sorted(addresses, key=lambda address: _latency_sort_key(latencies[address])))


def _latency_sort_key(min_latency_ns: int | None) -> tuple[bool, int]:
    return min_latency_ns is None, min_latency_ns or 0

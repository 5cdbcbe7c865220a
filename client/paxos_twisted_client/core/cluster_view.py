"""What a client knows about its cluster, apart from any one pool."""

from dataclasses import dataclass, field

from paxos_twisted.common.address import Address
from paxos_twisted_client.core.forwarding import ForwardingState
from paxos_twisted_client.core.incarnation import IncarnationTracker


@dataclass(slots=True)
class ClusterView:
    """A client's knowledge of the cluster, which outlives any one pool.

    A blocking client has one pool per concurrent call. They share this object across threads, so all values, including
    those of nested objects, are immutable and are replaced in a single assignment.
    """

    addresses: tuple[Address, ...] = ()
    """All known addresses, including discovered ones."""
    leader: Address | None = None
    """The address that most recently started to serve requests."""
    handshake_s: float = 0.0
    """The time that it took to connect to `leader`."""
    reported_revocations: frozenset[str] = frozenset()
    """The nodes whose certificates any node has reported as revoked."""
    witnesses: tuple[Address, ...] = ()
    """The nodes that have not yet been asked to confirm `reported_revocations`."""
    incarnations: IncarnationTracker = field(default_factory=IncarnationTracker)
    forwarding: ForwardingState = field(default_factory=ForwardingState)

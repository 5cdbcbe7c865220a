"""Whether a node serves clients, and the replies that send them elsewhere."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from paxos_twisted.common.types import NO_NODE, ClientId, Label, NodeId
from paxos_twisted.protocol.client import (
    NoLeader,
    Redirect,
)

RETRY_AFTER_MS: Final = 10
"""Retry delay suggested to clients when there is no leader. It is about the duration of an election."""


class DrainCause(Label):
    """A reason for which a node rejects new requests."""

    STOPPING = "stopping"
    RECONFIGURING = "reconfiguring"
    CLUSTER_CONFLICT = "cluster-conflict"
    OPENING_AUCTION = "opening-auction"


@dataclass(slots=True)
class Availability:
    """A node's ability to serve requests, shared by all of its client APIs."""

    node: NodeId
    addresses: Mapping[NodeId, str]
    """The host:port of every member, for redirects."""
    drain_causes: set[DrainCause] = field(default_factory=set)
    """The reasons for rejecting new requests. Each is added and removed by one component."""
    cluster_conflict: str = ""
    """Description of a conflicting cluster that takes precedence, or an empty string."""
    files_lost: str = ""
    """What has happened to the node's database, or an empty string. The node then drains for good."""
    is_removed: Callable[[], bool] = lambda: False
    """Predicate for whether the node has left the cluster, and so no longer learns of revocations."""
    not_ready_reason: Callable[[], str | None] = lambda: None
    """Returns why the node is not ready, or None if it is. See `paxos_twisted.server.readiness`."""
    start_barrier: Callable[[], Callable[[], bool]] | None = None
    """`ReadCoordinator.start_barrier`, if the engine has a read index."""

    @property
    def is_draining(self) -> bool:
        """Whether new requests are rejected."""
        return bool(self.drain_causes)

    def set_cluster_conflict(self, conflict: str) -> None:
        """Drain because of the cluster that `conflict` describes, or stop doing so if it is empty."""
        self.cluster_conflict = conflict
        if conflict:
            self.drain_causes.add(DrainCause.CLUSTER_CONFLICT)
        else:
            self.drain_causes.discard(DrainCause.CLUSTER_CONFLICT)

    @property
    def draining_reason(self) -> str:
        """The explanation that clients receive while the node is draining."""
        if self.files_lost:
            return f"node {self.node} has lost its data files; try another node"
        if self.cluster_conflict:
            return f"node {self.node} is not serving: {self.cluster_conflict}"
        if self.drain_causes == {DrainCause.OPENING_AUCTION}:
            return f"node {self.node} is waiting for a leader to open the auction"
        activity = "stopping" if DrainCause.STOPPING in self.drain_causes else "changing its membership"
        return f"node {self.node} is {activity}; try another node"

    def make_draining_reply(self, client: int, seq: int) -> NoLeader:
        """Build the reply to a request that arrives while the node is draining."""
        return NoLeader(ClientId(client), seq, RETRY_AFTER_MS, self.draining_reason)

    def make_redirect(self, leader: NodeId, client: ClientId, seq: int) -> Redirect | NoLeader:
        """Build a non-leader's reply: a redirect to `leader`, or `NoLeader` if it is `NO_NODE`."""
        if leader == NO_NODE:
            return NoLeader(client, seq, RETRY_AFTER_MS, f"node {self.node} has no leader")
        return Redirect(client, seq, leader, self.addresses[leader])

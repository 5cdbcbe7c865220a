"""An immutable view of a replica, and the redirects that follow from it."""

import msgspec

from paxos_twisted.common.types import NO_NODE, ClientId, NodeId, Slot
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.protocol.client import NoLeader, Redirect, Reply, RequestRejected
from paxos_twisted.replica.join_guard import JoinState

RETRY_AFTER_MS = 10
"""Retry delay suggested to clients while there is no leader: about the duration of an election."""


class ReplicaStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The condition of a replica at one instant."""

    node: NodeId
    is_ordered: bool
    """Whether all replicas apply commands in the same total order."""
    leader: NodeId
    """The node that accepts commands, or `NO_NODE` if it is unknown."""
    leader_address: str
    """The leader's client address, or "" if it is unknown."""
    not_ready_reason: str
    """The reason this node is not ready, or "" if it is caught up and can serve or redirect clients."""
    join_state: JoinState
    join_problems: tuple[str, ...]
    """A message for each join problem of this node and its peers."""
    established_peers: frozenset[NodeId]
    """The peers with which the join handshake is complete."""
    is_fully_connected: bool
    """Whether this node is participating and has completed the handshake with every peer."""
    storage_id: str
    metadata: NodeMetadata
    """The latest node metadata, which may not be durable yet."""
    snapshot_slot: Slot
    """The last slot in the latest durable snapshot, or `NO_SLOT`."""
    disk_state: DiskState
    has_free_space: bool
    """Whether the local disk has free space beyond its reserves."""
    last_write_no: int
    durable_write_no: int

    @property
    def is_participating(self) -> bool:
        """Whether this node may vote. If not, `not_ready_reason` explains why."""
        return self.join_state is JoinState.MEMBER

    def make_redirect(self, client: int, seq: int) -> Reply:
        """Build the reply for a request that this node cannot serve, naming the leader if it is known."""
        client = ClientId(client)
        if not self.is_participating:
            return NoLeader(client, seq, RETRY_AFTER_MS, self.not_ready_reason)
        if self.leader not in (self.node, NO_NODE):
            return Redirect(client, seq, self.leader, self.leader_address)
        is_full = self.disk_state is DiskState.FULL
        if not self.is_ordered:  # Another replica may be able to serve.
            detail = "its disk is full" if is_full else "try another node"
            return NoLeader(client, seq, RETRY_AFTER_MS, f"node {self.node} cannot serve now; {detail}")
        if is_full:
            text = f"the disk of node {self.node} is full; nothing was changed"
            return RequestRejected(client, seq, "disk-full", text)
        return NoLeader(client, seq, RETRY_AFTER_MS, f"node {self.node} has no known leader")

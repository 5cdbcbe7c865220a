"""Factories for node statuses."""

from typing import Any

from paxos_twisted.admin.admin_client import NodeError, NodeUnreachableError
from paxos_twisted.admin.schemas import NodeStatus, PeerStatus, SlotCounts, StateHash
from paxos_twisted.common.types import NodeId

Statuses = dict[NodeId, NodeStatus | NodeError]

UNREACHABLE = NodeUnreachableError("127.0.0.1:7203: connection refused")


def make_status(node: int, slots: int = 10, digest: str = "abcdef0123456789", **overrides: Any) -> NodeStatus:
    """Return the status of a healthy node that has applied `slots` commands. Node 1 is the leader."""
    values: dict[str, Any] = {
        "cluster": "test",
        "node": node,
        "engine": "multipaxos",
        "application": "bank",
        "role": "leader" if node == 1 else "follower",
        "leader": 1,
        "round": 1001,
        "adu": slots - 1,
        "applied": slots - 1,
        "ready": True,
        "commands": SlotCounts(applied=slots),
        "state_hash": StateHash(slots - 1, digest),
        "peers": {str(peer): PeerStatus(up=True, rtt_ms=0.5) for peer in (1, 2, 3) if peer != node},
    }
    return NodeStatus(**(values | overrides))


def make_statuses(**overrides: NodeStatus | NodeError) -> Statuses:
    """Return the statuses of three healthy nodes, with optional overrides `n1`, `n2` and `n3`."""
    return {NodeId(node): overrides.get(f"n{node}", make_status(node)) for node in (1, 2, 3)}

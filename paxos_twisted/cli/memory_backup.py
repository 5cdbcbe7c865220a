"""The choice of a backup's source when nodes that have lost their files leave the cluster without a quorum.

No quorum can confirm that a state is current then, but none can decide anything new either. A node acknowledges a write
only after applying it. The state that includes all the others therefore has every write that those nodes acknowledged.
"""

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from paxos_twisted.admin.admin_client import NodeError, select_current
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.types import NodeId, StateStatus
from paxos_twisted.consensus.epaxos.snapshot_state import ExecutedSet
from paxos_twisted.consensus.registry import ENGINES

_USABLE_STATES = (StateStatus.VERIFIED, StateStatus.DETACHED)
"""The states of which a node serves a stale backup."""


class MemorySource(NamedTuple):
    """The node whose memory is the best remaining copy of the state."""

    node: NodeId
    doubts: list[str]
    """The reasons for which it may lack acknowledged writes."""

    def describe(self) -> str:
        """Return what the operator needs to know about a backup from this source."""
        lead = f"Too many nodes have lost their data files. The memory of node {self.node} is the most advanced copy"
        if self.doubts:
            return f"{lead}, but it may lack acknowledged writes: {'; '.join(self.doubts)}."
        return f"{lead}, and it has every write that any member has applied."


def find_memory_source(statuses: Mapping[NodeId, NodeStatus | NodeError]) -> MemorySource | None:
    """Return the most advanced node if lost files have ended the cluster, or None if a normal backup may work."""
    reachable = select_current(statuses)
    usable = {node: status for node, status in reachable.items() if status.state_status in _USABLE_STATES}
    if not usable or any(status.ready for status in reachable.values()):
        return None
    progress = {node: (status.epoch, status.applied) for node, status in usable.items()}
    candidates = [node for node in sorted(usable) if progress[node] == max(progress.values())]
    members = [NodeId(member.node) for member in usable[candidates[0]].members]
    lost = [member for member in members if member in reachable and reachable[member].files_lost]
    if not lost or 2 * len(lost) < len(members):
        return None
    sources = []
    for node in candidates:
        doubts = [_find_doubt(usable[node], member, reachable.get(member)) for member in members if member != node]
        sources.append(MemorySource(node, [doubt for doubt in doubts if doubt]))
    return min(sources, key=lambda source: len(source.doubts))


def _find_doubt(best: NodeStatus, node: NodeId, status: NodeStatus | None) -> str:
    """Return why `node` may have acknowledged writes that `best` lacks, or "" if it has not."""
    if status is None:
        return f"node {node} does not answer"
    if status.state_status not in _USABLE_STATES:
        return f"the state of node {node} is {status.state_status}"
    if status.epoch < best.epoch or ENGINES[best.engine].is_totally_ordered:
        return ""
    # With EPaxos, the node that has applied the most commands can still lack one that another node has applied.
    if best.executed_set is None or status.executed_set is None:
        return f"its commands cannot be compared with those of node {node}"
    ours, theirs = (msgspec.msgpack.decode(data, type=ExecutedSet) for data in (best.executed_set, status.executed_set))
    return "" if ours.covers(theirs) else f"node {node} has applied commands that it has not"

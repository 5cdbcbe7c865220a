"""An election policy under which the player decides who runs phase 1.

The production policies exist to keep proposers from competing: a node campaigns only after it has lost its leader, and
supports nobody else while it has one. Paxos is safe without any of that, which a lesson can only show by removing it.
"""

from collections.abc import Collection
from random import Random

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.multipaxos.election import ElectionPolicy
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos


class ManualElection(ElectionPolicy):
    """A policy that starts phase 1 only on request, and promises any round that the acceptor may promise."""

    def __init__(self, engine: MultiPaxos) -> None:
        """Create a policy that follows the same leader as the current one of `engine`."""
        super().__init__(engine.node, engine.election.campaign_ms, Random(0), engine.links, engine.voters)
        self.follow(engine.election.leader, engine.election.leader_rnd, engine.now_ms)
        self.is_phase1_requested = False

    def should_prepare(self, now_ms: int, lag_slots: int | None, timeout_ms: int) -> bool:
        is_requested = self.is_phase1_requested
        self.is_phase1_requested = False
        return is_requested

    def should_promise(self, candidate: NodeId, now_ms: int, timeout_ms: int) -> bool:
        return True

    def should_give_up(self, node: NodeId) -> bool:
        return node == self.leader

    def start(self, members: Collection[NodeId]) -> bool:
        return False

    def on_phase1_failed(self, now_ms: int, backoff_ms_max: int, *, is_preempted: bool) -> None:
        """Leave the next attempt to the player."""

"""Background hashing of an idle state, which replicas compare to detect divergence."""

from collections.abc import Callable

from paxos_twisted.common.types import NO_SLOT, NodeId
from paxos_twisted.consensus.engine import PartialOrderEngine
from paxos_twisted.consensus.state_transfer import ProgressReport
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.statemachine.replicated_state import ReplicatedState, SnapshotBuilder

IDLE_THRESHOLD_MS = 1000
"""Time for which the state must be unchanged before it is hashed."""


def hash_executed_set(node: NodeId, engine: PartialOrderEngine | None, apply_queue: ApplyQueue) -> str:
    """Return an identifier of the set of applied commands, or "" if the applied slot determines it."""
    if engine is None:
        return ""
    return f"node {node} is applying" if apply_queue.command_count else engine.executed_set_hash()


class IdleStateHasher:
    """Hasher that processes one chunk per tick while the state is idle.

    For hashing on demand, see `paxos_twisted.server.state_hash`.

    Args:
        state: The state to hash.
        executed_set_hash: Returns an identifier of the set of applied commands, or "" if the applied slot determines
            it.
    """

    def __init__(self, state: ReplicatedState, executed_set_hash: Callable[[], str]) -> None:
        self.slot = NO_SLOT
        self.digest = ""
        self.executed_set_hash = ""
        self._state = state
        self._get_executed_set_hash = executed_set_hash
        self._builder: SnapshotBuilder | None = None
        self._idle_slot = NO_SLOT
        self._idle_since_ms = 0

    def on_tick(self, now_ms: int) -> None:
        """Hash the next chunk, or start over if the state has changed."""
        applied = self._state.applied
        if applied != self._idle_slot:
            self._idle_slot, self._idle_since_ms = applied, now_ms
            self._builder = None
        elif self.slot != applied and now_ms - self._idle_since_ms >= IDLE_THRESHOLD_MS:
            if self._builder is None:
                self._builder = self._state.begin_snapshot()
            if self._builder.next_chunk() is None:
                self.slot, self.digest, self.executed_set_hash = (
                    applied,
                    self._builder.digest(),
                    self._get_executed_set_hash(),
                )
                self._builder = None

    def diverges_from(self, peer: ProgressReport) -> bool:
        """Return whether a peer reports a different digest after applying the same commands."""
        return (peer.slot, peer.executed_set_hash) == (self.slot, self.executed_set_hash) and peer.digest != self.digest

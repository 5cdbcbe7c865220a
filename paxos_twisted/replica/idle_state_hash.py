"""Background hashing of an idle state, which replicas compare to detect divergence."""

from collections.abc import Callable

from paxos_twisted.common.types import NO_SLOT
from paxos_twisted.consensus.state_transfer import Progress
from paxos_twisted.statemachine.replicated_state import Picture, ReplicatedState

QUIET_MS = 1000
"""Time for which the state must be unchanged before it is hashed."""


class QuietDigest:
    """Hasher that processes one chunk per tick while the state is idle.

    For hashing on demand, see `paxos_twisted.server.state_hash`.

    Args:
        state: The state to hash.
        executed_set_hash: Returns an identifier of the set of applied commands, or "" if the applied slot determines
            it.
    """

    def __init__(self, state: ReplicatedState, coverage: Callable[[], str]) -> None:
        self.slot = NO_SLOT
        self.digest = ""
        self.coverage = ""
        self._state = state
        self._now_covered = coverage
        self._picture: Picture | None = None
        self._unchanged_slot = NO_SLOT
        self._unchanged_ms = 0

    def on_tick(self, now_ms: int) -> None:
        """Hash the next chunk, or start over if the state has changed."""
        applied = self._state.applied
        if applied != self._unchanged_slot:
            self._unchanged_slot, self._unchanged_ms = applied, now_ms
            self._picture = None
        elif self.slot != applied and now_ms - self._unchanged_ms >= QUIET_MS:
            if self._picture is None:
                self._picture = self._state.photograph()
            if self._picture.next_piece() is None:
                self.slot, self.digest, self.coverage = applied, self._picture.digest(), self._now_covered()
                self._picture = None

    def contradicts(self, peer: Progress) -> bool:
        """Return whether a peer reports a different digest after applying the same commands."""
        return (peer.slot, peer.coverage) == (self.slot, self.coverage) and peer.digest != self.digest

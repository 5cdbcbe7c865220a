"""The digest that replicas compare by themselves: of the state as it is when nothing was applied for a while."""

from collections.abc import Callable

from paxos_twisted.common.types import NO_SLOT
from paxos_twisted.consensus.state_transfer import Progress
from paxos_twisted.statemachine.replicated_state import Picture, ReplicatedState

QUIET_MS = 1000
"""A state that did not change for so long is compared with the peers'."""


class QuietDigest:
    """Takes it, a little each tick. Unlike `paxos_twisted.server.state_hash`, nobody asks for it."""

    def __init__(self, state: ReplicatedState, coverage: Callable[[], str]) -> None:
        """`coverage` names the set of commands that was applied, where their number does not say which."""
        self.slot = NO_SLOT
        self.digest = ""
        self.coverage = ""
        self._state = state
        self._now_covered = coverage
        self._picture: Picture | None = None
        self._unchanged_slot = NO_SLOT
        self._unchanged_ms = 0

    def on_tick(self, now_ms: int) -> None:
        """Go on, or start again if something was applied."""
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
        """Whether a peer has another state after the same commands: that must never be."""
        return (peer.slot, peer.coverage) == (self.slot, self.coverage) and peer.digest != self.digest

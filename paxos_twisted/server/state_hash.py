"""The digest of the replicated state, for comparing replicas: taken a little at a time, so that nobody waits for it."""

from collections.abc import Callable
from typing import NamedTuple

from twisted.internet.defer import Deferred, succeed

from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.statemachine.replicated_state import Picture, ReplicatedState
from paxos_twisted.transport.interfaces import Clock

WAIT_S = 0.5
"""Whoever asks waits for a new digest so long at most. Then the one before must do."""

REST = 9
"""After t seconds of work it rests for t * REST seconds: whoever asks all the time costs a tenth of a core at most.
While commands are applied it rests after each piece, else after the whole digest."""

PIECE_S = 0.02
"""A piece counts for so long at most. If it took longer, the process was held up."""


class StateHash(NamedTuple):
    """The state after `slot`. Replicas with equal slots have equal digests."""

    slot: Slot
    digest: str
    coverage: str = ""
    """Names the set of applied commands, where the slot alone does not say which. Other sets, other digests."""


class StateHasher:
    """Computes digests when asked. One at a time; whoever asks meanwhile gets the same."""

    def __init__(self, clock: Clock, state: ReplicatedState, coverage: Callable[[], str] = str) -> None:
        """`coverage` names the set of commands that was applied, where the slot alone does not say which."""
        self._clock = clock
        self._state = state
        self._coverage = coverage
        self._covered = ""  # by the picture that is being taken
        self._newest = StateHash(NO_SLOT, "")
        self._rest_until = float("-inf")
        self._started = 0.0
        self._worked_s = 0.0  # since then
        self._picture: Picture | None = None
        self._waiting: list[Deferred[StateHash]] = []
        self._is_stopped = False

    def get(self, *, may_begin: bool = True) -> Deferred[StateHash]:
        """The digest of the state as it is now; or as it was a little before, if that was very recently, or if a new
        one takes long, or if none `may_begin` because clients wait for the node."""
        newest = self._newest
        is_fresh = newest.digest and newest.slot == self._state.applied
        rests = newest.digest and self._clock.seconds() < self._rest_until
        if self._is_stopped or is_fresh or rests or not may_begin:
            return succeed(newest)
        deferred: Deferred[StateHash] = Deferred()
        self._waiting.append(deferred)
        if self._picture is None:
            self._picture = self._state.photograph()
            self._covered = self._coverage()
            self._started, self._worked_s = self._clock.seconds(), 0.0
            self._clock.callLater(0, self._step, self._state.applied)
        return deferred

    def stop(self) -> None:
        """Give up what is under way; whoever waits gets the digest before."""
        self._is_stopped = True
        self._picture = None
        self._answer()

    def _step(self, applied: Slot) -> None:
        """`applied`: how far the state was at the step before."""
        picture = self._picture
        if picture is None:
            return
        begun = self._clock.seconds()
        piece = picture.next_piece()  # a few milliseconds at most
        now = self._clock.seconds()
        worked_s = min(now - begun, PIECE_S)
        self._worked_s += worked_s
        if piece is not None:
            if now - self._started >= WAIT_S:
                self._answer()
            is_busy = self._state.applied != applied
            self._clock.callLater(REST * worked_s if is_busy else 0, self._step, self._state.applied)
            return
        self._newest = StateHash(picture.slot, picture.digest(), self._covered)
        self._picture = None
        self._rest_until = self._started + (1 + REST) * self._worked_s
        self._answer()

    def _answer(self) -> None:
        waiting, self._waiting = self._waiting, []
        for deferred in waiting:
            deferred.callback(self._newest)

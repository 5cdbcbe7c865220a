"""Incremental, rate-limited hashing of the replicated state, for comparing replicas."""

from collections.abc import Callable
from typing import NamedTuple

from twisted.internet.defer import Deferred, succeed

from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.statemachine.replicated_state import Picture, ReplicatedState
from paxos_twisted.transport.interfaces import Clock

WAIT_S = 0.5
"""Maximum time that callers wait for a new digest before they receive the previous one."""

REST = 9
"""Ratio of idle time to hashing time, which limits hashing to a tenth of a CPU core.

The hasher pauses after each chunk while commands are being applied, and otherwise after the whole digest.
"""

PIECE_S = 0.02
"""Maximum time charged for one chunk. Anything longer means that the process was stalled."""


class StateHash(NamedTuple):
    """The digest of the state after `slot`. Replicas with the same slot and coverage must agree."""

    slot: Slot
    digest: str
    coverage: str = ""
    """Identifier of the set of applied commands, for engines in which the slot does not determine it."""


class StateHasher:
    """On-demand calculator of state digests. Concurrent callers share one computation.

    Args:
        clock: The clock on which hashing steps are scheduled.
        state: The state to hash.
        coverage: Returns the current value for `StateHash.coverage`.
    """

    def __init__(self, clock: Clock, state: ReplicatedState, coverage: Callable[[], str] = str) -> None:
        self._clock = clock
        self._state = state
        self._coverage = coverage
        self._covered = ""
        self._newest = StateHash(NO_SLOT, "")
        self._rest_until = float("-inf")
        self._started = 0.0
        self._worked_s = 0.0  # Time spent hashing since `_started_at`.
        self._picture: Picture | None = None
        self._waiting: list[Deferred[StateHash]] = []
        self._is_stopped = False

    def get(self, *, may_begin: bool = True) -> Deferred[StateHash]:
        """Return a Deferred of the current state hash.

        The previous hash is used during the cooldown, after `WAIT_TIMEOUT_S`, or if `may_compute` is false.
        """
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
        """Cancel the computation, and give waiting callers the previous hash."""
        self._is_stopped = True
        self._picture = None
        self._answer()

    def _step(self, applied: Slot) -> None:
        """Hash one chunk. `previous_applied` is the applied slot when this step was scheduled."""
        picture = self._picture
        if picture is None:
            return
        begun = self._clock.seconds()
        piece = picture.next_piece()  # Takes at most a few milliseconds.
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

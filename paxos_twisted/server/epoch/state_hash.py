"""Incremental, rate-limited hashing of the replicated state, for comparing replicas."""

from collections.abc import Callable
from typing import NamedTuple

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime

from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import SnapshotBuilder

WAIT_TIMEOUT_S = 0.5
"""Maximum time that callers wait for a new digest before they receive the previous one."""

COOLDOWN_FACTOR = 9
"""Ratio of idle time to hashing time, which limits hashing to a tenth of a CPU core.

The hasher pauses after each chunk while commands are being applied, and otherwise after the whole digest.
"""

CHUNK_TIME_MAX_S = 0.02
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

    def __init__(self, clock: IReactorTime, state: ReplicatedState, coverage: Callable[[], str] = lambda: "") -> None:
        self._clock = clock
        self._state = state
        self._coverage = coverage
        self._pending_coverage = ""
        self._latest = StateHash(NO_SLOT, "")
        self._cooldown_until = float("-inf")
        self._started_at = 0.0
        self._busy_s = 0.0  # Time spent hashing since `_started_at`.
        self._builder: SnapshotBuilder | None = None
        self._waiters: list[Deferred[StateHash]] = []
        self._is_stopped = False

    def get(self, *, may_compute: bool = True) -> Deferred[StateHash]:
        """Return a Deferred of the current state hash.

        The previous hash is used during the cooldown, after `WAIT_TIMEOUT_S`, or if `may_compute` is false.
        """
        latest = self._latest
        may_compute &= not self._state.settings.is_recovery_pending  # Such a state changes without a new slot.
        is_fresh = latest.digest and latest.slot == self._state.applied
        is_cooling_down = latest.digest and self._clock.seconds() < self._cooldown_until
        if self._is_stopped or is_fresh or is_cooling_down or not may_compute:
            return succeed(latest)
        deferred: Deferred[StateHash] = Deferred()
        self._waiters.append(deferred)
        if self._builder is None:
            self._builder = self._state.begin_snapshot()
            self._pending_coverage = self._coverage()
            self._started_at = self._clock.seconds()
            self._busy_s = 0.0
            self._clock.callLater(0, self._step, self._state.applied)
        return deferred

    def stop(self) -> None:
        """Cancel the computation, and give waiting callers the previous hash."""
        self._is_stopped = True
        self._builder = None
        self._notify_waiters()

    def _step(self, previous_applied: Slot) -> None:
        """Hash one chunk. `previous_applied` is the applied slot when this step was scheduled."""
        builder = self._builder
        if builder is None:
            return
        if builder.is_abandoned:
            self._builder = None
            self._notify_waiters()
            return
        started_at = self._clock.seconds()
        chunk = builder.next_chunk()  # Takes at most a few milliseconds.
        now = self._clock.seconds()
        elapsed_s = min(now - started_at, CHUNK_TIME_MAX_S)
        self._busy_s += elapsed_s
        if chunk is not None:
            if now - self._started_at >= WAIT_TIMEOUT_S:
                self._notify_waiters()
            is_busy = self._state.applied != previous_applied
            self._clock.callLater(COOLDOWN_FACTOR * elapsed_s if is_busy else 0, self._step, self._state.applied)
            return
        self._latest = StateHash(builder.slot, builder.digest(), self._pending_coverage)
        self._builder = None
        self._cooldown_until = self._started_at + (1 + COOLDOWN_FACTOR) * self._busy_s
        self._notify_waiters()

    def _notify_waiters(self) -> None:
        waiters, self._waiters = self._waiters, []
        for deferred in waiters:
            deferred.callback(self._latest)

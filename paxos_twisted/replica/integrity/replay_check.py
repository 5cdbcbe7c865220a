"""Verification that a restart reproduces the results of the commands that it replays.

::

    snapshot ──── applied commands ────> ReplayChecksum ── later commands ──> crash
    snapshot ──── the same commands ───> compare ──> serve, or stop

The checksum is stored with writes that happen anyway, so a busy node does no extra I/O. It covers only commands that a
restart can replay without peers, so verification never waits for the network.

Until the comparison, the node reveals nothing of its state and stores nothing that derives from it. Its votes do not
depend on the application, so after a mismatch the previous code can resume from the same data directory.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.records import ReplayChecksum
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.replica.config import RecoveredState
from paxos_twisted.statemachine.effects import ReplayMismatchError
from paxos_twisted.statemachine.replicated_state import ReplicatedState

IDLE_WRITE_DELAY_MS = 300
"""Time after which a checksum gets a write of its own. An idle engine usually writes its `adu` before that."""


class ReplayVerifier:
    """Comparer of the replay after a restart with the stored checksum.

    Args:
        recovered: Provides the stored checksum and the engine.
        state: The state that was restored from the snapshot.
        apply_queue: The queue through which the log is replayed.
        on_mismatch: Called instead of applying any further command.
    """

    def __init__(
        self,
        recovered: RecoveredState,
        state: ReplicatedState,
        apply_queue: ApplyQueue,
        on_mismatch: Callable[[ReplayMismatchError], None],
    ) -> None:
        self._is_comparing = False
        self._expected = recovered.replay_checksum
        self._engine = recovered.engine
        self._partial_order_engine = recovered.partial_order_engine
        self._state = state
        self._apply_queue = apply_queue
        self._on_mismatch = on_mismatch

    def is_pending(self, is_engine_running: bool) -> bool:
        """Return whether a comparison is yet to pass. Without the engine, there is no replay to compare."""
        return self._is_comparing or (is_engine_running and self._expected is not None)

    @property
    def is_waiting_to_start(self) -> bool:
        """Whether there is a checksum to compare, and `start` has not been called."""
        return self._expected is not None

    def start(self) -> None:
        """Schedule the comparison. Call this just before taking the engine's first output. Later calls do nothing."""
        expected = self._expected
        state = self._state
        if expected is None:
            return
        self._expected = None
        # The checksum covers the commands after one particular snapshot. If the node crashed after storing a newer
        # snapshot or epoch, the replay covers other commands, and a comparison would stop a correct node.
        if (expected.epoch, expected.snapshot) != (state.epoch, state.checksum_base.snapshot):
            return
        if self._partial_order_engine is not None and expected.executed:
            # After a restart, EPaxos may execute independent commands in another order. Its first commands would then
            # not be the ones that the checksum covers, and a correct replay would fail the comparison.
            self._partial_order_engine.execute_only(expected.executed)
        if state.applied <= expected.slot <= self._engine.adu:  # Otherwise, records have been lost to corruption.
            self._is_comparing = True
            self._apply_queue.call_after(expected.slot - state.applied, partial(self._compare, expected))

    def on_installed(self) -> None:
        """Cancel the comparison, because a peer's snapshot has replaced the replayed state."""
        self._is_comparing = False

    def _compare(self, expected: ReplayChecksum) -> None:
        base = self._state.checksum_base
        if base.subtract_from(self._state.checksum) == expected.checksum:
            self._is_comparing = False
        else:
            self._on_mismatch(ReplayMismatchError(base.slot + 1, expected.slot))


class _Mark(NamedTuple):
    slot: Slot
    checksum: int
    executed: bytes


class ChecksumRecorder:
    """Source of the `ReplayChecksum` records that accompany a node's writes."""

    def __init__(self, recovered: RecoveredState, state: ReplicatedState, apply_queue: ApplyQueue) -> None:
        self._engine = recovered.engine
        self._partial_order_engine = recovered.partial_order_engine
        self._state = state
        self._apply_queue = apply_queue
        self._epoch = state.epoch
        self._applied: _Mark | None = None
        self._written: _Mark | None = None
        self._written_base = state.checksum_base
        self._now_ms = 0
        self._current_at_ms = 0  # The time at which the written checksum was last up to date.
        self._delay_ms = IDLE_WRITE_DELAY_MS

    def on_decided(self) -> None:
        """Take a checksum once the commands that the engine has just delivered are applied."""
        executed = b"" if self._partial_order_engine is None else self._partial_order_engine.executed_set()
        if executed is not None:
            self._apply_queue.call_when_applied(partial(self._mark, executed))

    def _mark(self, executed: bytes) -> None:
        self._applied = _Mark(self._state.applied, self._state.checksum, executed)

    def on_tick(self, now_ms: int) -> None:
        """Record the monotonic time."""
        self._now_ms = now_ms

    def on_stopping(self) -> None:
        """Write every further checksum immediately, because no later write may come to carry it."""
        self._delay_ms = 0

    def take_record(self, is_writing: bool) -> ReplayChecksum | None:
        """Return a new checksum if there is one, and if it can join a write or has waited long enough for one."""
        mark = self._applied
        base = self._state.checksum_base
        if mark is not None and mark.slot > self._engine.recorded_adu:
            # A restart replays only up to `recorded_adu`. It would skip a checksum for a later slot, and so would serve
            # a wrong replay that the previous checksum could have detected.
            mark = self._written
        if mark is None or (mark is self._written and base is self._written_base):
            self._current_at_ms = self._now_ms
            return None
        if not is_writing and self._now_ms - self._current_at_ms < self._delay_ms:
            return None
        self._written = mark
        self._written_base = base
        self._current_at_ms = self._now_ms
        return ReplayChecksum(self._epoch, base.snapshot, mark.slot, base.subtract_from(mark.checksum), mark.executed)

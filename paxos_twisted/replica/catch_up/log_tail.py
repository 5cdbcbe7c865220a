"""An in-memory buffer of recently decided runs, for learners and `paxosctl archive`."""

from bisect import bisect_right
from hashlib import sha256
from typing import NamedTuple

from paxos_twisted.common.limits import TAIL_BYTES_MAX, TAIL_REPLY_BYTES
from paxos_twisted.common.types import NO_NODE, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.replica.catch_up.learner_throttle import LearnerThrottle
from paxos_twisted.replica.durability.join_guard import JoinGuard
from paxos_twisted.statemachine.replicated_state import ReplicatedState

RUN_OVERHEAD_BYTES = 200
"""Estimated memory use of a run, excluding its commands."""

EVICTION_DIVISOR = 16
"""Divisor that sets the eviction batch size: a full buffer drops the oldest 1/16 of its runs."""

TimedRun = tuple[int, DecidedRun]
"""A run with its decision time, in milliseconds on the node's monotonic clock."""

LogPosition = tuple[str, Slot]
"""A log ID and a slot in that log."""


class TailPage(NamedTuple):
    """One page of the runs decided after a requested slot."""

    runs: list[TimedRun]
    """The runs. The first may start at or before the requested slot."""
    is_complete: bool
    """Whether the page reaches the end of the applied log."""
    next_position: LogPosition | None = None
    """The position after which to resume reading, or None to continue in the same log."""


class ClosedLog(NamedTuple):
    """The retained tail of a previous epoch's log."""

    log_id: str
    after: Slot
    """The slot after which all runs are retained."""
    runs: list[TimedRun]
    size: int
    next_start_slot: Slot
    """The starting slot of the next epoch's log."""


class LogTail:
    """A size-limited buffer of the runs decided by this process, with their decision times.

    Older runs cannot be served from disk, because the log does not store those times.

    A slot number is meaningful only together with a log ID. With a totally ordered engine, all nodes share one log per
    epoch. Otherwise each process has its own, and starts a new one when it installs a snapshot. All nodes begin an
    epoch with the same state, so that position always has a shared ID.
    """

    def __init__(self, after: Slot, join_guard: JoinGuard, state: ReplicatedState) -> None:
        self.closed_logs: tuple[ClosedLog, ...] = ()
        """The tails of previous epochs, oldest first. Each continues in the next, and the last in this log."""
        self.learners = LearnerThrottle()
        self._base_slot = after  # All runs after this slot are retained.
        self._join_guard = join_guard
        self._state = state
        self._reset_count = 0
        self._runs: list[TimedRun] = []
        self._bytes = 0

    @property
    def log_id(self) -> str:
        """The ID of the current log."""
        return self._make_log_id(
            "" if self._state.is_ordered else f"{self._join_guard.process_nonce} {self._reset_count}"
        )

    def _make_log_id(self, scope: str) -> str:
        name = f"{self._state.epoch} {self._join_guard.metadata.initial_members} {scope}"
        return sha256(name.encode()).hexdigest()[:32]

    def add(self, now_ms: int, run: DecidedRun) -> None:
        """Append a run, evicting old runs if the buffer is full."""
        if run.slot <= self._base_slot:
            return
        self._runs.append((now_ms, run))
        self._bytes += len(run.body) + RUN_OVERHEAD_BYTES
        self.learners.on_written(len(run.body) + RUN_OVERHEAD_BYTES)
        if self._bytes > TAIL_BYTES_MAX and (count := self._count_evictable()):
            self._bytes -= sum(len(evicted.body) + RUN_OVERHEAD_BYTES for _, evicted in self._runs[:count])
            self._base_slot = _get_last_slot(self._runs[count - 1])
            del self._runs[:count]

    def on_applied(self, run: DecidedRun, checksum: int) -> None:
        """Attach the checksum of its effects to a run, so that learners and restores can verify their replay."""
        runs = self._runs
        if runs and run.slot > self._base_slot:  # Otherwise it has been evicted.
            index = -1 if runs[-1][1] is run else bisect_right(runs, run.slot - 1, key=_get_last_slot)
            runs[index] = runs[index][0], DecidedRun(run.slot, run.count, run.body, checksum)

    def _count_evictable(self) -> int:
        """Return the number of oldest runs to evict, sparing those that a learner needs."""
        count = len(self._runs) // EVICTION_DIVISOR + 1
        retain_after = self.learners.retain_after
        return count if retain_after is None else bisect_right(self._runs, retain_after, hi=count, key=_get_last_slot)

    def reset(self, after: Slot) -> None:
        """Clear the buffer after installing a snapshot that ends at slot `after`."""
        self._base_slot = after
        self._reset_count += 1
        self._runs.clear()
        self._bytes = 0

    @property
    def first_slot(self) -> Slot:
        """The first slot that has not been evicted."""
        return self._base_slot + 1

    @property
    def last_slot(self) -> Slot:
        """The last decided slot known to the tail."""
        return _get_last_slot(self._runs[-1]) if self._runs else self._base_slot

    def fits_since(self, slot: Slot, bytes_max: int) -> bool:
        """Return whether all runs after `slot` are retained and occupy at most `bytes_max` bytes."""
        runs = self.get_runs_after(slot)
        return runs is not None and sum(len(run.body) + RUN_OVERHEAD_BYTES for run in runs) <= bytes_max

    def get_runs_after(self, slot: Slot) -> list[DecidedRun] | None:
        """Return the runs after `slot`, or None if some of them have been discarded."""
        if slot < self._base_slot:
            return None
        return [run for _, run in self._runs[bisect_right(self._runs, slot, key=_get_last_slot) :]]

    def close_epoch(self, last_slot: Slot, next_start_slot: Slot) -> tuple[ClosedLog, ...]:
        """Return the closed logs that the next epoch's tail inherits, ending this one at `last_slot`."""
        # Later runs were decided after the reconfiguration and never applied. An archive that included them would
        # contain commands that never took effect in this epoch [rule 32].
        runs = self._runs[: bisect_right(self._runs, last_slot, key=lambda timed_run: timed_run[1].slot)]
        closed_logs = [*self.closed_logs, ClosedLog(self.log_id, self._base_slot, runs, self._bytes, next_start_slot)]
        while len(closed_logs) > 1 and sum(closed_log.size for closed_log in closed_logs) > TAIL_BYTES_MAX:
            del closed_logs[0]
        return tuple(closed_logs)

    def has_ended_since(self, time_ms: int) -> bool:
        """Return whether a previous epoch's last run was decided at or after `time_ms`."""
        return any(closed_log.runs[-1][0] >= time_ms for closed_log in self.closed_logs if closed_log.runs)

    def read_page(self, log_id: str, slot: Slot, learner: NodeId = NO_NODE) -> TailPage | None:
        """Return a page of the applied runs after `slot`, or None if that position is unknown or evicted.

        If `learner` is given, the remaining runs are retained for it.
        """
        for index, closed_log in enumerate(self.closed_logs, 1):
            if log_id == closed_log.log_id and slot >= closed_log.after:
                runs, is_complete = _slice_page(closed_log.runs, slot)
                next_log_id = self.closed_logs[index].log_id if index < len(self.closed_logs) else self._make_log_id("")
                return TailPage(
                    runs,
                    is_complete=False,
                    next_position=(next_log_id, closed_log.next_start_slot) if is_complete else None,
                )
        is_epoch_start = log_id == self._make_log_id("") and slot == self._base_slot and not self._reset_count
        # A reader whose position was evicted would silently skip the commands in between. A position from another log
        # is no better. Two EPaxos nodes execute commands in different orders, so a learner that continued from one
        # node's slot 100 in the other's log would miss some commands and apply others twice.
        if slot < self._base_slot or not (log_id == self.log_id or is_epoch_start):
            return None
        # Only applied runs are served. A run that is merely decided may follow a reconfiguration and be discarded.
        runs, is_complete = _slice_page(self._runs, slot, self._state.applied)
        if learner != NO_NODE and is_complete:
            self.learners.track(learner, slot)
        elif learner != NO_NODE:
            self.learners.on_sent(learner, slot, sum(len(run.body) + RUN_OVERHEAD_BYTES for _, run in runs))
        return TailPage(
            runs,
            is_complete,
            None if log_id == self.log_id else (self.log_id, _get_last_slot(runs[-1]) if runs else slot),
        )


def _slice_page(timed_runs: list[TimedRun], slot: Slot, last_slot: Slot | None = None) -> tuple[list[TimedRun], bool]:
    """Return one page of the runs after `slot` and up to `last_slot`, and whether it contains them all."""
    runs: list[TimedRun] = []
    size = 0
    for index in range(bisect_right(timed_runs, slot, key=_get_last_slot), len(timed_runs)):
        timed_run = timed_runs[index]
        if last_slot is not None and _get_last_slot(timed_run) > last_slot:
            break
        if size > TAIL_REPLY_BYTES:
            return runs, False
        runs.append(timed_run)
        size += len(timed_run[1].body) + RUN_OVERHEAD_BYTES
    return runs, True


def _get_last_slot(timed_run: TimedRun) -> Slot:
    _, run = timed_run
    return Slot(run.slot + run.count - 1)

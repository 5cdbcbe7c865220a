"""An in-memory buffer of recently decided runs, for learners and `paxosctl archive`."""

from bisect import bisect_right
from hashlib import sha256
from typing import NamedTuple

from paxos_twisted.common.limits import TAIL_ANSWER_BYTES, TAIL_BYTES_MAX
from paxos_twisted.common.types import NO_NODE, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.replica.join_guard import Participation
from paxos_twisted.replica.learner_throttle import Learners
from paxos_twisted.statemachine.replicated_state import ReplicatedState

RUN_BYTES = 200
"""Estimated memory use of a run, excluding its commands."""

PORTION = 16
"""Reciprocal of the fraction of runs evicted at once."""

Dated = tuple[int, DecidedRun]
"""A run with its decision time, in milliseconds on the node's monotonic clock."""

Place = tuple[str, Slot]
"""A log ID and a slot in that log."""


class Behind(NamedTuple):
    """One page of the runs decided after a requested slot."""

    runs: list[Dated]
    """The runs. The first may start at or before the requested slot."""
    is_all: bool
    """Whether the page reaches the end of the applied log."""
    next: Place | None = None
    """The position after which to resume reading, or None to continue in the same log."""


class Ended(NamedTuple):
    """The retained tail of a previous epoch's log."""

    log: str
    after: Slot
    """The slot after which all runs are retained."""
    runs: list[Dated]
    size: int
    begins: Slot
    """The starting slot of the next epoch's log."""


class Tail:
    """A size-limited buffer of the runs decided by this process, with their decision times.

    Older runs cannot be served from disk, because the log does not store those times.

    A slot number is meaningful only together with a log ID. With a totally ordered engine, all nodes share one log per
    epoch. Otherwise each process has its own, and starts a new one when it installs a snapshot. All nodes begin an
    epoch with the same state, so that position always has a shared ID.
    """

    def __init__(self, after: Slot, participation: Participation, state: ReplicatedState) -> None:
        self.ended: tuple[Ended, ...] = ()
        """The tails of previous epochs, oldest first. Each continues in the next, and the last in this log."""
        self.learners = Learners()
        self._after = after  # All runs after this slot are retained.
        self._participation = participation
        self._state = state
        self._beginnings = 0
        self._runs: list[Dated] = []
        self._bytes = 0

    @property
    def log(self) -> str:
        """The ID of the current log."""
        return self._name("" if self._state.is_ordered else f"{self._participation.process} {self._beginnings}")

    def _name(self, owner: str) -> str:
        name = f"{self._state.epoch} {self._participation.standing.founders} {owner}"
        return sha256(name.encode()).hexdigest()[:32]

    def add(self, now_ms: int, run: DecidedRun) -> None:
        """Append a run, evicting old runs if the buffer is full."""
        if run.slot <= self._after:
            return
        self._runs.append((now_ms, run))
        self._bytes += len(run.body) + RUN_BYTES
        self.learners.on_written(len(run.body) + RUN_BYTES)
        if self._bytes > TAIL_BYTES_MAX and (count := self._spare_runs()):
            self._bytes -= sum(len(gone.body) + RUN_BYTES for _, gone in self._runs[:count])
            self._after = _end(self._runs[count - 1])
            del self._runs[:count]

    def _spare_runs(self) -> int:
        """Return the number of oldest runs to evict, sparing those that a learner needs."""
        count, needed = len(self._runs) // PORTION + 1, self.learners.needed
        return count if needed is None else bisect_right(self._runs, needed, hi=count, key=_end)

    def begin(self, after: Slot) -> None:
        """Clear the buffer after installing a snapshot that ends at slot `after`."""
        self._after = after
        self._beginnings += 1
        self._runs.clear()
        self._bytes = 0

    @property
    def last(self) -> Slot:
        """The last decided slot known to the tail."""
        return _end(self._runs[-1]) if self._runs else self._after

    def fits_since(self, slot: Slot, bytes_max: int) -> bool:
        """Return whether all runs after `slot` are retained and occupy at most `bytes_max` bytes."""
        runs = self.since(slot)
        return runs is not None and sum(len(run.body) + RUN_BYTES for run in runs) <= bytes_max

    def since(self, slot: Slot) -> list[DecidedRun] | None:
        """Return the runs after `slot`, or None if some of them have been discarded."""
        if slot < self._after:
            return None
        return [run for _, run in self._runs[bisect_right(self._runs, slot, key=_end) :]]

    def end(self, last: Slot, begins: Slot) -> tuple[Ended, ...]:
        """Return the closed logs that the next epoch's tail inherits, ending this one at `last_slot`."""
        # Later runs were never applied.
        runs = self._runs[: bisect_right(self._runs, last, key=lambda dated: dated[1].slot)]
        ended = [*self.ended, Ended(self.log, self._after, runs, self._bytes, begins)]
        while len(ended) > 1 and sum(one.size for one in ended) > TAIL_BYTES_MAX:
            del ended[0]
        return tuple(ended)

    def has_ended_since(self, time_ms: int) -> bool:
        """Return whether a previous epoch's last run was decided at or after `time_ms`."""
        return any(one.runs[-1][0] >= time_ms for one in self.ended if one.runs)

    def behind(self, log: str, slot: Slot, learner: NodeId = NO_NODE) -> Behind | None:
        """Return a page of the applied runs after `slot`, or None if that position is unknown or evicted.

        If `learner` is given, the remaining runs are retained for it.
        """
        for index, one in enumerate(self.ended, 1):
            if log == one.log and slot >= one.after:
                runs, is_all = _some(one.runs, slot)
                name = self.ended[index].log if index < len(self.ended) else self._name("")
                return Behind(runs, is_all=False, next=(name, one.begins) if is_all else None)
        is_beginning = log == self._name("") and slot == self._after and not self._beginnings
        if slot < self._after or not (log == self.log or is_beginning):
            return None
        runs, is_all = _some(self._runs, slot, self._state.applied)
        if learner != NO_NODE and is_all:
            self.learners.begin(learner, slot)
        elif learner != NO_NODE:
            self.learners.on_given(learner, slot, sum(len(run.body) + RUN_BYTES for _, run in runs))
        return Behind(runs, is_all, None if log == self.log else (self.log, _end(runs[-1]) if runs else slot))


def _some(dated: list[Dated], slot: Slot, last: Slot | None = None) -> tuple[list[Dated], bool]:
    """Return one page of the runs after `slot` and up to `last_slot`, and whether it contains them all."""
    runs: list[Dated] = []
    size = 0
    for index in range(bisect_right(dated, slot, key=_end), len(dated)):
        one = dated[index]
        if last is not None and _end(one) > last:
            break
        if size > TAIL_ANSWER_BYTES:
            return runs, False
        runs.append(one)
        size += len(one[1].body) + RUN_BYTES
    return runs, True


def _end(dated: Dated) -> Slot:
    _, run = dated
    return Slot(run.slot + run.count - 1)

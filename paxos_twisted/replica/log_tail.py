"""The end of the log: what was decided here last, for learners and for whoever archives it (`paxosctl archive`)."""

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
"""What a run takes beside its commands."""

PORTION = 16
"""This part of all runs goes at once."""

Dated = tuple[int, DecidedRun]
"""When a run was decided, in milliseconds of the node's monotonic clock; and the run."""

Place = tuple[str, Slot]
"""The name of a log, and a slot in it."""


class Behind(NamedTuple):
    """What was decided behind a slot."""

    runs: list[Dated]
    """The first may begin earlier."""
    is_all: bool
    """There was nothing more."""
    next: Place | None = None
    """It goes on behind this place; None: in the same log."""


class Ended(NamedTuple):
    """What is left of a log that has ended with its epoch."""

    log: str
    after: Slot
    """Everything behind this slot is here."""
    runs: list[Dated]
    size: int
    begins: Slot
    """Where the log of the next epoch begins."""


class Tail:
    """The runs of this process, as long as there is room. What is older has no date: the log does not say when.

    A slot means something only in a log with a name. Where all replicas apply all commands in one order, all nodes have
    the same one. Otherwise each process has its own, until it installs a snapshot; but all begin an epoch with the same
    state, so that place has a name that all know. With its epoch a log ends.
    """

    def __init__(self, after: Slot, participation: Participation, state: ReplicatedState) -> None:
        self.ended: tuple[Ended, ...] = ()
        """The logs that this process had before, the oldest first; each goes on in the next one, the last in this."""
        self.learners = Learners()
        self._after = after  # everything behind this slot is here
        self._participation = participation
        self._state = state
        self._beginnings = 0
        self._runs: list[Dated] = []
        self._bytes = 0

    @property
    def log(self) -> str:
        """The name of the log."""
        return self._name("" if self._state.is_ordered else f"{self._participation.process} {self._beginnings}")

    def _name(self, owner: str) -> str:
        name = f"{self._state.epoch} {self._participation.standing.founders} {owner}"
        return sha256(name.encode()).hexdigest()[:32]

    def add(self, now_ms: int, run: DecidedRun) -> None:
        """The next run."""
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
        """How many of the oldest runs may go now."""
        count, needed = len(self._runs) // PORTION + 1, self.learners.needed
        return count if needed is None else bisect_right(self._runs, needed, hi=count, key=_end)

    def begin(self, after: Slot) -> None:
        """The state was replaced by the one after this slot."""
        self._after = after
        self._beginnings += 1
        self._runs.clear()
        self._bytes = 0

    @property
    def last(self) -> Slot:
        """The last slot of which it knows."""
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
        """The epoch has ended with slot `last`, and the next one begins behind `begins`: what its tail must know."""
        runs = self._runs[: bisect_right(self._runs, last, key=lambda dated: dated[1].slot)]  # the rest is void
        ended = [*self.ended, Ended(self.log, self._after, runs, self._bytes, begins)]
        while len(ended) > 1 and sum(one.size for one in ended) > TAIL_BYTES_MAX:
            del ended[0]
        return tuple(ended)

    def has_ended_since(self, time_ms: int) -> bool:
        """Whether an epoch has ended here since then."""
        return any(one.runs[-1][0] >= time_ms for one in self.ended if one.runs)

    def behind(self, log: str, slot: Slot, learner: NodeId = NO_NODE) -> Behind | None:
        """What was applied behind a slot of a log, or its beginning; None: it is not here, or not all of it. For a
        `learner` the rest is kept."""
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
    """The runs behind a slot, up to the last one that is applied, and whether these are all; or as many as fit into one
    answer."""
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

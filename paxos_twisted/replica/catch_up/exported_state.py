"""Snapshots and log segments in the form in which they move between logs, nodes and archives."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.records import SnapshotCompleteRecord
from paxos_twisted.protocol.command import ApplicationVersion
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest

UNKNOWN_TIME_MS: Final = 0
"""The decision time of the runs that a node replays from its disk, which it does before its first tick."""


class InitialState(NamedTuple):
    """The snapshot from which a restored cluster or a new epoch starts."""

    snapshot: SnapshotCompleteRecord
    chunks: Iterable[bytes]
    """The chunks of the snapshot. They can be iterated repeatedly, but need not be in memory."""
    format: int = LATEST_FORMAT
    """Cluster format version."""
    application_version: ApplicationVersion | None = None


def make_initial_state(state: ReplicatedState) -> InitialState:
    """Serialize `state` as the starting point of a new log."""
    chunks = list(iter_snapshot_chunks(state))
    return InitialState(
        SnapshotCompleteRecord(state.applied, len(chunks), compute_snapshot_digest(state.applied, chunks)),
        chunks,
        state.application.format,
        state.application_version,
    )


def stream_initial_state(state: ReplicatedState) -> InitialState:
    """Like `make_initial_state`, but serialize `state` whenever the chunks are iterated. It must not change meanwhile.

    If the rows are large, the list of chunks would take as much memory as the state itself.
    """
    builder = state.begin_snapshot()
    chunk_count = sum(1 for _ in iter(builder.next_chunk, None))
    snapshot = SnapshotCompleteRecord(state.applied, chunk_count, builder.digest())
    chunks = _StateChunks(state, snapshot.digest)
    return InitialState(snapshot, chunks, state.application.format, state.application_version)


class _StateChunks:
    def __init__(self, state: ReplicatedState, digest: str) -> None:
        self._state = state
        self._digest = digest

    def __iter__(self) -> Iterator[bytes]:
        builder = self._state.begin_snapshot()
        yield from iter(builder.next_chunk, None)
        assert builder.digest() == self._digest, "the state has changed, so the chunks must not be committed"


def make_recovery_state(state: ReplicatedState) -> InitialState:
    """Serialize `state` as the start of a new cluster incarnation, whose nodes will call `StateMachine.on_recovery`.

    Every procedure that can lose acknowledged writes must use this, and store the result under a new storage ID.
    Suppose that a lock service issues fencing token 7, and is then restored from a backup that ends at token 5. Unless
    the application is told of the recovery, it issues token 7 again, and two clients hold the same token.
    """
    state.settings.is_recovery_pending = True
    state.applied = max(state.applied, Slot(0))  # Storage takes a snapshot of `NO_SLOT` for the absence of one.
    return make_initial_state(state)


class LogSegment(msgspec.Struct, array_like=True, frozen=True, tag="segment"):
    """Consecutive runs that were applied after `slot`."""

    log_id: str
    """ID of the log that `slot` refers to. See `paxos_twisted.replica.catch_up.log_tail`."""
    slot: Slot
    now_ms: int
    """Time at which the node produced the segment, on its monotonic clock."""
    runs: list[tuple[int, DecidedRun]]
    """The runs with their decision times, on the clock of `now_ms` or `UNKNOWN_TIME_MS`.

    The first may start at or before `slot`.
    """
    is_complete: bool
    """Whether the segment reaches the end of the applied log."""
    next_position: tuple[str, Slot] | None = None
    """The `(log ID, slot)` after which to continue if the log changes, as it does after a reconfiguration."""

    @property
    def last_slot(self) -> Slot:
        """The last slot of the runs, or `slot` if there are none."""
        return Slot(self.runs[-1][1].slot + self.runs[-1][1].count - 1) if self.runs else self.slot

    @property
    def end_position(self) -> tuple[str, Slot]:
        """The `(log ID, slot)` after which the next segment starts."""
        return self.next_position or (self.log_id, self.last_slot)

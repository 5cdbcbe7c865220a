"""Write-ahead log records. The storage layer numbers, checksums and recovers them, and engines interpret them.

Each log record has a `RecordHeader` that must survive corruption of the record itself. It identifies the slots on which
the node must abstain until the record is repaired. [Protocol-Aware Recovery, section 3.3]
"""

import msgspec

from paxos_twisted.common.types import NO_ROUND, NO_SLOT, NodeId, Round, Slot
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.protocol.command import ApplicationVersion


class RecordHeader(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The slots and round that a record applies to. `slot` is `NO_SLOT` if it applies to no particular slot."""

    slot: Slot = NO_SLOT
    count: int = 0
    rnd: Round = NO_ROUND


class PromiseRecord(msgspec.Struct, array_like=True, tag=1, frozen=True, gc=False):
    """The acceptor's promise for round `rnd` [Paxos Made Simple, 2.2, phase 1b]."""

    rnd: Round

    @property
    def header(self) -> RecordHeader:
        """A header with the round only, so that the promise survives corruption of the record."""
        return RecordHeader(rnd=self.rnd)


class VoteRecord(msgspec.Struct, array_like=True, tag=2, frozen=True, gc=False):
    """The acceptor's promise for `rnd` and its vote for `count` slots [Paxos Made Simple, 2.2, phase 2b]."""

    rnd: Round
    slot: Slot
    count: int
    values: bytes
    adu: Slot
    """The end of the decided prefix at the time of writing.

    The decided value of each slot in the prefix is in the snapshot or in the latest record for that slot.
    """

    @property
    def header(self) -> RecordHeader:
        """The slots and the round of the vote."""
        return RecordHeader(self.slot, self.count, self.rnd)


class DecisionRecord(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False):
    """Decided values that this node did not vote for in the deciding round or a higher one.

    Suppose that this node voted for x in round 1, and then learns that round 2 decided y. Without this record, a
    restart would find x as the latest value of a slot below `adu`, and would replay it as decided.
    """

    slot: Slot
    count: int
    values: bytes

    @property
    def header(self) -> RecordHeader:
        """A header with the slots only, because a decision has no round."""
        return RecordHeader(self.slot, self.count)


class AduRecord(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False):
    """A marker that all slots up to `adu` are decided and stored locally. See `VoteRecord.adu`."""

    adu: Slot

    @property
    def header(self) -> RecordHeader:
        """An empty header, because losing this record does not affect safety."""
        return RecordHeader()


class SnapshotChunkRecord(msgspec.Struct, array_like=True, tag=6, frozen=True, gc=False):
    """One chunk of the snapshot at `slot`. It takes effect only with a `SnapshotCompleteRecord`."""

    slot: Slot
    index: int
    data: bytes


class SnapshotCompleteRecord(msgspec.Struct, array_like=True, tag=7, frozen=True, gc=False):
    """A marker that all chunks of the snapshot at `slot` are written, so it replaces the previous snapshot."""

    slot: Slot
    chunk_count: int
    digest: str


class TruncationRecord(msgspec.Struct, array_like=True, tag=8, frozen=True, gc=False):
    """An instruction to delete the log records that apply only to slots up to `slot`.

    A durable snapshot covers those slots, and later records repeat any other state to retain, such as the promised
    round.
    """

    slot: Slot


class EpochTransitionRecord(msgspec.Struct, array_like=True, tag=9, frozen=True, gc=False, forbid_unknown_fields=True):
    """The boundary between the logs of two epochs.

    All earlier log records are deleted. The snapshot is retained, and `runs` covers the slots from there to the
    reconfiguration command, so the new epoch can start without waiting for a new snapshot. [rule 34]
    """

    snapshot: Slot
    runs: tuple[tuple[Slot, int, bytes], ...]
    """Tuples of `(first slot, count, encoded commands)`."""
    metadata: NodeMetadata
    """The node's metadata in the new epoch."""
    format_versions: tuple[int, int] | None = None
    """The format versions of the old data and of the new log, or None if both match the data directory."""
    previous_application_version: ApplicationVersion | None = None
    """The application version that wrote the snapshot and applied `runs`."""
    checksum: int = 0
    """The checksum of the effects of `runs`."""


class ReplayChecksum(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The checksum of the effects of the commands between a snapshot and `slot`. It replaces the previous one.

    It is stored in the log end marker.
    """

    epoch: int
    snapshot: str
    """A prefix of the snapshot's digest, or "" if the commands start from the empty state."""
    slot: Slot
    checksum: int
    executed: bytes
    """The set of applied commands, if `slot` is only a count. See `PartialOrderEngine.executed_set`."""


class AppendRecord(msgspec.Struct, array_like=True, tag=20, frozen=True, gc=False):
    """Primary-backup: values appended at `slot` by the primary of view `view_number`."""

    view_number: int
    slot: Slot
    count: int
    values: bytes
    adu: Slot
    """The end of the committed prefix at the time of writing. See `VoteRecord.adu`."""

    @property
    def header(self) -> RecordHeader:
        """The slots, with the view number in place of a round."""
        return RecordHeader(self.slot, self.count, self.view_number)


class ViewEnteredRecord(msgspec.Struct, array_like=True, tag=21, frozen=True, gc=False):
    """Primary-backup: this node has entered view `view_number`.

    Entries of earlier views from slot `stop` onward are discarded. The new primary does not have them, so they cannot
    have been committed.
    """

    view_number: int
    members: tuple[NodeId, ...]
    """The primary, followed by its backups in order of succession."""
    nonce: int
    stop: Slot | None
    """None if the record only restates the current view before compaction.

    Repeating the original `stop` would make a restart discard the entries that the node has acknowledged in this view.
    """

    @property
    def header(self) -> RecordHeader:
        """A header with the view number only."""
        return RecordHeader(rnd=self.view_number)


class ViewLogRecord(msgspec.Struct, array_like=True, tag=22, frozen=True, gc=False):
    """Primary-backup: a record of the embedded Multi-Paxos instance that decides views."""

    record: PromiseRecord | VoteRecord | DecisionRecord | AduRecord

    @property
    def header(self) -> RecordHeader:
        """A header without slots, so the engine must rewrite the view state before it compacts the log."""
        return RecordHeader()


class ViewSnapshotRecord(msgspec.Struct, array_like=True, tag=23, frozen=True, gc=False):
    """Primary-backup: a snapshot of the view log, which replaces its compacted records.

    It holds the view as of `slot`, along with this node's promise and its later votes.
    """

    slot: Slot
    view_number: int
    members: tuple[NodeId, ...]
    nonce: int
    rnd: Round
    votes: tuple[tuple[Slot, int, Round, bytes], ...] = ()
    """Tuples of `(slot, count, round, values)` for the votes after `slot`."""

    @property
    def header(self) -> RecordHeader:
        """A header without slots, so the engine must rewrite the view state before it compacts the log."""
        return RecordHeader()


class InstanceRecord(msgspec.Struct, array_like=True, tag=9, frozen=True, gc=False, forbid_unknown_fields=True):
    """EPaxos: the state of one instance. It supersedes earlier records for that instance."""

    position: Slot
    """The local execution position at the time of writing: the number of executed commands minus one.

    A record written before a snapshot's position can be deleted if the snapshot covers its instance.
    """
    replica: int
    slot: Slot
    status: int
    bal: int
    vbal: int
    deps: tuple[int, ...]
    seq: int
    is_noop: bool
    init_deps: tuple[int, ...] | None
    init_seq: int
    count: int
    values: bytes | None
    """The encoded commands, or None if they are unknown or stored in an earlier record."""

    @property
    def header(self) -> RecordHeader:
        """A header with the position in place of a slot, for compaction."""
        return RecordHeader(self.position, 1)


class CommitBatchRecord(msgspec.Struct, array_like=True, tag=10, frozen=True, gc=False):
    """EPaxos: a batch of commit decisions."""

    position: Slot
    """The local execution position. See `InstanceRecord.position`."""
    commits: tuple[tuple[int, Slot, int, bool, tuple[int, ...]], ...]
    """Tuples of `(replica, slot, seq, is_noop, deps)`."""

    @property
    def header(self) -> RecordHeader:
        """A header with the position in place of a slot, for compaction."""
        return RecordHeader(self.position, 1)


class DepsPromiseRecord(msgspec.Struct, array_like=True, tag=11, frozen=True, gc=False):
    """EPaxos: a promise to raise the dependencies of every newly pre-accepted instance to at least `deps`."""

    position: Slot
    """The local execution position. See `InstanceRecord.position`."""
    deps: tuple[int, ...]
    """One slot per replica."""

    @property
    def header(self) -> RecordHeader:
        """A header with the position in place of a slot, for compaction."""
        return RecordHeader(self.position, 1)


LogRecord = (
    PromiseRecord
    | VoteRecord
    | DecisionRecord
    | AduRecord
    | AppendRecord
    | ViewEnteredRecord
    | ViewLogRecord
    | ViewSnapshotRecord
    | InstanceRecord
    | CommitBatchRecord
    | DepsPromiseRecord
)
"""The records that the storage layer numbers and keeps in order."""

Record = (
    LogRecord
    | SnapshotChunkRecord
    | SnapshotCompleteRecord
    | TruncationRecord
    | NodeMetadata
    | EpochTransitionRecord
    | ReplayChecksum
)


def payload_size(record: Record) -> int:
    """Return the size in bytes of a record's commands, which approximates the size of the record."""
    return len(getattr(record, "values", None) or b"")

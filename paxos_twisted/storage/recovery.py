"""Crash and corruption recovery, free of I/O so that the SQLite store and the simulator can share it.

Recovery must never lose or invent a promise or a vote. [Protocol-Aware Recovery, FAST 2018; rules 51 to 53] Each
record's header is therefore stored twice::

    rows          …  [16 | header of 15 | record]   [17 | header of 16 | record]
    end marker    [seq 17 | header of 17 | count | snapshot slot]

The cases are:

- A row after the end marker is an unacknowledged torn write, and is discarded. If rows and the marker are written in
  one transaction, this cannot happen and indicates corruption.
- A missing or corrupt row up to the end marker may have been acknowledged. The copy of its header preserves the
  promised round and identifies its slots. Multi-Paxos abstains from those slots until they are repaired. The other
  engines do not start: see `RecoveryResult.require_intact`.
- If that copy or the end marker is lost, the node's promises are unknown and it must not start.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_ROUND, NO_SLOT, Slot
from paxos_twisted.consensus.node_metadata import NodeMetadata, extract_backup_digest
from paxos_twisted.consensus.records import (
    EpochTransitionRecord,
    LogRecord,
    RecordHeader,
    SnapshotCompleteRecord,
)
from paxos_twisted.statemachine.applications.versions import ApplicationVersionError
from paxos_twisted.statemachine.effects import ReplayMismatchError
from paxos_twisted.statemachine.replay import replay
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import Chunk, SnapshotError, compute_snapshot_digest
from paxos_twisted.storage.checksum import ChecksumCodec, LogEndMarker, get_row_crc
from paxos_twisted.storage.errors import ChecksumError, StorageCorruptError
from paxos_twisted.storage.truncation import TruncationIndex


class StoredChunk(msgspec.Struct, frozen=True, gc=False):
    """A snapshot chunk as read from disk, not yet verified."""

    slot: Slot
    index: int
    data: Chunk
    crc: int


class StoredRows(NamedTuple):
    """The encoded contents of a store. `end_marker` and `snapshot` must have been written atomically."""

    rows: Iterable[tuple[int, bytes]]
    """The `(sequence number, row)` pairs in ascending order, omitting rows that could not be read."""
    end_marker: bytes | None
    snapshot: bytes | None
    chunks: Iterable[StoredChunk]
    """Stored chunks, including at least those that belong to `snapshot`."""
    is_atomic: bool = False
    """Whether rows and the end marker are written in one transaction, which rules out torn writes."""
    metadata: bytes | None = None
    """The encoded node metadata, or None if it was never written."""
    transition: bytes | None = None


class RecoveryResult(msgspec.Struct, frozen=True, kw_only=True):
    """The verified contents of a store after recovery."""

    storage_id: str
    """Random ID generated when the data directory was initialized."""
    last_seq: int
    """Sequence number of the last record. It never decreases for a given data directory."""
    records: list[LogRecord]
    """All readable records, oldest first."""
    lost_headers: list[RecordHeader]
    """Headers of the unreadable records, oldest first.

    The node has promised each header's `rnd`. It must abstain from their slots until it learns the decided values from
    a peer or a later snapshot.
    """
    snapshot: SnapshotCompleteRecord | None
    """The verified durable snapshot, or None if there is none or it is corrupt."""
    chunks: list[Chunk]
    """The chunks of `snapshot`."""
    lost_snapshot_slot: Slot | None
    """The slot covered by an unreadable snapshot, or None if no snapshot was lost.

    The log may be compacted up to this slot, so the node cannot serve until a peer sends a snapshot that includes it.
    """
    findings: list[str]
    """A human-readable message for each problem found."""
    metadata: NodeMetadata
    """The node's join state and its records of its peers."""
    truncation_index: TruncationIndex
    """Index of the log rows for later compaction. Internal to the store."""
    end_marker: LogEndMarker
    """The extent of the log. Internal to the store."""
    transition: EpochTransitionRecord | None = None
    """If `snapshot` is from the previous epoch, the commands that lead from it to the start of this log."""
    torn_record_count: int = 0
    """The number of records discarded because their write was torn and never acknowledged."""

    @property
    def floor(self) -> Slot:
        """The highest slot that may be absent from the log."""
        return max(self.end_marker.snapshot, self.metadata.epoch_base_slot)

    @property
    def current_snapshot(self) -> SnapshotCompleteRecord | None:
        """The snapshot if it belongs to the current epoch, and otherwise None."""
        return self.snapshot if self.transition is None else None

    @property
    def is_blank(self) -> bool:
        """Whether the node has never joined and holds at most a restored backup, so nothing depends on its settings."""
        if self.last_seq > 0 or self.lost_snapshot_slot is not None or self.metadata.has_joined:
            return False
        return self.snapshot is None or self.snapshot.digest == extract_backup_digest(self.storage_id)

    @property
    def is_removed(self) -> bool:
        """Whether the epoch excludes this data directory. Engine state in its snapshot is then only for the members."""
        members = self.metadata.members
        return bool(members) and all(member.storage_id != self.storage_id for member in members)

    @property
    def is_damaged(self) -> bool:
        """Whether a record or the snapshot is lost. A torn write is not damage."""
        return bool(self.lost_headers) or self.lost_snapshot_slot is not None

    def require_intact(self) -> None:
        """Raise `StorageCorruptError` if the store is damaged, for an engine that cannot repair it [rule 52]."""
        if self.is_damaged:
            raise StorageCorruptError(self.findings)

    def restore_state(self, state: ReplicatedState) -> None:
        """Load the snapshot and any epoch transition into `state`, so that `records` can be replayed on it.

        This consumes `chunks`, so that the state is not in memory twice.

        Raises:
            SnapshotError: The snapshot is intact but cannot be decoded by this version.
            ApplicationVersionError: The data was written by application code that is not installed.
            ReplayMismatchError: The transition had other effects than originally. The state is loaded nevertheless.
        """
        version = self.metadata.application_version
        is_unused = not (self.metadata.epoch or self.last_seq) and self.floor == NO_SLOT
        if self.transition is not None:
            state.activate_version(self.transition.previous_application_version)
        elif not is_unused or (
            self.metadata.initial_members and not state.installed_versions.describe_incompatibility(version)
        ):
            # Otherwise, no result depends on the version yet, so a node that started with the wrong code can be fixed.
            state.activate_version(version)
        state.enter_incarnation(self.metadata.cluster_incarnation)
        if self.transition is not None and self.transition.format_versions is not None:
            state.application.format, _ = self.transition.format_versions
        if self.snapshot is not None:
            state.install(self.snapshot.slot, _drain(self.chunks), self.snapshot.digest)
        if self.transition is not None:
            state.start_epoch(self.metadata.epoch - 1)
            for run in self.transition.runs:
                replay(state, *run)
            assert state.reconfiguration is not None
            state.finish_epoch(state.reconfiguration)
            assert state.applied == self.metadata.epoch_base_slot
        state.start_epoch(self.metadata.epoch)
        active = state.application.version
        if obstacle := state.installed_versions.describe_obstacle(active, active, state.application.format):
            raise ApplicationVersionError(obstacle)
        base = state.checksum_base
        if self.transition is not None and self.transition.checksum != base.subtract_from(state.checksum):
            raise ReplayMismatchError(base.slot + 1, state.applied)


def _drain(chunks: list[Chunk]) -> Iterator[Chunk]:
    chunks.reverse()
    while chunks:
        yield chunks.pop()


def make_post_transition_result(storage_id: str, last_seq: int, metadata: NodeMetadata) -> RecoveryResult:
    """Build the recovery result for a node that has just switched epochs and kept its state in memory."""
    return RecoveryResult(
        storage_id=storage_id,
        last_seq=last_seq,
        records=[],
        lost_headers=[],
        snapshot=None,
        chunks=[],
        lost_snapshot_slot=None,
        findings=[],
        metadata=metadata,
        truncation_index=TruncationIndex(last_seq + 1),
        end_marker=LogEndMarker(last_seq),
    )


def recover(stored: StoredRows, codec: ChecksumCodec, limits: Limits = LIMITS) -> RecoveryResult:
    """Verify and decode the contents of a store.

    Args:
        stored: The rows as read from disk.
        codec: The data directory's codec.
        limits: Resource limits.

    Returns:
        The usable records and snapshot, and a description of anything that was lost.

    Raises:
        StorageCorruptError: The node's promises and votes cannot be determined.
    """
    if stored.end_marker is None:
        raise StorageCorruptError(["the log end marker is missing, so records may have been lost"])
    try:
        end_marker = codec.decode_end_marker(stored.end_marker)
    except ChecksumError as error:
        raise StorageCorruptError([f"the log end marker {error}, so records may have been lost"]) from error
    try:
        metadata = NodeMetadata() if stored.metadata is None else codec.decode_metadata(stored.metadata)
    except ChecksumError as error:
        raise StorageCorruptError([f"the node metadata {error}"]) from error
    metadata_crc = get_row_crc(stored.metadata or b"")
    if end_marker.commit_no and end_marker.metadata_crc != metadata_crc:
        raise StorageCorruptError(["the node metadata and the log end marker disagree: one of them is stale"])
    chunks_by_index = {chunk.index: chunk for chunk in stored.chunks if chunk.slot == end_marker.snapshot}
    snapshot, chunks, snapshot_error = _read_snapshot(stored.snapshot, chunks_by_index, end_marker, codec)
    transition = None
    if end_marker.snapshot < metadata.epoch_base_slot and not snapshot_error:
        try:
            transition = codec.decode_transition(stored.transition or b"")
        except ChecksumError as error:
            snapshot = None
            chunks = []
            snapshot_error = f"the epoch transition record {error}"
    scanner = _LogScanner(end_marker, codec, snapshot.slot if snapshot else NO_SLOT, limits)
    scanner.scan(stored.rows, stored.is_atomic, allow_stale_rows=metadata.epoch > 0)
    if scanner.fatal_errors:
        raise StorageCorruptError(scanner.fatal_errors)
    if not (scanner.lost_headers or snapshot_error):  # After damage, the engine decides what it can do without.
        scanner.truncation_index.resume(end_marker.deletable_count)
    return RecoveryResult(
        storage_id=codec.store_header.storage_id,
        last_seq=end_marker.seq,
        records=scanner.records,
        lost_headers=scanner.lost_headers,
        snapshot=snapshot,
        chunks=chunks,
        lost_snapshot_slot=max(end_marker.snapshot, metadata.epoch_base_slot) if snapshot_error else None,
        findings=[*scanner.findings, *([snapshot_error] if snapshot_error else [])],
        metadata=metadata,
        truncation_index=scanner.truncation_index,
        end_marker=msgspec.structs.replace(end_marker, metadata_crc=metadata_crc),
        transition=transition,
        torn_record_count=scanner.torn_record_count,
    )


class _LogScanner:
    """Single-pass verifier of log rows, in ascending order."""

    def __init__(self, end_marker: LogEndMarker, codec: ChecksumCodec, snapshot_slot: Slot, limits: Limits) -> None:
        self.end_marker = end_marker
        self.snapshot_slot = snapshot_slot
        self.codec = codec
        self.records: list[LogRecord] = []
        self.lost_headers: list[RecordHeader] = []
        self.findings: list[str] = []
        self.torn_record_count = 0
        self.fatal_errors: list[str] = []
        self.truncation_index = TruncationIndex(end_marker.first_seq, limits.truncate_rows)
        # All records below `_next_seq` have been scanned. If the last one was unreadable, `_pending_error` holds the
        # reason until the next row supplies its header. Otherwise its copy must equal `_expected_header`.
        self._next_seq = end_marker.first_seq
        self._pending_error: str | None = None
        self._expected_header: RecordHeader | None = None
        self._unrecoverable: list[int] = []  # Consecutive unreadable records whose header copies are also lost.

    def scan(self, rows: Iterable[tuple[int, bytes]], is_atomic: bool, *, allow_stale_rows: bool) -> None:
        """Scan all rows. If `allow_stale_rows`, rows left over from a previous epoch are not reported."""
        stale_seqs = []
        torn_seqs = []
        for seq, row in rows:
            if seq < self.end_marker.first_seq:
                stale_seqs.append(seq)
            elif seq > self.end_marker.seq:
                torn_seqs.append(seq)
            else:
                self._skip_to(seq)
                try:
                    previous, record = self.codec.decode_record(row, seq)
                except ChecksumError as error:
                    self._on_unreadable(str(error))
                else:
                    self._on_readable(previous, record, len(row))
        self._skip_to(self.end_marker.seq + 1)
        if self.end_marker.count:
            self._on_header_copy(self.end_marker.header, "the log end marker")
        if stale_seqs and not allow_stale_rows:
            self.findings.append(
                f"deleted {_format_records(stale_seqs[0], stale_seqs[-1])}: left over from an earlier truncation"
            )
        if torn_seqs and is_atomic:
            self.fatal_errors.append(
                f"found {_format_records(torn_seqs[0], torn_seqs[-1])} after the last record, "
                f"{self.end_marker.seq}, although writes are atomic: the log end marker is stale"
            )
        elif torn_seqs:
            self.torn_record_count = len(torn_seqs)
            self.findings.append(
                f"discarded {_format_records(torn_seqs[0], torn_seqs[-1])}: torn write that was never acknowledged"
            )

    def _skip_to(self, seq: int) -> None:
        while self._next_seq < seq:
            self._on_unreadable("is missing")

    def _on_readable(self, previous: RecordHeader, record: LogRecord, size: int) -> None:
        if self._next_seq > self.end_marker.first_seq:
            self._on_header_copy(previous, f"record {self._next_seq}")
        header = record.header
        self.records.append(record)
        self.truncation_index.append(self._next_seq, header, size)
        self._expected_header = header
        self._next_seq += 1

    def _on_unreadable(self, reason: str) -> None:
        if self._pending_error is not None:
            self._unrecoverable.append(self._next_seq - 1)
        self._pending_error = reason
        self._expected_header = None
        self._next_seq += 1

    def _on_header_copy(self, header: RecordHeader, source: str) -> None:
        """Use the header copy found in `source` to verify or identify the previous record."""
        seq = self._next_seq - 1
        if self._unrecoverable:
            copies = "the copy of its header" if len(self._unrecoverable) == 1 else "the copies of their headers"
            self.fatal_errors.append(
                f"neither {_format_records(self._unrecoverable[0], self._unrecoverable[-1])} nor {copies} can be read"
            )
            self._unrecoverable.clear()
        if self._pending_error is not None:
            self.lost_headers.append(header)
            self.truncation_index.append(seq, header, 0)
            self.findings.append(
                f"record {seq} {self._pending_error}. {_describe_loss(header, self.snapshot_slot)} "
                f"(copy of its header in {source})"
            )
            self._pending_error = None
        elif self._expected_header is not None and header != self._expected_header:
            self.fatal_errors.append(
                f"record {seq} and the copy of its header in {source} disagree: one of them is stale"
            )


def _read_snapshot(
    row: bytes | None, chunks_by_index: dict[int, StoredChunk], end_marker: LogEndMarker, codec: ChecksumCodec
) -> tuple[SnapshotCompleteRecord | None, list[Chunk], str]:
    """Return the verified snapshot, its chunks and an error message, which is "" on success."""
    if end_marker.snapshot == NO_SLOT:
        return None, [], ""
    name = f"the snapshot of slot {end_marker.snapshot}"
    if row is None:
        return None, [], f"the descriptor of {name} is missing"
    try:
        snapshot = codec.decode_snapshot(row)
    except ChecksumError as error:
        return None, [], f"the descriptor of {name} {error}"
    if snapshot.slot != end_marker.snapshot:
        return None, [], f"the descriptor of {name} is for slot {snapshot.slot} instead"
    chunks: list[Chunk] = []
    for index in range(snapshot.chunk_count):
        chunk = chunks_by_index.get(index)
        if chunk is None:
            return None, [], f"chunk {index} of {snapshot.chunk_count} of {name} is missing"
        if chunk.crc != codec.compute_chunk_crc(snapshot.slot, index, chunk.data):
            return None, [], f"chunk {index} of {snapshot.chunk_count} of {name} has an invalid checksum"
        chunks.append(chunk.data)
    try:
        digest = compute_snapshot_digest(snapshot.slot, chunks)
    except SnapshotError as error:
        return None, [], str(error)
    if digest != snapshot.digest:
        return None, [], f"{name} does not match its digest"
    return snapshot, chunks, ""


def format_slots(header: RecordHeader) -> str:
    """Format a header's slot range, such as "slot 7" or "slots 7 to 9"."""
    if header.count == 1:
        return f"slot {header.slot}"
    return f"slots {header.slot} to {header.slot + header.count - 1}"


def _format_records(first: int, last: int) -> str:
    return f"record {first}" if first == last else f"records {first} to {last}"


def _describe_loss(header: RecordHeader, snapshot_slot: Slot) -> str:
    if header.count:
        # EPaxos records also have no round, whether or not their instance is committed.
        vote = f"a vote in round {header.rnd}" if header.rnd != NO_ROUND else "a decision (or an EPaxos vote)"
        if header.slot + header.count - 1 <= snapshot_slot:
            return f"It contained {vote} for {format_slots(header)}, which the snapshot of slot {snapshot_slot} covers"
        return f"It contained {vote} for {format_slots(header)}"
    if header.rnd != NO_ROUND:
        return f"It contained the promise for round {header.rnd}"
    return "It applied to no slot or round"

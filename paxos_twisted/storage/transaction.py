"""Planning of commits, kept separate from their execution so that they can be retried on a full disk.

Sequence numbers, checksums and compaction are all determined here. SQLite only executes the result.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple, get_args

from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.records import (
    EpochTransitionRecord,
    LogRecord,
    Record,
    ReplayChecksum,
    SnapshotChunkRecord,
    SnapshotCompleteRecord,
    TruncationRecord,
    payload_size,
)
from paxos_twisted.storage.checksum import ChecksumCodec, LogEndMarker, encode_store_header, get_row_crc
from paxos_twisted.storage.recovery import RecoveryResult

LOG_RECORD_TYPES = frozenset(get_args(LogRecord))
"""Record types that are appended to the log and have a sequence number."""


class Write(NamedTuple):
    """The records of one call to `submit`."""

    number: int
    records: Sequence[Record]
    size: int
    """Approximate size of the commands and chunks in bytes."""


class Transaction:
    """The encoded rows and deletions of one commit."""

    __slots__ = (
        "chunks",
        "commit_no",
        "delete_chunks",
        "delete_through_seq",
        "end_marker",
        "metadata",
        "rows",
        "seq",
        "size",
        "snapshot",
        "store_header",
        "transition",
        "write_no",
    )

    def __init__(self) -> None:
        self.write_no = 0
        """Number of the last write included, or 0 if the transaction only deletes."""
        self.commit_no = 0
        self.seq = 0
        """Sequence number of the last log record after the commit."""
        self.rows: list[tuple[int, bytes]] = []
        self.chunks: list[tuple[Slot, int, bytes, int]] = []
        self.snapshot: bytes | None = None
        self.metadata: bytes | None = None
        self.transition: bytes | None = None
        """The encoded epoch transition record, empty bytes to clear it, or None to leave it unchanged."""
        self.store_header: bytes | None = None
        """The new store header, if an epoch transition sets the format version."""
        self.delete_through_seq = 0
        """Sequence number up to which log rows are deleted, or 0 for none."""
        self.delete_chunks: list[tuple[Slot, int]] = []
        self.end_marker = b""
        """The encoded `LogEndMarker` after the commit."""
        self.size = 0

    @property
    def is_single_append(self) -> bool:
        """Whether the transaction only appends a single record, which is the common case."""
        return len(self.rows) == 1 and not (
            self.chunks
            or self.snapshot is not None
            or self.metadata is not None
            or self.delete_through_seq
            or self.delete_chunks
        )


class TransactionPlanner:
    """Builder of transactions, which tracks the database contents as of the last planned commit.

    Args:
        codec: The data directory's codec.
        recovered: The result of recovery.
        stored_chunks: The `(slot, index)` of every chunk in the database, including those of a corrupt snapshot.
    """

    def __init__(
        self, codec: ChecksumCodec, recovered: RecoveryResult, stored_chunks: Iterable[tuple[Slot, int]]
    ) -> None:
        self.codec = codec
        self.commit_no = recovered.end_marker.commit_no
        self.seq = recovered.last_seq
        self.snapshot_slot = recovered.end_marker.snapshot
        # Snapshots below this slot are discarded as redundant. A lost snapshot may be replaced by one at the same slot
        # but not by an earlier one, because the log may be compacted up to that slot.
        self._min_snapshot_slot = max(self.snapshot_slot + (recovered.lost_snapshot_slot is None), recovered.floor)
        self._epoch_base_slot = recovered.metadata.epoch_base_slot
        self._header = recovered.end_marker.header
        self._wall_time_ms = recovered.end_marker.wall_time_ms
        self._metadata_crc = recovered.end_marker.metadata_crc
        self._replay_checksum = recovered.end_marker.replay_checksum
        self._truncation_index = recovered.truncation_index
        self._chunks: dict[Slot, set[int]] = {}  # Chunk indexes of the durable and staged snapshots.
        for slot, index in stored_chunks:
            self._chunks.setdefault(slot, set()).add(index)
        self._obsolete_chunks: dict[tuple[Slot, int], None] = {}  # Chunks of superseded or aborted snapshots.

    @property
    def has_pending_deletes(self) -> bool:
        """Whether obsolete rows or chunks remain to be deleted."""
        return bool(self._obsolete_chunks) or not self._truncation_index.is_done

    def plan(self, writes: Iterable[Write], wall_time_ms: int = 0, *, may_delete: bool = True) -> Transaction:
        """Plan a commit of `writes` and one batch of pending deletes. Plans must be committed in order."""
        transaction = Transaction()
        rows = transaction.rows
        encode_record = self.codec.encode_record
        append = self._truncation_index.append
        seq = self.seq
        header = self._header
        for write in writes:
            first_seq = seq + 1
            for record in write.records:
                if type(record) in LOG_RECORD_TYPES:
                    seq += 1
                    row = encode_record(seq, header, record)  # type: ignore[arg-type]
                    header = record.header  # type: ignore[union-attr]
                    append(seq, header, len(row))
                    rows.append((seq, row))
                    transaction.size += len(row)
                    if payload_size(record):
                        self._wall_time_ms = wall_time_ms
                elif type(record) is ReplayChecksum:
                    self._replay_checksum = record
                elif type(record) is SnapshotChunkRecord:
                    self._add_chunk(transaction, record)
                elif type(record) is SnapshotCompleteRecord:
                    self._commit_snapshot(transaction, record)
                elif type(record) is NodeMetadata:
                    transaction.metadata = self.codec.encode_metadata(record)
                elif type(record) is EpochTransitionRecord:
                    self._switch_epoch(transaction, record, seq)
                    encode_record = self.codec.encode_record
                else:
                    assert type(record) is TruncationRecord
                    # Truncating a slot that no durable snapshot covers would lose it permanently.
                    assert record.slot <= self.snapshot_slot, (
                        f"truncation at {record.slot} beyond snapshot {self.snapshot_slot}"
                    )
                    self._truncation_index.truncate(record.slot, first_seq)
            transaction.write_no = write.number
        self.seq = seq
        self._header = header
        self.commit_no += 1
        transaction.commit_no = self.commit_no
        transaction.seq = seq
        if transaction.metadata is not None:
            self._metadata_crc = get_row_crc(transaction.metadata)
        may_delete = may_delete and not transaction.transition  # Keep the epoch transition fast.
        if may_delete and not self._truncation_index.is_done:
            transaction.delete_through_seq = self._truncation_index.next_batch(2 * transaction.size)
        if may_delete and self._obsolete_chunks:
            chunk = next(iter(self._obsolete_chunks))
            del self._obsolete_chunks[chunk]
            transaction.delete_chunks.append(chunk)
        count = seq - self._truncation_index.obsolete_seq
        end_marker = LogEndMarker(
            seq=seq,
            header=header,
            count=count,
            snapshot=self.snapshot_slot,
            wall_time_ms=self._wall_time_ms,
            commit_no=self.commit_no,
            metadata_crc=self._metadata_crc,
            replay_checksum=self._replay_checksum,
            deletable_count=self._truncation_index.deletable_count,
        )
        transaction.end_marker = self.codec.encode_end_marker(end_marker)
        return transaction

    def _add_chunk(self, transaction: Transaction, chunk: SnapshotChunkRecord) -> None:
        if chunk.slot < self._min_snapshot_slot:
            return
        if not chunk.index:  # Only one snapshot is staged at a time, so a first chunk aborts the previous one.
            self._schedule_deletion([slot for slot in self._chunks if slot not in (chunk.slot, self.snapshot_slot)])
        self._chunks.setdefault(chunk.slot, set()).add(chunk.index)
        self._obsolete_chunks.pop((chunk.slot, chunk.index), None)
        crc = self.codec.compute_chunk_crc(chunk.slot, chunk.index, chunk.data)
        transaction.chunks.append((chunk.slot, chunk.index, chunk.data, crc))
        transaction.size += len(chunk.data)

    def _commit_snapshot(self, transaction: Transaction, snapshot: SnapshotCompleteRecord) -> None:
        if snapshot.slot < self._min_snapshot_slot:
            return
        written = self._chunks.get(snapshot.slot, set())
        assert written >= set(range(snapshot.chunk_count)), (
            f"snapshot {snapshot.slot}: not all {snapshot.chunk_count} chunks are written"
        )
        transaction.snapshot = self.codec.encode_snapshot(snapshot)
        if self.snapshot_slot < self._epoch_base_slot:
            transaction.transition = b""
        self.snapshot_slot = snapshot.slot
        self._min_snapshot_slot = snapshot.slot + 1
        self._schedule_deletion([slot for slot in self._chunks if slot != snapshot.slot])

    def _switch_epoch(self, transaction: Transaction, transition: EpochTransitionRecord, seq: int) -> None:
        self._min_snapshot_slot = self._epoch_base_slot = transition.metadata.epoch_base_slot
        assert transition.snapshot == self.snapshot_slot < self._epoch_base_slot, (
            f"invalid epoch transition from snapshot {self.snapshot_slot}"
        )
        if transition.format_versions is not None:
            self.codec = ChecksumCodec(*self.codec.store_header[1:], transition.format_versions[1])
            transaction.store_header = encode_store_header(self.codec.store_header)
        transaction.transition = self.codec.encode_transition(transition)
        transaction.metadata = self.codec.encode_metadata(transition.metadata)
        self._truncation_index.clear(seq)

    def _schedule_deletion(self, slots: Iterable[Slot]) -> None:
        """Schedule the chunks of the snapshots at `slots` for incremental deletion."""
        for slot in sorted(slots):
            self._obsolete_chunks.update(dict.fromkeys((slot, index) for index in sorted(self._chunks.pop(slot))))

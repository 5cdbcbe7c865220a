"""Planning of commits, kept separate from their execution so that they can be retried on a full disk.

Sequence numbers, checksums and compaction are all determined here. SQLite only executes the result.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple, get_args

from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.node_metadata import Standing
from paxos_twisted.consensus.records import (
    Bridge,
    LogRecord,
    Record,
    SnapshotPiece,
    SnapshotTaken,
    Truncated,
    size_of_values,
)
from paxos_twisted.storage.checksum import Last, Seal, seal_about
from paxos_twisted.storage.recovery import Recovered

LOG_RECORDS = frozenset(get_args(LogRecord))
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
        "about",
        "bridge",
        "delete_pieces",
        "delete_rows",
        "last",
        "pieces",
        "rows",
        "seq",
        "size",
        "standing",
        "taken",
        "write_no",
    )

    def __init__(self) -> None:
        self.write_no = 0
        """Number of the last write included, or 0 if the transaction only deletes."""
        self.seq = 0
        """Sequence number of the last log record after the commit."""
        self.rows: list[tuple[int, bytes]] = []
        self.pieces: list[tuple[Slot, int, bytes, int]] = []
        self.taken: bytes | None = None
        self.standing: bytes | None = None
        self.bridge: bytes | None = None
        """The encoded epoch transition record, empty bytes to clear it, or None to leave it unchanged."""
        self.about: bytes | None = None
        """The new store header, if an epoch transition sets the format version."""
        self.delete_rows = 0
        """Sequence number up to which log rows are deleted, or 0 for none."""
        self.delete_pieces: list[tuple[Slot, int]] = []
        self.last = b""
        """The encoded `LogEndMarker` after the commit."""
        self.size = 0

    @property
    def is_one_row(self) -> bool:
        """Whether the transaction only appends a single record, which is the common case."""
        return len(self.rows) == 1 and not (
            self.pieces or self.taken is not None or self.standing is not None or self.delete_rows or self.delete_pieces
        )


class Planner:
    """Builder of transactions, which tracks the database contents as of the last planned commit.

    Args:
        codec: The data directory's codec.
        recovered: The result of recovery.
        stored_chunks: The `(slot, index)` of every chunk in the database, including those of a corrupt snapshot.
    """

    def __init__(self, seal: Seal, recovered: Recovered, old_pieces: Iterable[tuple[Slot, int]]) -> None:
        self.seal = seal
        self.seq = recovered.last_seq
        self.snapshot = recovered.last.snapshot
        # Snapshots below this slot are discarded as redundant. A lost snapshot may be replaced by one at the same slot
        # but not by an earlier one, because the log may be compacted up to that slot.
        self._lowest = max(self.snapshot + (recovered.snapshot_lost is None), recovered.floor)
        self._begins = recovered.standing.begins
        self._header = recovered.last.header
        self._date_ms = recovered.last.date_ms
        self._prefix = recovered.prefix
        self._pieces: dict[Slot, set[int]] = {}  # Chunk indexes of the durable and staged snapshots.
        for slot, index in old_pieces:
            self._pieces.setdefault(slot, set()).add(index)
        self._leftovers: dict[tuple[Slot, int], None] = {}  # Chunks of superseded or aborted snapshots.

    @property
    def has_leftovers(self) -> bool:
        """Whether obsolete rows or chunks remain to be deleted."""
        return bool(self._leftovers) or not self._prefix.is_done

    def plan(self, writes: Iterable[Write], date_ms: int = 0, *, may_delete: bool = True) -> Transaction:
        """Plan a commit of `writes` and one batch of pending deletes. Plans must be committed in order."""
        transaction = Transaction()
        rows, seal, append = transaction.rows, self.seal.seal, self._prefix.append
        seq, header = self.seq, self._header
        for write in writes:
            first = seq + 1
            for record in write.records:
                if type(record) in LOG_RECORDS:
                    seq += 1
                    row = seal(seq, header, record)  # type: ignore[arg-type]
                    header = record.header  # type: ignore[union-attr]
                    append(seq, header, len(row))
                    rows.append((seq, row))
                    transaction.size += len(row)
                    if size_of_values(record):
                        self._date_ms = date_ms
                elif type(record) is SnapshotPiece:
                    self._add_piece(transaction, record)
                elif type(record) is SnapshotTaken:
                    self._take(transaction, record)
                elif type(record) is Standing:
                    transaction.standing = self.seal.seal_standing(record)
                elif type(record) is Bridge:
                    self._cross(transaction, record, seq)
                    seal = self.seal.seal
                else:
                    assert type(record) is Truncated
                    # Truncating a slot that no durable snapshot covers would lose it permanently.
                    assert record.slot <= self.snapshot, f"truncation at {record.slot} beyond snapshot {self.snapshot}"
                    self._prefix.truncate(record.slot, first)
            transaction.write_no = write.number
        self.seq, self._header = seq, header
        transaction.seq = seq
        may_delete = may_delete and not transaction.bridge  # Keep the epoch transition fast.
        if may_delete and not self._prefix.is_done:
            transaction.delete_rows = self._prefix.next_portion(2 * transaction.size)
        if may_delete and self._leftovers:
            piece = next(iter(self._leftovers))
            del self._leftovers[piece]
            transaction.delete_pieces.append(piece)
        last = Last(seq, header, seq - self._prefix.gone, self.snapshot, self._date_ms)
        transaction.last = self.seal.seal_last(last)
        return transaction

    def _add_piece(self, transaction: Transaction, piece: SnapshotPiece) -> None:
        if piece.slot < self._lowest:
            return
        if not piece.index:  # Only one snapshot is staged at a time, so a first chunk aborts the previous one.
            self._delete([slot for slot in self._pieces if slot not in (piece.slot, self.snapshot)])
        self._pieces.setdefault(piece.slot, set()).add(piece.index)
        self._leftovers.pop((piece.slot, piece.index), None)
        crc = self.seal.piece_crc(piece.slot, piece.index, piece.data)
        transaction.pieces.append((piece.slot, piece.index, piece.data, crc))
        transaction.size += len(piece.data)

    def _take(self, transaction: Transaction, taken: SnapshotTaken) -> None:
        if taken.slot < self._lowest:
            return
        written = self._pieces.get(taken.slot, set())
        assert written >= set(range(taken.pieces)), f"snapshot {taken.slot}: not all {taken.pieces} pieces are written"
        transaction.taken = self.seal.seal_taken(taken)
        if self.snapshot < self._begins:
            transaction.bridge = b""
        self.snapshot = taken.slot
        self._lowest = taken.slot + 1
        self._delete([slot for slot in self._pieces if slot != taken.slot])

    def _cross(self, transaction: Transaction, bridge: Bridge, seq: int) -> None:
        self._lowest = self._begins = bridge.standing.begins
        assert bridge.snapshot == self.snapshot < self._begins, f"no bridge from snapshot {self.snapshot}"
        if bridge.formats is not None:
            self.seal = Seal(*self.seal.about[1:], bridge.formats[1])
            transaction.about = seal_about(self.seal.about)
        transaction.bridge = self.seal.seal_bridge(bridge)
        transaction.standing = self.seal.seal_standing(bridge.standing)
        self._prefix.clear(seq)

    def _delete(self, slots: Iterable[Slot]) -> None:
        """Schedule the chunks of the snapshots at `slots` for incremental deletion."""
        for slot in sorted(slots):
            self._leftovers.update(dict.fromkeys((slot, index) for index in sorted(self._pieces.pop(slot))))

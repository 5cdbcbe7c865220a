"""One commit, planned: everything that a transaction will contain, so that it can be repeated when the disk was full.

Numbering, sealing and truncation are decided here; SQLite only sees the result.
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
"""The types of records that get a number."""


class Write(NamedTuple):
    """What was submitted at once."""

    number: int
    records: Sequence[Record]
    size: int
    """Bytes of commands and pieces, roughly."""


class Transaction:
    """The rows of one commit, sealed."""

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
        """The last write in it; 0: none, it only deletes."""
        self.seq = 0
        """Number of the last record of the log after it."""
        self.rows: list[tuple[int, bytes]] = []
        self.pieces: list[tuple[Slot, int, bytes, int]] = []
        self.taken: bytes | None = None
        self.standing: bytes | None = None
        self.bridge: bytes | None = None
        """Empty: it is needed no more."""
        self.about: bytes | None = None
        """Only with a bridge: the format changes."""
        self.delete_rows = 0
        """Delete the rows up to this number; 0: none."""
        self.delete_pieces: list[tuple[Slot, int]] = []
        self.last = b""
        """Says how far the log goes after it, see `paxos_twisted.storage.checksum.Last`."""
        self.size = 0

    @property
    def is_one_row(self) -> bool:
        """It adds one record to the log and does nothing else: the usual case."""
        return len(self.rows) == 1 and not (
            self.pieces or self.taken is not None or self.standing is not None or self.delete_rows or self.delete_pieces
        )


class Planner:
    """Knows what the database will hold once everything planned so far is committed."""

    def __init__(self, seal: Seal, recovered: Recovered, old_pieces: Iterable[tuple[Slot, int]]) -> None:
        """`old_pieces` are all pieces in the database, of the durable snapshot or of one that is lost."""
        self.seal = seal
        self.seq = recovered.last_seq
        self.snapshot = recovered.last.snapshot
        # A snapshot below this slot is not kept: it adds nothing to the durable one. In place of a lost one the same
        # slot will do, but none below: the log may have been truncated up to there.
        self._lowest = max(self.snapshot + (recovered.snapshot_lost is None), recovered.floor)
        self._begins = recovered.standing.begins
        self._header = recovered.last.header
        self._date_ms = recovered.last.date_ms
        self._prefix = recovered.prefix
        self._pieces: dict[Slot, set[int]] = {}  # of the durable snapshot and of those in the making
        for slot, index in old_pieces:
            self._pieces.setdefault(slot, set()).add(index)
        self._leftovers: dict[tuple[Slot, int], None] = {}  # pieces of snapshots that were replaced or given up

    @property
    def has_leftovers(self) -> bool:
        """Something is still to be deleted, in the next commits."""
        return bool(self._leftovers) or not self._prefix.is_done

    def plan(self, writes: Iterable[Write], date_ms: int = 0, *, may_delete: bool = True) -> Transaction:
        """Plan the next commit: these writes, and one portion of what may be deleted. Plans are committed in order."""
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
                    # A slot that no durable snapshot covers would be gone for ever.
                    assert record.slot <= self.snapshot, f"truncation at {record.slot} beyond snapshot {self.snapshot}"
                    self._prefix.truncate(record.slot, first)
            transaction.write_no = write.number
        self.seq, self._header = seq, header
        transaction.seq = seq
        may_delete = may_delete and not transaction.bridge  # clients wait for it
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
        if not piece.index:  # one is in the making at a time: with its first piece the one before is given up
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
        """Let the pieces of these snapshots go, a few with each commit."""
        for slot in sorted(slots):
            self._leftovers.update(dict.fromkeys((slot, index) for index in sorted(self._pieces.pop(slot))))

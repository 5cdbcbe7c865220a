"""Incremental log compaction, which deletes rows in batches to keep each commit short.

Only a prefix of the log is deleted: the longest one in which no row refers to a slot above the truncation point. The
log thus stays contiguous and no row has to be reread. To save memory, the highest slot so far is tracked per block of
rows.
"""

from collections import deque

from paxos_twisted.common.limits import LIMITS, TRUNCATE_BYTES
from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.consensus.records import RecordHeader


class _Block:
    __slots__ = ("last_seq", "max_slot", "rows", "size")

    def __init__(self, max_slot: Slot) -> None:
        self.last_seq = 0
        self.max_slot = max_slot  # Highest slot in this block or any earlier one.
        self.rows = 0
        self.size = 0


class TruncationIndex:
    """In-memory summary of the retained log rows, in blocks of at most `rows_max` rows."""

    __slots__ = ("_blocks", "_cleared_seq", "_rows_max", "_target_seq", "deleted_seq")

    def __init__(self, first_seq: int = 1, rows_max: int = LIMITS.truncate_rows) -> None:
        self._rows_max = rows_max
        self.deleted_seq = first_seq - 1
        """Sequence number up to which rows have been released for deletion. It never decreases."""
        self._target_seq = self.deleted_seq  # Rows up to here are deletable. Always >= deleted_seq.
        self._cleared_seq = 0
        self._blocks: deque[_Block] = deque()

    def append(self, seq: int, header: RecordHeader, size: int) -> None:
        """Add row `seq`, which must directly follow the previous row and is `size` bytes long."""
        blocks = self._blocks
        if blocks:
            block = blocks[-1]
            if block.rows == self._rows_max or block.size >= TRUNCATE_BYTES:
                block = _Block(block.max_slot)
                blocks.append(block)
        else:
            block = _Block(NO_SLOT)
            blocks.append(block)
        last_slot = header.slot + header.count - 1
        if last_slot > block.max_slot:  # noqa: PLR1730  # runs for every row, and max() is four times slower
            block.max_slot = last_slot
        block.last_seq = seq
        block.rows += 1
        block.size += size

    def truncate(self, slot: Slot, before_seq: int) -> None:
        """Mark as deletable the prefix of rows below `before_seq` that refers only to slots up to `slot`.

        `before_seq` is the first record of the write that requests the truncation. That write repeats records that must
        survive, so it is never deleted.
        """
        for block in self._blocks:
            if block.max_slot > slot:
                break
            self._target_seq = max(self._target_seq, min(block.last_seq, before_seq - 1))

    def clear(self, last_seq: int) -> None:
        """Mark all rows, up to `last_seq`, as obsolete immediately. They are still deleted in batches."""
        self._cleared_seq = self._target_seq = last_seq

    @property
    def obsolete_seq(self) -> int:
        """The sequence number up to which rows are no longer part of the log."""
        return max(self.deleted_seq, self._cleared_seq)

    @property
    def deletable_count(self) -> int:
        """The number of rows that are deletable, but still part of the log."""
        return self._target_seq - self.obsolete_seq

    def resume(self, deletable_count: int) -> None:
        """Continue the truncation that a restart has interrupted."""
        self._target_seq = self.deleted_seq + deletable_count

    @property
    def is_done(self) -> bool:
        """Whether all deletable rows have been released."""
        return self._target_seq == self.deleted_seq

    def next_batch(self, bytes_min: int = 0) -> int:
        """Advance `deleted_seq` by one batch and return it, for the next commit to delete up to.

        A batch is one block, or enough blocks to reach `bytes_min`, so that deletion keeps up with a fast-growing log.
        """
        blocks = self._blocks
        size = 0
        while self.deleted_seq < self._target_seq:
            block = blocks[0]
            if block.last_seq > self._target_seq:
                self.deleted_seq = self._target_seq  # A later truncation releases the rest of the block.
                break
            self.deleted_seq = block.last_seq
            size += block.size
            blocks.popleft()
            if size >= bytes_min:
                break
        return self.deleted_seq

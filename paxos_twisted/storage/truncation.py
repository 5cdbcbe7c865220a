"""Incremental log compaction, which deletes rows in batches to keep each commit short.

Only a prefix of the log is deleted: the longest one in which no row refers to a slot above the truncation point. The
log thus stays contiguous and no row has to be reread. To save memory, the highest slot so far is tracked per block of
rows.
"""

from collections import deque

from paxos_twisted.common.limits import LIMITS, TRUNCATE_BYTES
from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.consensus.records import Header


class _Block:
    __slots__ = ("highest", "last", "rows", "size")

    def __init__(self, highest: Slot) -> None:
        self.last = 0
        self.highest = highest  # Highest slot in this block or any earlier one.
        self.rows = 0
        self.size = 0


class Prefix:
    """In-memory summary of the retained log rows, in blocks of at most `rows_max` rows."""

    __slots__ = ("_blocks", "_cleared", "_goal", "_rows_max", "deleted")

    def __init__(self, first: int = 1, rows_max: int = LIMITS.truncate_rows) -> None:
        self._rows_max = rows_max
        self.deleted = first - 1
        """Sequence number up to which rows have been released for deletion. It never decreases."""
        self._goal = self.deleted  # Rows up to here are deletable. Always >= deleted_seq.
        self._cleared = 0
        self._blocks: deque[_Block] = deque()

    def append(self, seq: int, header: Header, size: int) -> None:
        """Add row `seq`, which must directly follow the previous row and is `size` bytes long."""
        blocks = self._blocks
        if blocks:
            block = blocks[-1]
            if block.rows == self._rows_max or block.size >= TRUNCATE_BYTES:
                block = _Block(block.highest)
                blocks.append(block)
        else:
            block = _Block(NO_SLOT)
            blocks.append(block)
        end = header.slot + header.count - 1
        if end > block.highest:  # noqa: PLR1730  # runs for every row, and max() is four times slower
            block.highest = end
        block.last = seq
        block.rows += 1
        block.size += size

    def truncate(self, slot: Slot, before: int) -> None:
        """Mark as deletable the prefix of rows below `before_seq` that refers only to slots up to `slot`.

        `before_seq` is the first record of the write that requests the truncation. That write repeats records that must
        survive, so it is never deleted.
        """
        for block in self._blocks:
            if block.highest > slot:
                break
            self._goal = max(self._goal, min(block.last, before - 1))

    def clear(self, last: int) -> None:
        """Mark all rows, up to `last_seq`, as obsolete immediately. They are still deleted in batches."""
        self._cleared = self._goal = last

    @property
    def gone(self) -> int:
        """The sequence number up to which rows are no longer part of the log."""
        return max(self.deleted, self._cleared)

    @property
    def is_done(self) -> bool:
        """Whether all deletable rows have been released."""
        return self._goal == self.deleted

    def next_portion(self, bytes_min: int = 0) -> int:
        """Advance `deleted_seq` by one batch and return it, for the next commit to delete up to.

        A batch is one block, or enough blocks to reach `bytes_min`, so that deletion keeps up with a fast-growing log.
        """
        blocks, size = self._blocks, 0
        while self.deleted < self._goal:
            block = blocks[0]
            if block.last > self._goal:
                self.deleted = self._goal  # A later truncation releases the rest of the block.
                break
            self.deleted = block.last
            size += block.size
            blocks.popleft()
            if size >= bytes_min:
                break
        return self.deleted

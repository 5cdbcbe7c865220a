"""Checksums of what commands did, which reveal a replay that behaves differently from the original run.

A checksum covers only what becomes part of the state: the cached result, and the rows that end up different. It does
not depend on the order or the number of a command's writes, so refactoring an application does not change it.

Checksums are stored in data directories and archives, so changing this algorithm requires a new format version.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgspec

from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.statemachine.tables.table import ABSENT, UndoEntry

CHECKSUM_MODULUS: Final = 2**64
"""The checksum of several commands is the sum of theirs, so that it is independent of their order."""

_CRC_MASK: Final = 2**32 - 1
"""The bits of a seed that `crc32` uses. Python 3.15 deprecates passing it any others."""

_encode = msgspec.msgpack.Encoder().encode


class ReplayMismatchError(Exception):
    """Replayed commands had other results or wrote other rows than when they were first applied."""

    def __init__(self, first_slot: int, last_slot: int) -> None:
        super().__init__(
            f"replaying slots {first_slot} to {last_slot} produced other results or rows "
            "than their first execution. The application's behavior has changed, or it is nondeterministic. Install "
            "the previous code again. See `paxosctl guide application-upgrades`"
        )


class ChecksumBase(NamedTuple):
    """The snapshot from which a restart would replay commands."""

    slot: Slot = NO_SLOT
    snapshot: str = ""
    """A prefix of its digest, or "" for the empty state."""
    checksum: int = 0
    """The value of `ReplicatedState.checksum` at that snapshot."""

    def subtract_from(self, checksum: int) -> int:
        """Return the checksum of the commands between the snapshot and a value of `ReplicatedState.checksum`."""
        return (checksum - self.checksum) % CHECKSUM_MODULUS


def checksum_effects(seed: int, outcome: Any, undo_log: Sequence[UndoEntry]) -> int:
    """Return the checksum of a command that has just been applied.

    Args:
        seed: A number that identifies the command.
        outcome: The value that its session caches.
        undo_log: Its writes.
    """
    try:
        checksum = seed = crc32(_encode(outcome), seed & _CRC_MASK)
        if len(undo_log) > 1:  # Keep only the first write to each row, which has the original value.
            undo_log = [*{(entry[0].name, entry[1]): entry for entry in reversed(undo_log)}.values()]
        for table, key, previous in undo_log:
            row = table.get(key, ABSENT)
            if row is not previous:
                # Compare encodings. Unlike them, equality can change when a snapshot restores a row, and it can raise.
                encoded = _encode((table.name, key) if row is ABSENT else (table.name, key, row))
                if previous is ABSENT or row is ABSENT or encoded != _encode((table.name, key, previous)):
                    checksum += crc32(encoded, seed)
    except TypeError, ValueError, OverflowError:  # An unvalidated result or row cannot be encoded on any replica.
        return 0
    return checksum

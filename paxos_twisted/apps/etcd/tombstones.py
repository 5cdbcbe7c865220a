"""Range tombstones, which delete any number of keys atomically in constant time.

Removing a key and recording its change takes about 10 µs, so a large delete would block the reactor for seconds.
Instead, it reserves a history position for each key and leaves a tombstone, which hides the keys from then on. The
leader's `Purge` commands then remove them a few at a time. Purging changes no result, but it frees their quota.

Tombstones never overlap, and cover only deleted keys. A put inside a tombstone therefore splits it.

Spreading the delete itself over many reactor turns would delay all later commands, and every reader of the state would
have to allow for a half-applied command.
"""

from bisect import bisect_left, bisect_right, insort
from operator import attrgetter
from typing import Final

import msgspec

from paxos_twisted.apps.etcd.operations import OPEN_END

_get_first: Final = attrgetter("first")
_get_last: Final = attrgetter("last")
_get_position: Final = attrgetter("position")


class Tombstone(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The deletion of the `count` stored keys from `first` to `last` inclusive, at consecutive history positions."""

    position: int
    revision: int
    count: int
    first: bytes
    last: bytes


class TombstoneIndex:
    """The tombstones in the order of their keys and of their positions."""

    def __init__(self) -> None:
        self.by_key: list[Tombstone] = []
        self.by_position: list[Tombstone] = []

    def update(self, position: int, old: Tombstone | None, new: Tombstone | None) -> None:
        """Account for an inserted, replaced or deleted tombstone."""
        for tombstones, get_field in (self.by_key, _get_first), (self.by_position, _get_position):
            if old is not None:
                del tombstones[bisect_left(tombstones, get_field(old), key=get_field)]
            if new is not None:
                insort(tombstones, new, key=get_field)

    def find_covering(self, key: bytes) -> Tombstone | None:
        """Return the tombstone whose range contains `key`, if any."""
        index = bisect_right(self.by_key, key, key=_get_first)
        return self.by_key[index - 1] if index and key <= self.by_key[index - 1].last else None

    def find_overlapping(self, key: bytes, range_end: bytes) -> list[Tombstone]:
        """Return the tombstones that overlap a range, in key order."""
        stop = None if range_end == OPEN_END else bisect_left(self.by_key, range_end or key + b"\0", key=_get_first)
        return self.by_key[bisect_left(self.by_key, key, key=_get_last) : stop]

    def find_reserving(self, position: int) -> Tombstone:
        """Return the tombstone that has reserved a position."""
        return self.by_position[bisect_right(self.by_position, position, key=_get_position) - 1]

"""Per-user storage quotas, which keep one user from filling the whole state.

Each row is charged to the user who last wrote it, at `ROW_OVERHEAD_BYTES` plus its encoded size. The operator is never
charged. Usage is derived from replicated rows, so all replicas agree on it.

EPaxos orders only interfering commands. That includes all writes to one row, but a user's total is the same on all
replicas only at a command that interferes with everything. Quotas are therefore evaluated at those commands, and the
result holds until the next one. Replicas propose `RECOMPUTE_USAGE` when it is out of date.
"""

from collections import Counter
from collections.abc import Iterable
from hashlib import blake2b
from typing import Final

import msgspec
from msgspec.structs import replace

from paxos_twisted.common.limits import ROW_BYTES
from paxos_twisted.statemachine.table import Note, Table
from paxos_twisted.statemachine.users import User

BYTES_BITS: Final = 40
"""Bits for the row size in an integer that also holds the user ID. Packing saves two thirds of the memory."""

DIGEST_BYTES: Final = 16
"""Size of a row's hash. It must resist collisions, or replicas could disagree about a row's owner."""

_encode = msgspec.msgpack.Encoder().encode


class Owners:
    """Tracker of row ownership and per-user usage.

    Args:
        users: The replicated user rows.
        default_quota: Quota in bytes for users who have none of their own.
        is_ordered: Whether all replicas apply commands in the same total order.
    """

    def __init__(self, users: Table[int, User], room: int, *, is_ordered: bool) -> None:
        self.table: Table[bytes, int] = Table("owners", tuple[bytes, int])
        """Mapping from the hash of a row's table and key to its packed user ID and size."""
        self.used: Counter[int] = Counter()
        """Usage by user ID."""
        self._users = users
        self._room = room
        self._is_ordered = is_ordered
        self._changed: set[int] = set()  # Superset of the users whose stored quota flag is stale.

    def derive(self) -> None:
        """Recompute usage after the tables have been replaced."""
        self.used.clear()
        for _, owned in self.table.items():
            self.used[owned >> BYTES_BITS] += owned & (1 << BYTES_BITS) - 1
        self._changed = {user for user, _ in self._users.items()}

    def note(self, user: int, notes: Iterable[Note]) -> None:
        """Charge the rows that an operation modified to its user, crediting their previous owners."""
        if not (user or self.used):
            return
        for table, key, _ in notes:
            place = blake2b(_encode((table.name, key)), digest_size=DIGEST_BYTES).digest()
            before, row = self.table.get(place), table.get(key)
            if before is not None:
                self._count(before >> BYTES_BITS, -(before & (1 << BYTES_BITS) - 1))
            if user and row is not None:
                size = ROW_BYTES + len(_encode((key, row)))
                self._count(user, size)
                self.table.writable(place)[place] = user << BYTES_BITS | size
            elif before is not None:
                self.table.pop(place)

    def room_of(self, user: int) -> int:
        """Return a user's quota in bytes."""
        row = self._users.get(user)
        return (row.bytes_max if row is not None else 0) or self._room

    def is_full(self, user: int) -> bool:
        """Return whether a user's quota is exhausted."""
        if self._is_ordered:
            return self.used[user] >= self.room_of(user)
        row = self._users.get(user)
        return row is not None and row.is_full

    def misjudged(self) -> set[int]:
        """Return the users whose stored quota flag no longer matches their usage."""
        self._changed = {
            user
            for user in self._changed
            if self._users.get(user) is not None and self.is_full(user) != (self.used[user] >= self.room_of(user))
        }
        return self._changed

    def weigh(self, changed: int = 0) -> None:
        """Update stale quota flags. Call this only where all replicas have applied the same commands.

        `changed_user` is a user whose quota may have just been changed.
        """
        self._changed.add(changed)
        for user in sorted(self.misjudged()):
            self._users.writable(user)[user] = replace(self._users[user], is_full=not self.is_full(user))

    def _count(self, user: int, size: int) -> None:
        self.used[user] += size
        self._changed.add(user)

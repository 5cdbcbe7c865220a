"""Per-user storage quotas, which keep one user from filling the whole state.

Each row is charged to the user who last wrote it, at `Table.row_overhead_bytes` plus its encoded size. The operator is
never charged, and a timer writes on behalf of the user who set it.
Usage is derived from replicated rows, so all replicas agree on it.

EPaxos orders only interfering commands. That includes all writes to one row, but a user's total is the same on all
replicas only at a command that interferes with everything. Quotas are therefore evaluated at those commands, and the
result holds until the next one. Replicas propose `RECOMPUTE_USAGE` when it is out of date.
"""

from collections import Counter
from collections.abc import Iterable
from hashlib import blake2b
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from paxos_twisted.statemachine.tables.table import ABSENT, Table, UndoEntry
from paxos_twisted.statemachine.users import NO_USER, User

SIZE_BITS: Final = 40
"""Bits for the row size in an integer that also holds the user ID. Packing saves two thirds of the memory."""

DIGEST_BYTES: Final = 16
"""Size of a row's hash. It must resist collisions, or replicas could disagree about a row's owner."""

_encode = msgspec.msgpack.Encoder().encode


class QuotaTracker:
    """Tracker of row ownership and per-user usage.

    Args:
        users: The replicated user rows.
        default_quota: Quota in bytes for users who have none of their own.
        is_ordered: Whether all replicas apply commands in the same total order.
    """

    def __init__(self, users: Table[int, User], default_quota: int, *, is_ordered: bool) -> None:
        self.table: Table[bytes, int] = Table("owners", bytes, int, validate=False)
        """Mapping from the hash of a row's table and key to its packed user ID and size."""
        self.used_bytes: Counter[int] = Counter()
        """Usage by user ID."""
        self._users = users
        self._default_quota = default_quota
        self._is_ordered = is_ordered
        self._dirty_users: set[int] = set()  # Superset of the users whose stored quota flag is stale.

    def rebuild_indexes(self) -> None:
        """Recompute usage after the tables have been replaced."""
        self.used_bytes.clear()
        for _, packed in self.table.items():
            self.used_bytes[packed >> SIZE_BITS] += packed & (1 << SIZE_BITS) - 1
        self._dirty_users = {user_id for user_id, _ in self._users.items()}

    def record_writes(self, user_id: int | None, undo_log: Iterable[UndoEntry]) -> None:
        """Charge the rows that an operation modified to a user, crediting their previous owners.

        If `user_id` is None, each row keeps its owner.
        """
        if not (user_id or self.used_bytes):
            return
        for table, key, _ in undo_log:
            if not table.is_charged:
                continue
            row_hash = _hash_row(table, key)
            previous = self.table.get(row_hash)
            row = table.get(key, ABSENT)
            if previous is not None:
                self._charge(previous >> SIZE_BITS, -(previous & (1 << SIZE_BITS) - 1))
            owner = (previous or 0) >> SIZE_BITS if user_id is None else user_id
            if owner and row is not ABSENT:
                size = table.row_overhead_bytes + len(_encode((key, row)))
                self._charge(owner, size)
                self.table[row_hash] = owner << SIZE_BITS | size
            elif previous is not None:
                del self.table[row_hash]

    def get_owner(self, table: Table[Any, Any], key: Any) -> int:
        """Return the ID of the user to whom a row is charged, or 0."""
        return self.table.get(_hash_row(table, key), 0) >> SIZE_BITS

    def set_default_quota(self, quota_bytes: int) -> None:
        """Change the quota of the users who have none of their own."""
        self._default_quota = quota_bytes
        self._dirty_users.update(user_id for user_id, _ in self._users.items())

    def get_quota(self, user_id: int) -> int:
        """Return a user's quota in bytes."""
        row = self._users.get(user_id)
        return (row.quota_bytes if row is not None else 0) or self._default_quota

    def is_over_quota(self, user_id: int) -> bool:
        """Return whether a user's quota is exhausted."""
        if self._is_ordered:
            return self.used_bytes[user_id] >= self.get_quota(user_id)
        row = self._users.get(user_id)
        return row is not None and row.is_over_quota

    def find_stale_users(self) -> set[int]:
        """Return the users whose stored quota flag no longer matches their usage."""
        self._dirty_users = {
            user_id
            for user_id in self._dirty_users
            if self._users.get(user_id) is not None
            and self.is_over_quota(user_id) != (self.used_bytes[user_id] >= self.get_quota(user_id))
        }
        return self._dirty_users

    def update_quota_flags(self, changed_user: int = NO_USER) -> None:
        """Update stale quota flags. Call this only where all replicas have applied the same commands.

        `changed_user` is a user whose quota may have just been changed.
        """
        if changed_user != NO_USER:
            self._dirty_users.add(changed_user)
        for user_id in sorted(self.find_stale_users()):
            self._users[user_id] = replace(self._users[user_id], is_over_quota=not self.is_over_quota(user_id))

    def _charge(self, user_id: int, size: int) -> None:
        self.used_bytes[user_id] += size
        self._dirty_users.add(user_id)


def _hash_row(table: Table[Any, Any], key: Any) -> bytes:
    return blake2b(_encode((table.name, key)), digest_size=DIGEST_BYTES).digest()

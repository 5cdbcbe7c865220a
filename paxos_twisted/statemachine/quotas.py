"""Whose the rows of the application are, so that no user takes the room of all others.

A row belongs to whoever has written it last, and counts with ROW_BYTES and its length, until it is written again or
removed, by anybody. The operator's rows count for nobody. What a user has follows from the rows alone, so all replicas
find alike that it is too much.

Where only commands that interfere have one order (EPaxos), those that write the same row have it, too. But what a user
has in all is equal at all replicas only at a command that interferes with everything. So users are weighed at those,
and what is found there counts until the next one. Replicas propose `WEIGH` when it is no longer true.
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
"""Of a number that holds a user and the length of a row: a small one takes a third of the memory."""

DIGEST_BYTES: Final = 16
"""Nobody may find two rows with one digest: they would have no order, and replicas would differ in whose it is."""

_encode = msgspec.msgpack.Encoder().encode


class Owners:
    """The table, and what follows from it.

    Args:
        room: bytes that a user may have, unless his row says otherwise.
        is_ordered: all replicas apply all commands in one order.
    """

    def __init__(self, users: Table[int, User], room: int, *, is_ordered: bool) -> None:
        self.table: Table[bytes, int] = Table("owners", tuple[bytes, int])
        """The digest of a row's table and key -> its user and length."""
        self.used: Counter[int] = Counter()
        """Bytes by user."""
        self._users = users
        self._room = room
        self._is_ordered = is_ordered
        self._changed: set[int] = set()  # at least all users whose `is_full` is no longer true

    def derive(self) -> None:
        """The tables hold other rows now."""
        self.used.clear()
        for _, owned in self.table.items():
            self.used[owned >> BYTES_BITS] += owned & (1 << BYTES_BITS) - 1
        self._changed = {user for user, _ in self._users.items()}

    def note(self, user: int, notes: Iterable[Note]) -> None:
        """An operation of this user has changed these rows."""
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
        """Bytes that a user may have in the application's state."""
        row = self._users.get(user)
        return (row.bytes_max if row is not None else 0) or self._room

    def is_full(self, user: int) -> bool:
        """Whether a user may add nothing."""
        if self._is_ordered:
            return self.used[user] >= self.room_of(user)
        row = self._users.get(user)
        return row is not None and row.is_full

    def misjudged(self) -> set[int]:
        """The users who count as full and have room, or the other way round."""
        self._changed = {
            user
            for user in self._changed
            if self._users.get(user) is not None and self.is_full(user) != (self.used[user] >= self.room_of(user))
        }
        return self._changed

    def weigh(self, changed: int = 0) -> None:
        """All replicas have applied the same commands now. The last one may have changed the limit of a user."""
        self._changed.add(changed)
        for user in sorted(self.misjudged()):
            self._users.writable(user)[user] = replace(self._users[user], is_full=not self.is_full(user))

    def _count(self, user: int, size: int) -> None:
        self.used[user] += size
        self._changed.add(user)

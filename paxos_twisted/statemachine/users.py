"""Users, credentials and permissions in the replicated state.

A session ID encodes its user, so replicas can authorize a command without an extra field::

    0 | random (63 bits)                        the operator, or any client if TLS is disabled
    1 | user ID (20 bits) | random (43 bits)    any other user

The node that accepts a connection authenticates the user and rejects other users' session IDs. Authorization happens at
apply time and uses only this table, so it is deterministic.

A permission is a string defined by the application or the admin API, such as "account 17". A trailing asterisk matches
any suffix, as in "account *". `ALL_PERMISSIONS` matches everything.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from hashlib import sha256
from typing import Final, Literal, TypeVar

import msgspec
from msgspec.structs import replace

from paxos_twisted.common.limits import DATES_MAX, USERS_MAX, WRONG_CLOCK_MS
from paxos_twisted.common.principal import NODE, OPERATOR, RENEW, Stranger, Who
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.command import CLIENT_ID_MAX, UserChange
from paxos_twisted.statemachine.table import Table

Holder = TypeVar("Holder")

ALL: Final = "all"
SPEAK_AS: Final = "speak-as "
"""Prefix of the permission to act under a given name. Users may always use their own."""

RANDOM_BITS: Final = 43
OWN_MAX: Final = (1 << RANDOM_BITS) - 1
"""Mask for the random part of a session ID."""

NUMBERS: Final = 1 << 20
"""Size of the user ID space. IDs are never reused."""

KEYS_MAX: Final = 16
"""Maximum number of tokens per user. A new token replaces the one that expires first."""

Outcome = Literal["done", "unknown", "operator", "full"]
"""The outcome of a `UserChange`.

"unknown" means that the user does not exist, "operator" that the operator cannot be restricted, and "full" that the
table has `USERS_MAX` rows, including deleted users.
"""


class User(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A row of the user table."""

    name: str
    rights: tuple[str, ...] | None
    """The user's permissions, or None for a deleted user, whose row remains to keep certificates revoked."""
    since_ms: int = 0
    """Certificates issued at or before this time, in Unix milliseconds, are revoked."""
    bytes_max: int = 0
    """The user's quota, or 0 for the default."""
    is_full: bool = False
    """Whether the quota was exhausted when it was last evaluated. See `paxos_twisted.statemachine.quotas`."""
    ahead_ms: tuple[int, ...] = ()
    """Issue times of revoked certificates that a fast clock dated after `revoked_until_ms`."""

    def logged_out(self, change: UserChange) -> "User":
        """Return a copy of this row with all existing certificates revoked."""
        since_ms = max(self.since_ms, change.time_ms)
        ahead_ms = sorted({date for date in self.ahead_ms + change.issued_ms if date > since_ms})
        return replace(self, since_ms=since_ms, ahead_ms=tuple(ahead_ms[-DATES_MAX:]))

    def check(self, who: Who, now_ms: int) -> None:
        """Check a certificate of this user for revocation.

        Raises:
            AuthenticationError: The certificate is revoked, or is postdated and so may be.
        """
        named = who if who.kind == NODE else who.name
        if who.issued_ms <= self.since_ms or who.issued_ms in self.ahead_ms:
            raise Stranger(f"this certificate of {named} was taken back; for a new one, {RENEW}")
        if self.since_ms and who.issued_ms > now_ms + WRONG_CLOCK_MS:
            raise Stranger(
                f"this certificate of {named} is dated ahead of this node's clock, so it may be older than the last "
                f"log-out; look at the clocks, then, {RENEW}"
            )


class Key(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A token or password credential, stored under the SHA-256 hash of the token."""

    user: int
    ends_ms: int
    """Expiry time in Unix milliseconds. It is checked during authentication, never in `apply`."""
    is_password: bool
    """Whether the token is derived from a password, in which case it never expires."""


def digest_of(token: str) -> str:
    """Return the hash under which a token is stored."""
    return sha256(token.encode()).hexdigest()


def user_of(client: int) -> int:
    """Return the user ID encoded in a session ID. The operator's is 0."""
    return client >> RANDOM_BITS & NUMBERS - 1 if client > CLIENT_ID_MAX else 0


def session_id(user: int, number: int) -> ClientId:
    """Build a session ID for a user from 63 random bits."""
    own = number & OWN_MAX
    return ClientId(CLIENT_ID_MAX + 1 | user << RANDOM_BITS | own if user else number)


def giving_way(held: Mapping[Holder, int], user: Callable[[Holder], int], room: int) -> Iterator[Holder]:
    """Yield the sessions or connections to evict until the rest fit in `capacity`.

    Each victim belongs to the user with the largest total. It is that user's first entry in `usage` that is at least
    half their average size.
    """
    total = sum(held.values())
    if total <= room:
        return
    sizes: Counter[int] = Counter()
    holders: dict[int, dict[Holder, int]] = {}
    for one, size in held.items():
        sizes[user(one)] += size
        holders.setdefault(user(one), {})[one] = size
    while total > room:
        ((greedy, most),) = sizes.most_common(1)
        own = holders[greedy]
        going = next(one for one, size in own.items() if 2 * size * len(own) >= most)
        sizes[greedy] -= own[going]
        total -= own.pop(going)
        yield going


class Users:
    """The replicated user and token tables, with local change notifications."""

    def __init__(self) -> None:
        self.table: Table[int, User] = Table("users", tuple[int, User])
        """Users by ID."""
        self.keys: Table[str, Key] = Table("keys", tuple[str, Key])
        self.are_there = False
        """Whether the table is non-empty, cached for the hot path."""
        self.on_change: Callable[[], object] = lambda: None
        """Callback that runs after the rows have changed."""
        self.waiting: dict[str, Callable[[Outcome], object]] = {}
        """Callbacks of local requests that await a change, keyed by `UserChange.nonce`."""
        self._numbers: dict[str, int] = {}

    def take_over(self) -> None:
        """Rebuild the name index after the tables have been replaced."""
        self._numbers = {user.name: number for number, user in self.table.items()}
        self.are_there = bool(self._numbers)
        self.on_change()

    def called(self, name: str) -> int:
        """Return the latest user ID for `name`, or 0 for the operator and for unknown names."""
        return self._numbers.get(name, 0)

    def revoked_nodes(self) -> tuple[int, ...]:
        """Return the IDs of the nodes whose certificates have been revoked."""
        return tuple(sorted(int(name.partition("-")[2]) for name in self._numbers if name.startswith(f"{NODE}-")))

    def number_of(self, who: Who | None, now_ms: int) -> int:
        """Map a certificate's principal to a user ID.

        Args:
            principal: The certificate's subject, or None if TLS is disabled.
            now_ms: This node's wall-clock time, used to detect postdated certificates.

        Returns:
            The user ID. The operator, nodes and plaintext connections all map to 0.

        Raises:
            AuthenticationError: The user does not exist, or the certificate is or may be revoked.
        """
        if who is None:
            return 0
        if who.kind == NODE:
            gone = self.table.get(self._numbers.get(f"{NODE}-{who.name}", -1))
            if gone is not None:
                gone.check(who, now_ms)
            return 0
        number = 0 if who.name == OPERATOR else self._numbers.get(who.name, -1)
        user = self.table.get(number)
        if number < 0 or (user is not None and user.rights is None):
            raise Stranger(f"there is no user {who.name}; to let {who.name} in, type: paxosctl users add {who.name}")
        if user is not None:
            user.check(who, now_ms)
        return number

    def may(self, number: int, needed: Iterable[str]) -> bool:
        """Return whether a user has all the `required` permissions."""
        if not number:
            return True
        user = self.table.get(number)
        if user is None or user.rights is None:
            return False
        rights = user.rights
        for need in needed:
            if need not in rights and need != SPEAK_AS + user.name and not any(covers(one, need) for one in rights):
                return False
        return True

    def apply(self, change: UserChange) -> None:
        """Apply a decided change and notify the request that awaits it, if any."""
        outcome = self._apply(change)
        if outcome == "done":
            self.are_there = True
            self.on_change()
        if (tell := self.waiting.pop(change.word, None)) is not None:
            tell(outcome)

    def _apply(self, change: UserChange) -> Outcome:
        name = change.name
        if name == OPERATOR and change.kind in ("set", "remove", "limit"):
            return "operator"
        number = self.called(name)
        known = self.table.get(number) if number else None
        is_there = name == OPERATOR or (known is not None and known.rights is not None)
        if change.kind in ("token", "password"):
            if is_there:
                self._add_key(change.key, Key(number, change.ends_ms, change.kind == "password"))
            return "done" if is_there else "unknown"
        if is_there and change.kind in ("log-out", "remove"):
            for key in self._keys_of(number):
                self.keys.pop(key)
        if name == OPERATOR:
            # Reset the cutoff, so that a wrong clock cannot lock the operator out.
            row = replace(self.table.get(0) or User(name, (ALL,)), since_ms=0)
            self.table.writable(0)[0] = row.logged_out(change)
            return "done"
        if known is not None and known.rights is not None:
            if change.kind == "set":
                row = replace(known, rights=change.rights)
            elif change.kind == "limit":
                row = replace(known, bytes_max=change.bytes_max)
            else:
                rights = None if change.kind == "remove" else known.rights
                row = replace(known.logged_out(change), rights=rights)
            self.table.writable(number)[number] = row
            return "done"
        # A revoked node is stored as a deleted user.
        is_node = change.kind == "log-out" and name.startswith(f"{NODE}-")
        if change.kind != "set" and not is_node:
            return "done" if known is not None and change.kind == "remove" else "unknown"
        new = max(self._numbers.values(), default=0) + 1
        if new == NUMBERS or (known is None and len(self.table) >= USERS_MAX):
            return "full"
        row = User(name, None) if known is None else User(name, None, known.since_ms, ahead_ms=known.ahead_ms)
        self.table.writable(new)[new] = row.logged_out(change) if is_node else replace(row, rights=change.rights)
        if known is not None:  # Delete last, so that the highest ID is always in the table.
            self.table.pop(number)
        self._numbers[name] = new
        return "done"

    def _add_key(self, digest: str, new: Key) -> None:
        """Store a token. A new password replaces the previous one."""
        own = self._keys_of(new.user)
        for key in own:
            if new.is_password and self.keys[key].is_password:
                self.keys.pop(key)
        if not new.is_password and len(own) >= KEYS_MAX:
            self.keys.pop(min(own, key=lambda key: (self.keys[key].is_password, self.keys[key].ends_ms, key)))
        self.keys.writable(digest)[digest] = new

    def _keys_of(self, number: int) -> list[str]:
        return [digest for digest, key in self.keys.items() if key.user == number]


def covers(right: str, need: str) -> bool:
    """Return whether the `granted` permission implies the `required` one."""
    return right in (ALL, need) or (right.endswith("*") and need.startswith(right[:-1]))

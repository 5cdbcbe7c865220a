"""Who may do what: the users and their rights, as a part of the replicated state.

The id of a session says whose it is. So every replica knows who asks, and no command is a byte longer for it:

    0 | random (63 bits)                     the operator; where connections are in clear text, everybody
    1 | user (20 bits) | random (43 bits)    somebody else

The node that holds a connection knows the user by the certificate, and lets nobody take the ids of others. What users
may do is decided where a command is applied, from this table alone: so all replicas decide alike.

A right is a few words, as an application or an order to a node asks for them: "account 17". With a star at its end it
stands for all that begin so: "account *". `ALL` stands for everything.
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
"""And a name: to appear under it. Everybody may use his own."""

RANDOM_BITS: Final = 43
OWN_MAX: Final = (1 << RANDOM_BITS) - 1
"""The random part of a session's id."""

NUMBERS: Final = 1 << 20
"""How many there are. None is used twice, whoever is removed."""

KEYS_MAX: Final = 16
"""Of one user. A further one takes the place of the token that ends first."""

Outcome = Literal["done", "unknown", "operator", "full"]
"""What became of a change. unknown: there is no such user. operator: he always may do everything. full: there are
USERS_MAX users, those included that were removed."""


class User(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A row of the table."""

    name: str
    rights: tuple[str, ...] | None
    """None: the user was removed. The row stays, as the certificates do."""
    since_ms: int = 0
    """Certificates that were issued before do not count any more."""
    bytes_max: int = 0
    """See `UserChange`."""
    is_full: bool = False
    """He had no room left when he was weighed last, see `paxos_twisted.statemachine.quotas`."""
    ahead_ms: tuple[int, ...] = ()
    """Later dates of certificates that do not count either: they were made by a clock that was ahead."""

    def logged_out(self, change: UserChange) -> "User":
        """The same user, whose certificates do not count any more."""
        since_ms = max(self.since_ms, change.time_ms)
        ahead_ms = sorted({date for date in self.ahead_ms + change.issued_ms if date > since_ms})
        return replace(self, since_ms=since_ms, ahead_ms=tuple(ahead_ms[-DATES_MAX:]))

    def check(self, who: Who, now_ms: int) -> None:
        """Whether a certificate of his counts.

        Raises:
            Stranger: it was taken back, or may have been.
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
    """What lets a user in who has no certificate. The table has it by the SHA-256 of the token."""

    user: int
    ends_ms: int
    """Since 1970. The nodes that are asked look at it, `apply` never does."""
    is_password: bool
    """It has no end."""


def digest_of(token: str) -> str:
    """What the state knows of a token."""
    return sha256(token.encode()).hexdigest()


def user_of(client: int) -> int:
    """The number of the user whose session this is; 0: the operator's."""
    return client >> RANDOM_BITS & NUMBERS - 1 if client > CLIENT_ID_MAX else 0


def session_id(user: int, number: int) -> ClientId:
    """The id of a user's session, from a random number of 63 bits."""
    own = number & OWN_MAX
    return ClientId(CLIENT_ID_MAX + 1 | user << RANDOM_BITS | own if user else number)


def giving_way(held: Mapping[Holder, int], user: Callable[[Holder], int], room: int) -> Iterator[Holder]:
    """The sessions or connections that go, until what the others hold fits into `room`. Each belongs to the user who
    holds most, and is the first of his that holds at least half as much as they do on average."""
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
    """The table, and who wants to know of its changes."""

    def __init__(self) -> None:
        self.table: Table[int, User] = Table("users", tuple[int, User])
        """By number."""
        self.keys: Table[str, Key] = Table("keys", tuple[str, Key])
        self.are_there = False
        """There is somebody in the table. (Asked for each command.)"""
        self.on_change: Callable[[], object] = lambda: None
        """Called when rows have changed."""
        self.waiting: dict[str, Callable[[Outcome], object]] = {}
        """Who waits here for a change, by its `word`."""
        self._numbers: dict[str, int] = {}

    def take_over(self) -> None:
        """The table holds other rows now."""
        self._numbers = {user.name: number for number, user in self.table.items()}
        self.are_there = bool(self._numbers)
        self.on_change()

    def called(self, name: str) -> int:
        """The number of the user who has this name, or had it last; 0: nobody but the operator."""
        return self._numbers.get(name, 0)

    def revoked_nodes(self) -> tuple[int, ...]:
        """Those that were logged out."""
        return tuple(sorted(int(name.partition("-")[2]) for name in self._numbers if name.startswith(f"{NODE}-")))

    def number_of(self, who: Who | None, now_ms: int) -> int:
        """The number of the user whom a certificate names. Who needs none, as all is in clear text, counts as the
        operator, and so do nodes. `now_ms`: the date at the node that is asked.

        Raises:
            Stranger: there is no such user, or the certificate was taken back.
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
        """Whether a user has all these rights."""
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
        """Carry out what was decided, and tell whoever waits for it."""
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
            row = replace(self.table.get(0) or User(name, (ALL,)), since_ms=0)  # a wrong date must not lock him out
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
        is_node = change.kind == "log-out" and name.startswith(f"{NODE}-")  # its row is that of a removed user
        if change.kind != "set" and not is_node:
            return "done" if known is not None and change.kind == "remove" else "unknown"
        new = max(self._numbers.values(), default=0) + 1
        if new == NUMBERS or (known is None and len(self.table) >= USERS_MAX):
            return "full"
        row = User(name, None) if known is None else User(name, None, known.since_ms, ahead_ms=known.ahead_ms)
        self.table.writable(new)[new] = row.logged_out(change) if is_node else replace(row, rights=change.rights)
        if known is not None:  # only now, so that the highest number is always there
            self.table.pop(number)
        self._numbers[name] = new
        return "done"

    def _add_key(self, digest: str, new: Key) -> None:
        """A password takes the place of the one before."""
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
    """Whether who has `right` has what is needed."""
    return right in (ALL, need) or (right.endswith("*") and need.startswith(right[:-1]))

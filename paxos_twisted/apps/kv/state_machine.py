"""The key-value store: names that hold bytes. Read, write, delete, compare and set, list by prefix, and all of that for
several keys at one moment.

Keys are text, ordered by their code points (as their UTF-8 bytes are). What a client may not do is answered like
everything else; see limits.py for the sizes. Every operation but `List` names the keys that it touches, so an
engine that knows what interferes has much to do in parallel.

A key may end with its *owner*, some program that says now and then that it is alive. No clock is in the state for that:

1. `KeepAlive` counts how often the owner has spoken.
2. Each node that takes commands notices, by its own clock, for how long that number has stood still (see silence.py).
3. When it is too long, the node proposes `Release` with the number that it saw. If the owner has spoken meanwhile, the
   number is another one, and nothing happens.
"""

from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from typing import Annotated, Any
from zlib import crc32

import msgspec
from msgspec import Meta

from paxos_twisted.apps.kv.limits import (
    KV_KEY_BYTES_MAX,
    KV_OWNER_KEYS_MAX,
    KV_PAGE_BYTES_MAX,
    KV_PAGE_KEYS_MAX,
    KV_SILENCE_MS_MAX,
    KV_UPDATE_BYTES_MAX,
    KV_UPDATE_KEYS_MAX,
    KV_VALUE_BYTES_MAX,
)
from paxos_twisted.apps.kv.silence import Silence
from paxos_twisted.apps.rows import WrongRow, are_counts
from paxos_twisted.core.application import Application, Footprint
from paxos_twisted.core.table import Table


class Get(msgspec.Struct, array_like=True, tag=0, frozen=True, gc=False, forbid_unknown_fields=True):
    """Read a key."""

    key: str


class Put(msgspec.Struct, array_like=True, tag=1, frozen=True, gc=False, forbid_unknown_fields=True):
    """Let a key hold a value, whatever it holds now."""

    key: str
    value: bytes


class Delete(msgspec.Struct, array_like=True, tag=2, frozen=True, gc=False, forbid_unknown_fields=True):
    """Let a key not exist."""

    key: str


class CompareAndSet(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False, forbid_unknown_fields=True):
    """Let a key hold a value if it holds the expected one, byte by byte."""

    key: str
    expected: bytes | None
    """None: if the key does not exist."""
    value: bytes


class List(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False, forbid_unknown_fields=True):
    """Read the keys that begin with a prefix, in order, with their values: one page of them."""

    prefix: str = ""
    after: str = ""
    """Only keys behind this one: the last key of the page before."""
    limit: Annotated[int, Meta(ge=1, le=KV_PAGE_KEYS_MAX)] = KV_PAGE_KEYS_MAX


class Look(msgspec.Struct, array_like=True, tag=5, frozen=True, gc=False, forbid_unknown_fields=True):
    """Read several keys at one moment."""

    keys: Annotated[tuple[str, ...], Meta(max_length=KV_UPDATE_KEYS_MAX)]


class Pair(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """A key, and what it holds or is to hold."""

    key: str
    value: bytes | None
    """None: the key does not exist."""


Pairs = Annotated[tuple[Pair, ...], Meta(max_length=KV_UPDATE_KEYS_MAX)]


class Update(msgspec.Struct, array_like=True, tag=6, frozen=True, gc=False, forbid_unknown_fields=True):
    """Let several keys hold something else, at one moment, if some hold what is expected."""

    then: Pairs
    when: Pairs = ()
    otherwise: Pairs = ()
    """What is done instead where `when` is not true. Empty: the answer is `Different`."""


OwnerNumber = Annotated[int, Meta(ge=1, le=2**63 - 1)]
"""Drawn at random, and used once."""


class KeepAlive(msgspec.Struct, array_like=True, tag=7, frozen=True, gc=False, forbid_unknown_fields=True):
    """An owner says that it is alive."""

    owner: OwnerNumber
    silence_ms: Annotated[int, Meta(ge=0, le=KV_SILENCE_MS_MAX)] = 0
    """An owner begins with this: after so much silence it ends, and its keys with it. 0: it has begun before."""


class Hold(msgspec.Struct, array_like=True, tag=8, frozen=True, gc=False, forbid_unknown_fields=True):
    """Let a key hold a value until its owner ends. Whoever writes to the key meanwhile makes it an ordinary one."""

    key: str
    value: bytes
    owner: OwnerNumber
    is_lock: bool = False
    """Only if the key does not exist; the answer is a number, see `Locked`. Who has the lock gets its number again."""


class Release(msgspec.Struct, array_like=True, tag=9, frozen=True, gc=False, forbid_unknown_fields=True):
    """Delete keys that an owner holds; others stay as they are."""

    owner: OwnerNumber
    keys: Annotated[tuple[str, ...], Meta(max_length=KV_OWNER_KEYS_MAX)]
    spoken: Annotated[int, Meta(ge=0)] = 0
    """Nodes end an owner that has spoken so often, and not since. 0: its client gives the keys back."""


KvOp = Get | Put | Delete | CompareAndSet | List | Look | Update | KeepAlive | Hold | Release


class Done(msgspec.Struct, array_like=True, tag=0, frozen=True, gc=False):
    """The key holds the value now."""


class Value(msgspec.Struct, array_like=True, tag=1, frozen=True, gc=False):
    """What the key holds."""

    value: bytes | None
    """None: the key does not exist."""


class Deleted(msgspec.Struct, array_like=True, tag=2, frozen=True, gc=False):
    """The key does not exist now."""

    was_there: bool


class Different(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False):
    """Not set: the key does not hold what was expected. What it holds is not said: outcomes of writes are kept for
    repetitions, and must be short."""

    was_there: bool
    place: int = 0
    """Of an `Update`: which of its conditions was the first that was not true."""


class Page(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False):
    """Keys and what they hold, in the order of the keys."""

    pairs: tuple[tuple[str, bytes], ...]
    more: bool
    """There are further ones; ask again with the last key as `after`. Each page is true for one moment of its own."""
    held: tuple[str, ...] = ()
    """Keys of these that end with their owners."""


class Denied(msgspec.Struct, array_like=True, tag=5, frozen=True, gc=False):
    """Nothing was done: the store does not do that."""

    error: str
    """What is empty or too long, in a word: key, value, prefix, after, size. owner: it has ended. full: it holds too
    many keys. (See `paxos_twisted.apps.kv.refusals`.)"""


class Values(msgspec.Struct, array_like=True, tag=6, frozen=True, gc=False):
    """What several keys hold, in the order in which they were named."""

    values: tuple[bytes | None, ...]


class Otherwise(msgspec.Struct, array_like=True, tag=7, frozen=True, gc=False):
    """The conditions were not true, so the other keys were set."""


class Locked(msgspec.Struct, array_like=True, tag=8, frozen=True, gc=False):
    """The owner has the lock."""

    number: int
    """Higher than any that this lock had before: whatever the lock protects should refuse lower ones from now on."""


KvResult = Done | Value | Deleted | Different | Page | Denied | Values | Otherwise | Locked


class Owner(msgspec.Struct, array_like=True, gc=False):
    """A program that holds keys."""

    silence_ms: int
    spoken: int
    """How often it has said that it is alive, or has changed `keys`."""
    keys: tuple[str, ...]
    """What it may hold: others may have written to some of these since."""


class Held(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Whose a key is."""

    owner: int
    number: int
    """Of the lock; 0: it is none."""


class Changed(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The event of a key's feed: it holds something else than the follower knows. Ask what."""


_NAMES = {
    Get: "get",
    Put: "put",
    Delete: "delete",
    CompareAndSet: "cas",
    List: "list",
    Look: "look",
    Update: "update",
    KeepAlive: "keep-alive",
    Hold: "hold",
    Release: "release",
}

_PRICES = {Get: 6, Put: 1, Delete: 1, CompareAndSet: 1, KeepAlive: 1, Hold: 1}
_GROWING = (Put, CompareAndSet, Hold)
_ON_ONE_KEY = (Put, Get, CompareAndSet, Delete, Hold)

_DONE = Done()
_WAS_THERE, _WAS_NOT_THERE = Deleted(True), Deleted(False)
_CHANGED = (Changed(),)

PLACES = 1024
"""The last number of a lock is kept by place, so that locks that are free need no room."""


def mark_of(value: bytes | None) -> int:
    """What a follower of a key says of the value that it knows: the position from which it wants events."""
    return 0 if value is None else 1 + int.from_bytes(blake2b(value, digest_size=7).digest(), "big")


def place_of(key: str) -> int:
    """The same at every replica and in every version of Python."""
    return crc32(key.encode()) % PLACES


class KeyValueStore(Application):
    """Keys and values."""

    name = "kv"
    op_type = KvOp
    result_type = KvResult
    op_names = tuple(_NAMES.values())
    read_types = (Get, List, Look)
    event_type = Changed
    has_deadlines = True

    def __init__(self) -> None:
        self.entries: Table[str, bytes] = Table("entries", tuple[str, bytes])
        self.held: Table[str, Held] = Table("held", tuple[str, Held])
        """Those entries that end with their owners."""
        self.owners: Table[int, Owner] = Table("owners", tuple[int, Owner])
        self.fences: Table[int, int] = Table("fences", tuple[int, int])
        """By place: the highest number that a lock there has had."""
        self.bytes = 0
        """The length of all keys and values. No part of the state: it follows from it."""
        self.silence = Silence(self.owners)
        """Which owners are silent. No part of the state: each node has a clock of its own."""

    def tables(self) -> Iterable[Table[Any, Any]]:
        """The entries, and whose they are."""
        return self.entries, self.held, self.owners, self.fences

    def derive(self) -> None:
        """The length of all keys and values."""
        self.bytes = sum(_length(key) + len(value) for part in self.entries.parts for key, value in part.items())
        self.bytes += sum(_lengths(owner.keys) for part in self.owners.parts for owner in part.values())
        self.silence.begin()

    def wrong_rows(self) -> Iterator[WrongRow]:
        """See `paxos_twisted.apps.rows`."""
        for key, value in self.entries.items():
            if not is_key(key) or len(value) > KV_VALUE_BYTES_MAX:
                yield self.entries, key, f"a key has 1 to {KV_KEY_BYTES_MAX} bytes, a value up to {KV_VALUE_BYTES_MAX}"
        for number, owner in self.owners.items():
            if not (0 < number < 2**63 and 0 < owner.silence_ms <= KV_SILENCE_MS_MAX and are_counts(owner.spoken - 1)):
                yield self.owners, number, "one of its numbers is too small or too large"
            if not len(dict.fromkeys(filter(is_key, owner.keys))) == len(owner.keys) <= KV_OWNER_KEYS_MAX:
                yield self.owners, number, f"an owner has up to {KV_OWNER_KEYS_MAX} keys, each of them once"
        for key, held in self.held.items():
            if self.entries.get(key) is None:
                yield self.held, key, "there is no such entry"
            if (its := self.owners.get(held.owner)) is None or key not in its.keys:
                yield self.held, key, "its owner is missing, or does not have this key"
            if not 0 <= held.number <= (self.fences.get(place_of(key)) or 0):
                yield self.held, key, f"its number must be from 0 to that in the table fences, key {place_of(key)}"
        for place, number in self.fences.items():
            if not (0 <= place < PLACES and are_counts(number)):
                yield self.fences, place, "one of its numbers is too small or too large"

    def needs(self, op: KvOp) -> Sequence[str]:
        """To read or write each key; for a list, all keys with its prefix."""
        match op:
            case Get(key):
                return (f"read {key}",)
            case List(prefix):
                return (f"read {prefix}*",)
            case Look(keys):
                return [f"read {key}" for key in keys]
            case Update(then, when, otherwise):
                return [f"read {pair.key}" for pair in when] + [f"write {pair.key}" for pair in (*then, *otherwise)]
            case CompareAndSet(key, expected) if expected is not None:  # else one could guess what it holds
                return (f"read {key}", f"write {key}")
            case KeepAlive() | Release():  # an owner's number is his secret
                return ()
            case _:
                return (f"write {op.key}",)

    def needs_to_follow(self, topic: str) -> Sequence[str]:
        """To read the key."""
        return (f"read {topic}",)

    def price(self, op: KvOp) -> int:
        """Reads may answer with as much as a value or a page holds. A key that is written costs half a command."""
        price = _PRICES.get(type(op))
        if price is not None:
            return price
        match op:
            case List():
                return 5 + op.limit // 8
            case Look():
                return 12 + len(op.keys) // 8
            case Update():
                return max(len(op.then), len(op.otherwise), 2) // 2 + len(op.when) // 8
            case _:
                assert type(op) is Release
                return 1 + len(op.keys) // 2

    def grows(self, op: KvOp) -> bool:
        """What brings a value, or an owner. Owners that are there can always say so."""
        match op:
            case Update():
                return any(pair.value is not None for pair in op.then + op.otherwise)
            case KeepAlive():
                return op.silence_ms > 0
            case _:
                return type(op) in _GROWING

    def adds(self, op: KvOp) -> bool:
        """A key, or a longer value than it has."""
        match op:
            case Put() | CompareAndSet():
                return self._is_more(op.key, op.value)
            case Update():
                return any(self._is_more(pair.key, pair.value) for pair in op.then + op.otherwise)
            case _:
                return self.grows(op)

    def size(self) -> int:
        """With the keys and values."""
        return super().size() + self.bytes

    def op_name(self, op: KvOp) -> str:
        """The word for it."""
        return _NAMES[type(op)]

    def outcome(self, result: KvResult) -> str:
        """A get of nothing is "ok": that is the answer. A comparison that failed is "rejected"."""
        return "rejected" if type(result) in (Different, Denied) else "ok"

    def footprint(self, op: KvOp) -> Footprint:
        """The keys, owners, and places of locks. A list reads everything: which keys there will be is not known
        before."""
        match op:
            case Put() | Get() | CompareAndSet() | Delete():
                return Footprint((op.key,), writes=type(op) is not Get)
            case List():
                return Footprint((), writes=False, everything=True)
            case Look(keys):
                return Footprint(keys, writes=False)
            case Update():
                pairs = op.then + op.otherwise
                return Footprint(tuple([pair.key for pair in pairs + op.when]), writes=bool(pairs))
            case KeepAlive(owner):
                return Footprint((owner,))
            case Release(owner, keys):
                return Footprint((owner, *keys))
            case Hold(key, _, owner, is_lock):
                return Footprint((key, owner, place_of(key)) if is_lock else (key, owner))

    def due(self, now_ms: int) -> Sequence[Release]:
        """End owners that are silent."""
        owners = [(owner, self.owners.get(owner)) for owner in self.silence.too_long(now_ms)]
        return [Release(owner, row.keys, row.spoken) for owner, row in owners if row is not None]

    def feeds_of(self, op: KvOp, result: KvResult) -> Sequence[str]:
        """Each key is a topic."""
        match op, result:
            case (Put() | Delete() | CompareAndSet() | Hold(), Done() | Deleted(True) | Locked()):
                return (op.key,)
            case (Update(then=pairs), Done()) | (Update(otherwise=pairs), Otherwise()):
                return [pair.key for pair in pairs]
            case (Release(keys=keys), _):
                return keys
            case _:
                return ()

    def read_feed(self, topic: str, start: int, limit: int) -> tuple[int, Sequence[Changed]]:
        """Positions are not counted here: one is the mark of the value that the follower knows. So a key needs no
        history, and a follower that changes nodes misses no change that lasts."""
        return start, _CHANGED if limit and mark_of(self.entries.get(topic)) != start else ()

    def apply(self, op: KvOp, client: int) -> KvResult:
        """Execute one operation. What is denied changes nothing."""
        if not isinstance(op, _ON_ONE_KEY):
            return self._apply_other(op)
        key = op.key
        if not is_key(key):
            return Denied("key")
        match op:
            case Get():
                return Value(self.entries.get(key))
            case Put(value=value):
                return self._set(key, value)
            case CompareAndSet(expected=expected, value=value):
                held = self.entries.get(key)
                return self._set(key, value) if held == expected else Different(held is not None)
            case Delete():
                return self._delete(key)
            case Hold():
                return self._hold(op)

    def _apply_other(self, op: List | Look | Update | KeepAlive | Release) -> KvResult:
        match op:
            case List():
                return self._list(op)
            case Look():
                return self._look(op)
            case Update():
                return self._update(op)
            case KeepAlive():
                return self._keep_alive(op)
            case Release():
                return self._release(op)

    def _is_more(self, key: str, value: bytes | None) -> bool:
        held = self.entries.get(key)
        return value is not None and (held is None or len(value) > len(held))

    def _set(self, key: str, value: bytes) -> KvResult:
        if len(value) > KV_VALUE_BYTES_MAX:
            return Denied("value")
        if self.held.parts[0] or self.held.bounds:  # somebody holds something
            self._let_go(key)
        part = self.entries.writable(key)
        held = part.get(key)
        if held is None:
            self.bytes += _length(key) + len(value)
        else:
            self.bytes += len(value) - len(held)
        part[key] = value
        return _DONE

    def _delete(self, key: str) -> Deleted:
        if self.entries.get(key) is None:
            return _WAS_NOT_THERE
        self.bytes -= _length(key) + len(self.entries.pop(key))
        self._let_go(key)
        return _WAS_THERE

    def _let_go(self, key: str) -> None:
        if self.held.get(key) is not None:
            self.held.pop(key)

    def _look(self, op: Look) -> KvResult:
        if not all(map(is_key, op.keys)):
            return Denied("key")
        values = tuple([self.entries.get(key) for key in op.keys])
        return Values(values) if sum([len(value or b"") for value in values]) <= KV_PAGE_BYTES_MAX else Denied("size")

    def _update(self, op: Update) -> KvResult:
        pairs = op.then + op.when + op.otherwise
        if not all(is_key(pair.key) for pair in pairs):
            return Denied("key")
        if sum([_length(pair.key) + len(pair.value or b"") for pair in pairs]) > KV_UPDATE_BYTES_MAX:
            return Denied("size")
        for place, (key, expected) in enumerate([(pair.key, pair.value) for pair in op.when]):
            held = self.entries.get(key)
            if held != expected:
                if not op.otherwise:
                    return Different(held is not None, place)
                self._set_all(op.otherwise)
                return Otherwise()
        self._set_all(op.then)
        return _DONE

    def _set_all(self, pairs: tuple[Pair, ...]) -> None:
        for pair in pairs:
            if pair.value is None:
                self._delete(pair.key)
            else:
                self._set(pair.key, pair.value)

    def _keep_alive(self, op: KeepAlive) -> KvResult:
        owner = self.owners.change(op.owner)
        if owner is not None:
            owner.spoken += 1
        elif op.silence_ms:
            self.owners.writable(op.owner)[op.owner] = Owner(op.silence_ms, 1, ())
        else:
            return Denied("owner")
        self.silence.on_spoken(op.owner)
        return _DONE

    def _hold(self, op: Hold) -> KvResult:
        key, owner = op.key, self.owners.change(op.owner)
        if owner is None:
            return Denied("owner")
        if op.is_lock and self.entries.get(key) is not None:
            held = self.held.get(key)
            is_ours = held is not None and held.owner == op.owner and held.number
            return Locked(held.number) if held is not None and is_ours else Different(True)
        if key not in owner.keys and len(owner.keys) >= KV_OWNER_KEYS_MAX:
            return Denied("full")
        done = self._set(key, op.value)
        if done is not _DONE:
            return done
        number = 0
        if op.is_lock:
            place = place_of(key)
            fences = self.fences.writable(place)
            number = fences[place] = fences.get(place, 0) + 1
        self.held.writable(key)[key] = Held(op.owner, number)
        if key not in owner.keys:
            owner.keys += (key,)
            self.bytes += _length(key)
        owner.spoken += 1
        self.silence.on_spoken(op.owner)
        return Locked(number) if op.is_lock else _DONE

    def _release(self, op: Release) -> Deleted:
        owner = self.owners.change(op.owner)
        if owner is None or op.spoken not in (0, owner.spoken):
            return _WAS_NOT_THERE
        all_there = True
        for key in op.keys:
            held = self.held.get(key)
            if held is not None and held.owner == op.owner:
                self._delete(key)
            else:
                all_there = False
        left = dict.fromkeys(owner.keys, True)
        self.bytes -= _lengths([key for key in op.keys if left.pop(key, False)])
        owner.keys = tuple(left)
        owner.spoken += 1
        if op.spoken and not left:
            self.owners.pop(op.owner)
        self.silence.on_spoken(op.owner)
        return _WAS_THERE if all_there else _WAS_NOT_THERE

    def _list(self, op: List) -> KvResult:
        for name, text in (("prefix", op.prefix), ("after", op.after)):
            if text and not is_key(text):
                return Denied(name)
        prefix, after = op.prefix, op.after
        pairs: list[tuple[str, bytes]] = []
        size = 0
        more = False
        for key, value in self.entries.walk(max(prefix, after)):
            if not key.startswith(prefix):
                break
            if key == after:
                continue
            size += len(key.encode()) + len(value)
            if len(pairs) == op.limit or (pairs and size > KV_PAGE_BYTES_MAX):
                more = True
                break
            pairs.append((key, value))
        held = tuple([key for key, _ in pairs if self.held.get(key) is not None]) if self.held else ()
        return Page(tuple(pairs), more, held)


def _length(key: str) -> int:
    return len(key) if key.isascii() else len(key.encode())


def _lengths(keys: Iterable[str]) -> int:
    return sum(map(_length, keys))


def is_key(key: str) -> bool:
    """Whether `key` can be one."""
    return 0 < len(key) * 4 <= KV_KEY_BYTES_MAX or 0 < len(key.encode()) <= KV_KEY_BYTES_MAX

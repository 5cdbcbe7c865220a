"""The key-value store: names that hold bytes. Read, write, delete, compare and set, list by prefix.

Keys are text, ordered by their code points (as their UTF-8 bytes are). What a client may not do is answered like
everything else; see limits.py for the sizes. Every operation but `List` touches one key only, so an
engine that knows what interferes has much to do in parallel.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.apps.kv.limits import KV_KEY_BYTES_MAX, KV_PAGE_BYTES_MAX, KV_PAGE_KEYS_MAX, KV_VALUE_BYTES_MAX
from paxos_twisted.apps.row_validation import WrongRow
from paxos_twisted.statemachine.application import Application, Footprint
from paxos_twisted.statemachine.table import Table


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


# Do not reuse operation tags 5 to 9 or result tags 6 to 8: old data that contains them must fail to decode.
KvOp = Get | Put | Delete | CompareAndSet | List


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


class Page(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False):
    """Keys and what they hold, in the order of the keys."""

    pairs: tuple[tuple[str, bytes], ...]
    more: bool
    """There are further ones; ask again with the last key as `after`. Each page is true for one moment of its own."""


class Denied(msgspec.Struct, array_like=True, tag=5, frozen=True, gc=False):
    """Nothing was done: the store does not do that."""

    error: str
    """What is empty or too long, in a word: key, value, prefix, after (see `paxos_twisted.apps.kv.error_messages`)."""


KvResult = Done | Value | Deleted | Different | Page | Denied

_NAMES = {Get: "get", Put: "put", Delete: "delete", CompareAndSet: "cas", List: "list"}

_PRICES = {Get: 6, Put: 1, Delete: 1, CompareAndSet: 1}

_DONE = Done()
_WAS_THERE, _WAS_NOT_THERE = Deleted(True), Deleted(False)


class KeyValueStore(Application):
    """Keys and values."""

    name = "kv"
    op_type = KvOp
    result_type = KvResult
    op_names = tuple(_NAMES.values())
    read_types = (Get, List)

    def __init__(self) -> None:
        self.entries: Table[str, bytes] = Table("entries", tuple[str, bytes])
        self.bytes = 0
        """The length of all keys and values. No part of the state: it follows from it."""

    def tables(self) -> Iterable[Table[str, bytes]]:
        """The entries are the whole state."""
        return (self.entries,)

    def derive(self) -> None:
        """The length of all keys and values."""
        self.bytes = sum(_length(key) + len(value) for part in self.entries.parts for key, value in part.items())

    def wrong_rows(self) -> Iterator[WrongRow]:
        """Yield the entries that violate the size limits."""
        for key, value in self.entries.items():
            if not _is_key(key) or len(value) > KV_VALUE_BYTES_MAX:
                yield self.entries, key, f"a key has 1 to {KV_KEY_BYTES_MAX} bytes, a value up to {KV_VALUE_BYTES_MAX}"

    def needs(self, op: KvOp) -> Sequence[str]:
        """Return the permissions that `op` requires."""
        match op:
            case Get(key):
                return (f"read {key}",)
            case List(prefix):
                return (f"read {prefix}*",)
            case CompareAndSet(key, expected) if expected is not None:  # A comparison can reveal the value.
                return (f"read {key}", f"write {key}")
            case _:
                return (f"write {op.key}",)

    def price(self, op: KvOp) -> int:
        """Reads may answer with as much as a value or a page holds."""
        return 5 + op.limit // 8 if type(op) is List else _PRICES[type(op)]

    def grows(self, op: KvOp) -> bool:
        """What brings a value."""
        return type(op) is Put or type(op) is CompareAndSet

    def adds(self, op: KvOp) -> bool:
        """A key, or a longer value than it has."""
        if type(op) is not Put and type(op) is not CompareAndSet:
            return False
        held = self.entries.get(op.key)
        return held is None or len(op.value) > len(held)

    def size(self) -> int:
        """With the keys and values."""
        return super().size() + self.bytes

    def op_name(self, op: KvOp) -> str:
        """The word for it."""
        return _NAMES[type(op)]

    def outcome(self, result: KvResult) -> str:
        """A get of nothing is "ok": that is the answer. A comparison that failed is "rejected"."""
        return "rejected" if isinstance(result, Different | Denied) else "ok"

    def footprint(self, op: KvOp) -> Footprint:
        """The key. A list reads everything: which keys there will be is not known before."""
        if isinstance(op, List):
            return Footprint((), writes=False, everything=True)
        return Footprint((op.key,), writes=not isinstance(op, Get))

    def apply(self, op: KvOp, client: int) -> KvResult:
        """Execute one operation. What is denied changes nothing."""
        if isinstance(op, List):
            return self._list(op)
        key = op.key
        if not _is_key(key):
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

    def _set(self, key: str, value: bytes) -> KvResult:
        if len(value) > KV_VALUE_BYTES_MAX:
            return Denied("value")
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
        return _WAS_THERE

    def _list(self, op: List) -> KvResult:
        for name, text in (("prefix", op.prefix), ("after", op.after)):
            if text and not _is_key(text):
                return Denied(name)
        prefix, after = op.prefix, op.after
        pairs: list[tuple[str, bytes]] = []
        size = 0
        for key, value in self.entries.walk(max(prefix, after)):
            if not key.startswith(prefix):
                break
            if key == after:
                continue
            size += len(key.encode()) + len(value)
            if len(pairs) == op.limit or (pairs and size > KV_PAGE_BYTES_MAX):
                return Page(tuple(pairs), True)
            pairs.append((key, value))
        return Page(tuple(pairs), False)


def _length(key: str) -> int:
    return len(key) if key.isascii() else len(key.encode())


def _is_key(key: str) -> bool:
    """Whether `key` can be one."""
    return 0 < len(key) * 4 <= KV_KEY_BYTES_MAX or 0 < len(key.encode()) <= KV_KEY_BYTES_MAX

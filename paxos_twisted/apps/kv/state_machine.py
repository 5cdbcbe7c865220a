"""The key-value state machine, with get, put, delete, compare-and-set, increment and prefix listing.

Keys are strings ordered by code point, which matches the order of their UTF-8 bytes. An operation that exceeds the size
limits gets an error result. Every operation except `List` touches a single key, so few commands interfere in a
leaderless engine.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.apps.kv.limits import (
    KV_COUNTER_MAX,
    KV_COUNTER_MIN,
    KV_KEY_BYTES_MAX,
    KV_PAGE_BYTES_MAX,
    KV_PAGE_KEYS_MAX,
    KV_VALUE_BYTES_MAX,
)
from paxos_twisted.statemachine.state_machine import Footprint, StateMachine
from paxos_twisted.statemachine.tables.row_validation import InvalidRow
from paxos_twisted.statemachine.tables.table import Table


class Get(msgspec.Struct, array_like=True, tag=0, frozen=True, gc=False, forbid_unknown_fields=True):
    """A query for a key's value."""

    key: str


class Put(msgspec.Struct, array_like=True, tag=1, frozen=True, gc=False, forbid_unknown_fields=True):
    """An operation that sets a key unconditionally."""

    key: str
    value: bytes


class Delete(msgspec.Struct, array_like=True, tag=2, frozen=True, gc=False, forbid_unknown_fields=True):
    """An operation that deletes a key if it exists."""

    key: str


class CompareAndSet(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False, forbid_unknown_fields=True):
    """An operation that sets a key if its current value equals `expected`."""

    key: str
    expected: bytes | None
    """The required current value, or None to require that the key does not exist."""
    value: bytes


class List(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False, forbid_unknown_fields=True):
    """A query for one page of the keys that start with `prefix`, with their values."""

    prefix: str = ""
    after: str = ""
    """The exclusive start key, normally the last key of the previous page."""
    limit: Annotated[int, Meta(ge=1, le=KV_PAGE_KEYS_MAX)] = KV_PAGE_KEYS_MAX


class Increment(msgspec.Struct, array_like=True, tag=10, frozen=True, gc=False, forbid_unknown_fields=True):
    """An operation that adds to a signed 64-bit integer stored as decimal text. A missing key counts as 0."""

    key: str
    amount: Annotated[int, Meta(ge=KV_COUNTER_MIN, le=KV_COUNTER_MAX)] = 1


# Do not reuse operation tags 5 to 9 or result tags 6 to 8: old data that contains them must fail to decode.
KvOp = Get | Put | Delete | CompareAndSet | List | Increment


class Stored(msgspec.Struct, array_like=True, tag=0, frozen=True, gc=False):
    """The result of a successful `Put` or `CompareAndSet`."""


class Value(msgspec.Struct, array_like=True, tag=1, frozen=True, gc=False):
    """The result of a `Get`."""

    value: bytes | None
    """The key's value, or None if the key does not exist."""


class Deleted(msgspec.Struct, array_like=True, tag=2, frozen=True, gc=False):
    """The result of a `Delete`."""

    existed: bool


class CompareFailed(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False):
    """The result of a `CompareAndSet` whose comparison failed.

    It omits the current value, because write results are cached for deduplication and must stay small.
    """

    existed: bool


class Page(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False):
    """One page of key-value pairs, sorted by key. Each page is read atomically, but separately from other pages."""

    pairs: tuple[tuple[str, bytes], ...]
    more: bool
    """Whether more keys follow. To fetch them, repeat the query with the last key as `after`."""


class InvalidArgument(msgspec.Struct, array_like=True, tag=5, frozen=True, gc=False):
    """The result of an operation that was rejected because of an argument or the value that it refers to."""

    error: str
    """The name of the invalid argument: "key", "value", "prefix" or "after".

    An `Increment` can also fail with "number" if the current value is not a 64-bit integer, or with "overflow".
    """


class Incremented(msgspec.Struct, array_like=True, tag=9, frozen=True, gc=False):
    """The result of a successful `Increment`."""

    total: int


KvResult = Stored | Value | Deleted | CompareFailed | Page | InvalidArgument | Incremented

_OP_NAMES = {Get: "get", Put: "put", Delete: "delete", CompareAndSet: "cas", List: "list", Increment: "increment"}

_COSTS = {Get: 6, Put: 1, Delete: 1, CompareAndSet: 1, Increment: 1}

_DECIMAL = re.compile(rb"-?[0-9]{1,19}")

_STORED = Stored()
_DELETED = Deleted(True)
_NOT_FOUND = Deleted(False)


class KeyValueStore(StateMachine):
    """The state machine for an ordered map from strings to bytes."""

    name = "kv"
    op_type = KvOp
    result_type = KvResult
    permission_forms = ("read {key}", "write {key}")
    op_names = tuple(_OP_NAMES.values())
    read_types = (Get, List)

    def __init__(self) -> None:
        self.entries: Table[str, bytes] = Table("entries", str, bytes, validate=False)
        self.total_bytes = 0
        """The size of all keys and values. It is derived from the state and not replicated."""

    def rebuild_indexes(self) -> None:
        self.total_bytes = sum(len(key.encode()) + len(value) for key, value in self.entries.unordered_items())

    def find_invalid_rows(self) -> Iterator[InvalidRow]:
        """Yield the entries that violate the size limits."""
        for key, value in self.entries.items():
            if not _is_valid_key(key) or len(value) > KV_VALUE_BYTES_MAX:
                yield (
                    self.entries,
                    key,
                    f"keys must have 1 to {KV_KEY_BYTES_MAX} bytes, and values at most {KV_VALUE_BYTES_MAX}",
                )

    def required_permissions(self, op: KvOp) -> Sequence[str]:
        """Return the permissions that `op` requires."""
        match op:
            case Get(key):
                return (f"read {key}",)
            case List(prefix):
                return (f"read {prefix}*",)
            case CompareAndSet(key, expected) if expected is not None:  # A comparison can reveal the value.
                return (f"read {key}", f"write {key}")
            case Increment(key):  # The result reveals the value.
                return (f"read {key}", f"write {key}")
            case _:
                return (f"write {op.key}",)

    def cost(self, op: KvOp) -> int:
        """Charge more for reads, whose replies can be as large as a value or a page."""
        return 5 + op.limit // 8 if type(op) is List else _COSTS[type(op)]

    def may_grow_state(self, op: KvOp) -> bool:
        return type(op) in (Put, CompareAndSet, Increment)

    def would_grow_state(self, op: KvOp) -> bool:
        """Return whether `op` would create a key or lengthen its value."""
        if type(op) is Increment:
            current = self.entries.get(op.key)
            result = _add(current, op.amount)
            return type(result) is Incremented and len(b"%d" % result.total) > len(current or b"")
        if type(op) is not Put and type(op) is not CompareAndSet:
            return False
        current = self.entries.get(op.key)
        return current is None or len(op.value) > len(current)

    def size(self) -> int:
        return super().size() + self.total_bytes

    def op_name(self, op: KvOp) -> str:
        return _OP_NAMES[type(op)]

    def outcome(self, result: KvResult) -> str:
        """Count failed comparisons and invalid arguments as rejections. Getting a missing key is "ok"."""
        return "rejected" if isinstance(result, CompareFailed | InvalidArgument) else "ok"

    def footprint(self, op: KvOp) -> Footprint:
        """Return the key that `op` touches. A listing reads everything, because its keys are not known in advance."""
        if isinstance(op, List):
            return Footprint((), writes=False, everything=True)
        return Footprint((op.key,), writes=not isinstance(op, Get))

    def apply(self, op: KvOp, client: int) -> KvResult:
        if isinstance(op, List):
            return self._list(op)
        key = op.key
        if not _is_valid_key(key):
            return InvalidArgument("key")
        match op:
            case Get():
                return Value(self.entries.get(key))
            case Put(value=value):
                return self._set(key, value)
            case CompareAndSet(expected=expected, value=value):
                current = self.entries.get(key)
                return self._set(key, value) if current == expected else CompareFailed(current is not None)
            case Delete():
                return self._delete(key)
            case Increment(amount=amount):
                result = _add(self.entries.get(key), amount)
                if type(result) is Incremented:
                    self._set(key, b"%d" % result.total)
                return result

    def _set(self, key: str, value: bytes) -> KvResult:
        if len(value) > KV_VALUE_BYTES_MAX:
            return InvalidArgument("value")
        current = self.entries.get(key)
        if current is None:
            self.total_bytes += _utf8_length(key) + len(value)
        else:
            self.total_bytes += len(value) - len(current)
        self.entries[key] = value
        return _STORED

    def _delete(self, key: str) -> Deleted:
        if self.entries.get(key) is None:
            return _NOT_FOUND
        self.total_bytes -= _utf8_length(key) + len(self.entries.pop(key))
        return _DELETED

    def _list(self, op: List) -> KvResult:
        for name, text in (("prefix", op.prefix), ("after", op.after)):
            if text and not _is_valid_key(text):
                return InvalidArgument(name)
        prefix, after = op.prefix, op.after
        pairs: list[tuple[str, bytes]] = []
        size = 0
        for key, value in self.entries.scan(max(prefix, after)):
            if not key.startswith(prefix):
                break
            if key == after:
                continue
            size += len(key.encode()) + len(value)
            if len(pairs) == op.limit or (pairs and size > KV_PAGE_BYTES_MAX):
                return Page(tuple(pairs), True)
            pairs.append((key, value))
        return Page(tuple(pairs), False)


def _add(current: bytes | None, amount: int) -> Incremented | InvalidArgument:
    if current is None:
        return Incremented(amount)
    if not (_DECIMAL.fullmatch(current) and KV_COUNTER_MIN <= int(current) <= KV_COUNTER_MAX):
        return InvalidArgument("number")
    total = int(current) + amount
    return Incremented(total) if KV_COUNTER_MIN <= total <= KV_COUNTER_MAX else InvalidArgument("overflow")


def _utf8_length(key: str) -> int:
    return len(key) if key.isascii() else len(key.encode())


def _is_valid_key(key: str) -> bool:
    """Check a key's length, without encoding it if it fits even at four bytes per character."""
    return 0 < len(key) * 4 <= KV_KEY_BYTES_MAX or 0 < len(key.encode()) <= KV_KEY_BYTES_MAX

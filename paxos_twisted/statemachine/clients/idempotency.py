"""Idempotency keys, which deduplicate an operation across sessions and client processes.

The first `KeyedCommand` with a key stores a fingerprint of its operation and its result. Later commands of the same
user with that key get the stored result.

A key is retained at least until its user has stored `Limits.idempotency_keys` newer keys, or newer keys with a total
size of `Limits.idempotency_bytes`. Neither time nor other users affect this. If the keys of all users exceed the
capacity, new keys are rejected instead of evicting old ones early.

EPaxos orders two commands with the same key, but replicas may disagree on which of two different keys is newer. Keys
are therefore grouped into *generations*. A generation ends where all replicas have applied the same commands: at a
barrier, or every `Limits.shards` slots of a totally ordered log. Only whole generations are evicted, and no decision
depends on the size of the current one. A user can thus exceed the limits by the oldest and the current generation.
"""

from collections import defaultdict, deque
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from paxos_twisted.common.limits import ROW_OVERHEAD_BYTES, Limits
from paxos_twisted.protocol.command import IdempotencyKey
from paxos_twisted.statemachine.tables.table import Table

FINGERPRINT_BYTES: Final = 16

SORT_DEPTH_MAX: Final = 32
"""Nesting depth to which `_sort_collections` descends, so that a request cannot exhaust the stack."""

ScopedKey = tuple[str, IdempotencyKey]
"""A user name and that user's key. Unlike a user ID, the name remains valid when keys are exported and imported."""


class KeyRecord(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The first use of an idempotency key."""

    generation: Annotated[int, Meta(ge=0, lt=2**62)]
    fingerprint: bytes
    result: bytes
    """The encoded result, before redaction."""


def compute_fingerprint(op: Any) -> bytes:
    """Hash an operation, ignoring the order of its sets and dictionaries."""
    op = _omit_defaults(op)
    try:
        encoded = msgspec.msgpack.encode(op, order="deterministic")
    except TypeError:  # The operation contains a collection that msgspec cannot sort.
        encoded = msgspec.msgpack.encode(_sort_collections(op))
    return blake2b(encoded, digest_size=FINGERPRINT_BYTES).digest()


def _sort_collections(value: Any, depth: int = 0) -> Any:
    """Order sets and dictionaries by their encoded items. The iteration order of a set differs between replicas."""
    if depth >= SORT_DEPTH_MAX:
        return value
    if isinstance(value, msgspec.Struct):
        value = [value.__struct_config__.tag, *msgspec.structs.astuple(value)]
    if isinstance(value, list | tuple):
        return [_sort_collections(item, depth + 1) for item in value]
    if isinstance(value, dict | set | frozenset):
        kind, items = ("dict", value.items()) if isinstance(value, dict) else ("set", value)
        return {kind: sorted(msgspec.msgpack.encode(_sort_collections(item, depth + 1)) for item in items)}
    return value


def _omit_defaults(value: Any) -> Any:
    """Drop trailing default values, so that a retry still matches after a new application version adds a field."""
    if not isinstance(value, msgspec.Struct):
        return value
    fields = list(msgspec.structs.astuple(value))
    for declared in reversed(value.__struct_defaults__):
        factory: Any = getattr(declared, "factory", None)  # Only the built-in factories are known to be deterministic.
        default = factory() if factory in (list, dict, set, bytearray) else declared
        if type(fields[-1]) is not type(default) or fields[-1] != default:
            break
        fields.pop()
    return [value.__struct_config__.tag, *map(_omit_defaults, fields)]


@dataclass(slots=True)
class _Generation:
    """The keys that one user stored in one generation, in no particular order."""

    keys: list[ScopedKey] = field(default_factory=list)
    size: int = 0

    def add(self, key: ScopedKey, record: KeyRecord) -> None:
        self.keys.append(key)
        self.size += ROW_OVERHEAD_BYTES + len(key[1].encode()) + len(record.result)


@dataclass(slots=True)
class _History:
    """One user's completed generations, oldest first, and their totals."""

    generations: deque[_Generation] = field(default_factory=deque)
    count: int = 0
    size: int = 0


class IdempotencyStore:
    """The replicated idempotency keys of all users."""

    def __init__(self, limits: Limits) -> None:
        self.records: Table[ScopedKey, KeyRecord] = Table(
            "paxos.idempotency_keys", ScopedKey, KeyRecord, validate=False
        )
        self.records.shard_rows = limits.shard_rows
        self.counters: Table[str, int] = Table("paxos.idempotency_counters", str, int)
        """The number of the current generation, once it is above 0."""
        self.size = 0
        """Accounted size of all completed generations in bytes."""
        self._limits = limits
        self._histories: defaultdict[str, _History] = defaultdict(_History)
        self._current: defaultdict[str, _Generation] = defaultdict(_Generation)

    @property
    def needs_barrier(self) -> bool:
        """Whether the current generation is large enough to be ended."""
        return sum(len(generation.keys) for generation in self._current.values()) >= self._limits.shards

    def can_add(self, user: str, state_quota_bytes: int) -> bool:
        """Return whether there is capacity for a new key, or the user's new keys only replace older ones."""
        if self.size < max(self._limits.idempotency_total_bytes, state_quota_bytes // 2):
            return True
        history = self._histories.get(user)
        return history is not None and self._reaches_limit(history.count, history.size)

    def add(self, key: ScopedKey, fingerprint: bytes, result: bytes) -> None:
        """Store the first use of a key."""
        record = self.records[key] = KeyRecord(self._generation, fingerprint, result)
        self._current[key[0]].add(key, record)

    def end_generation(self) -> None:
        """Evict the keys whose retention has ended. Call this only where all replicas have the same state."""
        if not self._current:
            return
        self._start_generation(self._generation + 1)
        for user, generation in self._current.items():
            self._append(user, generation)
            self._evict(self._histories[user])
        self._current.clear()

    def remove_user(self, user: str) -> None:
        """Delete all keys of a user."""
        self.records.delete_range((user, ""), (user + "\0", ""))
        self.size -= self._histories.pop(user, _History()).size
        self._current.pop(user, None)

    def finish_import(self) -> None:
        """Start a generation after those of the rows that were written directly to `records`."""
        if self.records:
            self._start_generation(1 + max(record.generation for _, record in self.records.items()))
        self.rebuild_indexes()

    def rebuild_indexes(self) -> None:
        """Regroup the keys by user and generation after the tables have been replaced."""
        generations: defaultdict[tuple[int, str], _Generation] = defaultdict(_Generation)
        for key, record in self.records.unordered_items():
            generations[record.generation, key[0]].add(key, record)
        self.size = 0
        self._histories.clear()
        self._current.clear()
        for (number, user), generation in sorted(generations.items()):
            if number == self._generation:
                self._current[user] = generation
            else:
                self._append(user, generation)

    @property
    def _generation(self) -> int:
        return self.counters.get("generation", 0)

    def _start_generation(self, number: int) -> None:
        self.counters["generation"] = number

    def _append(self, user: str, generation: _Generation) -> None:
        history = self._histories[user]
        history.generations.append(generation)
        history.count += len(generation.keys)
        history.size += generation.size
        self.size += generation.size

    def _evict(self, history: _History) -> None:
        """Delete a user's oldest generations as long as the newer ones reach a limit on their own."""
        while True:
            oldest = history.generations[0]
            count = history.count - len(oldest.keys)
            size = history.size - oldest.size
            if not self._reaches_limit(count, size):
                return
            history.generations.popleft()
            history.count = count
            history.size = size
            self.size -= oldest.size
            for key in oldest.keys:
                del self.records[key]

    def _reaches_limit(self, count: int, size: int) -> bool:
        return count >= self._limits.idempotency_keys or size >= self._limits.idempotency_bytes

"""Reading the key space as of a position in the history, for watchers and for responses that take many turns.

Compaction is replicated, so it cannot wait for one node's clients. Instead, a node retains the freed changes that its
own readers still need. A reader that falls behind by more than the state quota loses them.

Delaying the compaction itself would need a report from every node, and one slow client would enlarge every snapshot.
"""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final, NamedTuple, Protocol

from paxos_twisted.apps.etcd.errors import Code, RpcError
from paxos_twisted.apps.etcd.operations import OPEN_END, KeyValue
from paxos_twisted.apps.etcd.store import Change, HistoryIndex, Store

KEYS_PER_STEP: Final = 128
"""Number of keys or changes that a reader examines between two chances to yield to the reactor."""

RELEASES_PER_TICK: Final = 1000

OVERTAKEN: Final = "etcdserver: the response was compacted before the client had read it"
DISCARDED: Final = "etcdserver: the node is loading a snapshot"


class PacedCall(Protocol):
    """A call of the etcd port whose response takes many turns."""

    @property
    def is_sending(self) -> bool: ...

    @property
    def is_stalled(self) -> bool: ...

    def finish(self, code: Code, message: str) -> None: ...


class Event(NamedTuple):
    """A change as reported to watchers. It is a delete if `kv.version` is 0."""

    kv: KeyValue
    prev_kv: KeyValue | None


class HistoryReader:
    """The store's history, extended by the freed changes that this node retains.

    Args:
        store: The key space.
        get_capacity: Returns the maximum accounted size of the retained changes in bytes.
    """

    def __init__(self, store: Store, get_capacity: Callable[[], int]) -> None:
        self._store = store
        self.get_capacity = get_capacity
        self._retained: OrderedDict[int, Change] = OrderedDict()
        self._index = HistoryIndex()
        self._first = self._end = 0  # The positions between these are retained without a gap.
        self._needed_from = self._next_needed_from = store.end_position
        self._holds: dict[PacedCall, int] = {}
        store.on_freed = self._retain

    @property
    def store(self) -> Store:
        """The key space. Every read goes through this property, and must do so again after each pause.

        Raises:
            RpcError: The state has been discarded for a snapshot, so every key would seem to be absent.
        """
        if self._store.is_discarded:
            raise RpcError(Code.UNAVAILABLE, DISCARDED)
        return self._store

    # Retention

    @property
    def end_position(self) -> int:
        """The position of the next change."""
        return self._store.end_position

    @property
    def start_position(self) -> int:
        """The oldest position that can be read."""
        start = self._store.start_position
        if self._store.is_discarded:  # The retained changes can be read only together with the later ones.
            return start
        return self._first if self._first < start <= self._end else start

    def keep_from(self, position: int) -> None:
        """Retain the changes from a position until an update that starts later has finished."""
        self._needed_from = min(self._needed_from, position)
        self._next_needed_from = min(self._next_needed_from, position)

    def hold(self, call: PacedCall, position: int) -> None:
        """Retain the changes from a position while a call is sending its current paced response."""
        self._holds[call] = position
        self.keep_from(position)

    def start_update(self, position: int) -> None:
        """Start to determine which changes before a position are still needed. Readers answer with `keep_from`."""
        self._next_needed_from = position

    def finish_update(self) -> None:
        """Stop retaining the changes that no reader has asked for since `start_update`."""
        self._holds = {call: position for call, position in self._holds.items() if call.is_sending}
        held = (position for call, position in self._holds.items() if not call.is_stalled)
        self._needed_from = min([self._next_needed_from, *held])
        for call in [call for call, position in self._holds.items() if position < self.start_position]:
            call.finish(Code.UNAVAILABLE, OVERTAKEN)  # It would keep old values in memory.

    def on_tick(self) -> None:
        """Release some of the changes that no reader needs."""
        for _ in range(RELEASES_PER_TICK):
            if next(iter(self._retained), self._needed_from) >= self._needed_from:
                return
            self._release_oldest()

    def _retain(self, change: Change) -> None:
        position = change.position
        if position < self._needed_from or position < self._end:
            return
        if position > self._end:
            self._first = position
        self._retained[position] = change
        self._end = position + 1
        self._index.update(position, None, change)
        while self._index.size > self.get_capacity():
            self._release_oldest()

    def _release_oldest(self) -> None:
        position, change = self._retained.popitem(last=False)
        self._index.update(position, change, None)
        self._first = max(self._first, position + 1)

    # Reads

    def find_position(self, revision: int) -> int:
        """Return the first readable position at or after `revision`, or the end of the history."""
        if revision > self.store.revision:
            return self.store.end_position
        positions = range(self.start_position, self.store.end_position)
        return positions.start + bisect_left(positions, revision, key=lambda at: self.get_change(at).revision)

    def get_change(self, position: int) -> Change:
        """Return the change at a position, or raise `RpcError` if it has been released."""
        if position >= self.store.start_position:
            return self.store.get_change(position)
        self._check_readable(position)
        return self._retained[position]

    def get_before(self, key: bytes, position: int) -> KeyValue | None:
        """Return a key's version before the change at a readable position, or None if it was absent."""
        if position < self.store.start_position and (change := self._index.find_next(key, position)):
            return change.previous
        return self.store.get_before(key, position)

    def get_event(self, change: Change) -> Event:
        """Return the event of a readable change."""
        key = change.key
        revision = change.revision
        previous = change.previous
        kv = self.get_before(key, change.position + 1) or KeyValue(key, mod_revision=revision)
        if previous is not None and previous.mod_revision == revision:  # etcd reads the preceding revision.
            previous = self.get_before(key, self.find_position(revision))
        return Event(kv, previous)

    def scan(self, key: bytes, range_end: bytes, position: int) -> Iterator[list[KeyValue]]:
        """Yield the keys of a range as of a position, in ascending batches. A batch may be empty.

        The store may change between batches.

        Raises:
            RpcError: The position has been released, or the state has been discarded.
        """
        end = None if range_end == OPEN_END else range_end or key + b"\0"
        while True:
            store = self.store
            self._check_readable(position)
            keys = list(islice(store.keys.index.sorted_keys.irange(key, end, (True, False)), KEYS_PER_STEP))
            if position == store.end_position and not store.tombstones.index.by_key:
                yield list(map(store.keys.index.by_key.__getitem__, keys))
            else:
                keys = sorted(dict.fromkeys(keys + self._list_changed(key, end, position)))[:KEYS_PER_STEP]
                yield [kv for candidate in keys if (kv := self.get_before(candidate, position)) is not None]
            if len(keys) < KEYS_PER_STEP:
                return
            tombstone = self.store.tombstones.index.find_covering(keys[-1])
            key = (
                tombstone.last if tombstone and tombstone.position + tombstone.count <= position else keys[-1]
            ) + b"\0"

    def _list_changed(self, key: bytes, end: bytes | None, position: int) -> list[bytes]:
        """Return keys of a range that may have changed since a position: all, or at least one step's worth."""
        if len(later := range(position, self.store.end_position)) <= 4 * KEYS_PER_STEP:
            changed = (self.get_change(at).key for at in later)
            return [candidate for candidate in changed if key <= candidate and (end is None or candidate < end)]
        ranges = (
            index.sorted_keys.irange(key, end, (True, False)) for index in (self.store.history.index, self._index)
        )
        return [candidate for keys in ranges for candidate in islice(keys, KEYS_PER_STEP)]

    def _check_readable(self, position: int) -> None:
        if position < self.start_position:
            raise RpcError(Code.UNAVAILABLE, OVERTAKEN)

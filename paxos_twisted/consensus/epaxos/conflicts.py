"""The conflict index: which known instances a new one depends on, in a time that does not grow with the log.

Per key and column it keeps the newest slot that reads and the newest that writes. As dependencies are vectors ("all of
that column up to here"), no older one is ever needed. Beside them stand the newest *executed* ones: a recovery asks
whether anything that interferes was executed without the instance in question, also when the log no longer holds it.

What may be forgotten, and when? Four vectors, each the least of all replicas' values of the one above it, as heard:

    executed   what a replica has executed                                          (in the log)
    settled    executed at all: what this replica begins depends on it at least     -> a new instance never has less
    promised   settled at all, and below what every open instance here was begun with: this replica votes for nothing
               less unchanged any more; durable before it is told
    floor      promised by all: keys whose newest instances lie below are dropped

1. Say an instance was begun with dependencies below our floor, and took the fast path.
2. Each replica of its fast quorum voted for it unchanged: before its promise, which covers more.
3. At the promise it was executed at all (else the promise would have been lower), so here too.
4. So whoever asks about an instance with less than our floor that is not executed here may be told: it did not take the
   fast path, and something that interferes may have been executed without it.

Which seqs count? A seq orders the instances of one component. What is executed anywhere had a complete component
without the new instance, so the two can never share one. A voter therefore leaves out what it has executed itself; an
owner only what all have executed, which is never more. So they agree, whoever has heard which heartbeat, and the fast
path is taken.
"""

# ruff: noqa: PLR1730 - the comparisons run once a command: max() would make each several times as slow

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.consensus.epaxos.interference import Access, Key
from paxos_twisted.consensus.epaxos.messages import Deps


class ConflictIndex:
    """The newest instances per key and column.

    Args:
        n: number of columns.
    """

    __slots__ = (
        "_all_reads",
        "_all_writes",
        "_is_forgetting",
        "_keys",
        "_n",
        "_some_writes",
        "_sweep",
        "_top",
        "blind",
        "floor",
        "promised",
        "settled",
    )

    def __init__(self, n: int) -> None:
        self._n = n
        # Four groups of n slots: newest readers, newest writers, newest executed readers, newest executed writers.
        # Behind them the highest seq of readers and of writers.
        self._keys: dict[Key, list[int]] = {}
        # n slots, n executed slots, highest seq; of instances that …
        self._all_reads = _vector(n)  # … read every key
        self._all_writes = _vector(n)  # … interfere with everything
        self._some_writes = _vector(n)  # … write any key
        self._top = _vector(n)  # … do anything
        self._sweep: Iterator[Key] = iter(())
        self._is_forgetting = False  # since `drop_all`, until all keys were looked at
        self.settled: list[int] = [NO_SLOT] * n
        """What this replica begins depends at least on this, and the seq of these instances no longer counts for it."""
        self.promised: list[int] = [NO_SLOT] * n
        """This replica votes for nothing with less unchanged."""
        self.floor: list[int] = [NO_SLOT] * n
        """Keys whose instances all lie at or below it are dropped. None of these vectors ever goes down."""
        self.blind: list[int] = [NO_SLOT] * n
        """Up to here keys were dropped because there were too many: about these instances nothing can be told."""

    def __len__(self) -> int:
        """Number of keys."""
        return len(self._keys)

    def add(self, replica: int, slot: Slot, seq: int, access: Access) -> None:
        """An instance is known, or its seq has grown. Adding it again is harmless; nothing is taken back."""
        n = self._n
        for vector in self._vectors_of(access):
            if slot > vector[replica]:
                vector[replica] = slot
            if seq > vector[-1]:
                vector[-1] = seq
        keys = self._keys
        for place, last, touched in ((replica, 4 * n, access.reads), (n + replica, 4 * n + 1, access.writes)):
            for key in touched:
                entry = keys.get(key)
                if entry is None:
                    entry = keys[key] = [NO_SLOT] * (4 * n) + [0, 0]
                if slot > entry[place]:
                    entry[place] = slot
                if seq > entry[last]:
                    entry[last] = seq

    def on_executed(self, replica: int, slot: Slot, access: Access) -> None:
        """An instance that was added is executed here."""
        n, keys = self._n, self._keys
        for vector in self._vectors_of(access):
            if slot > vector[n + replica]:
                vector[n + replica] = slot
        for place, touched in ((2 * n + replica, access.reads), (3 * n + replica, access.writes)):
            for key in touched:
                entry = keys.get(key)
                if entry is not None and slot > entry[place]:
                    entry[place] = slot

    def attributes(self, replica: int, access: Access, deps: Deps, seq: int, executed: Deps) -> tuple[Deps, int]:
        """Return the `deps` and `seq` that an owner sent, raised by what interferes with its instance here.

        The seq of what this replica has `executed` does not count.

        The own column is left to the owner, who knows all its earlier instances: what it sends covers those, and its
        later instances cover this one.
        """
        if access.is_nothing:
            return deps, seq
        found = list(deps)
        _merge(found, self.promised)
        highest = self._interfering(access, found, executed)
        found[replica] = deps[replica]
        return tuple(found), max(seq, highest + 1)

    def first_attributes(self, replica: int, slot: Slot, access: Access) -> tuple[Deps, int]:
        """Return the deps and seq that the owner gives its new instance (replica, slot)."""
        found = list(self.settled)
        highest = 0 if access.is_nothing else self._interfering(access, found, self.settled)
        found[replica] = min(found[replica], slot - 1)
        return tuple(found), highest + 1

    def newest(self, access: Access) -> list[int]:
        """Per column the newest slot that is known to interfere."""
        found = [NO_SLOT] * self._n
        self._interfering(access, found, self.settled)
        return found

    def newest_executed(self, access: Access) -> list[int]:
        """Per column the newest slot that interferes and is executed here."""
        n, keys = self._n, self._keys
        found = [NO_SLOT] * n
        for vector in self._vectors_against(access):
            _merge(found, vector[n : 2 * n])
        for key in access.keys:
            entry = keys.get(key)
            if entry is not None:
                _merge(found, entry[3 * n : 4 * n])
                if key in access.writes:
                    _merge(found, entry[2 * n : 3 * n])
        return found

    def _interfering(self, access: Access, found: list[int], done: Sequence[int]) -> int:
        """Raise `found` by what interferes with `access`; return the highest seq, unless all of that is `done`."""
        n, keys = self._n, self._keys
        highest = 0
        for vector in self._vectors_against(access):
            _merge(found, vector)
            if vector[-1] > highest and _is_open(vector, done):
                highest = vector[-1]
        columns = range(n)
        for key in access.reads:
            entry = keys.get(key)
            if entry is not None:
                for column in columns:
                    slot = entry[n + column]
                    if slot > found[column]:
                        found[column] = slot
                if entry[-1] > highest and _is_open(entry[n:], done):
                    highest = entry[-1]
        last: list[int] | None = None
        for key in access.writes:
            entry = keys.get(key)
            if entry is not None and entry != last:  # thousands are alike where long series met before
                last = entry
                for column in columns:
                    slot = entry[n + column]
                    if slot > found[column]:
                        found[column] = slot
                    slot = entry[column]
                    if slot > found[column]:
                        found[column] = slot
                if entry[-1] > highest and _is_open(entry[n:], done):
                    highest = entry[-1]
                if entry[-2] > highest and _is_open(entry, done):
                    highest = entry[-2]
        return highest

    def _vectors_of(self, access: Access) -> list[list[int]]:
        """Where an instance counts besides at its keys."""
        if access.is_nothing:
            return []
        vectors = [self._top]
        if access.writes_all:
            vectors.append(self._all_writes)
        if access.reads_all:
            vectors.append(self._all_reads)
        if access.writes_some:
            vectors.append(self._some_writes)
        return vectors

    def _vectors_against(self, access: Access) -> list[list[int]]:
        """What else interferes with it, besides the instances at its keys."""
        if access.is_nothing:
            return []
        if access.writes_all:
            return [self._top]
        vectors = [self._all_writes]
        if access.reads_all:
            vectors.append(self._some_writes)
        if access.writes_some:
            vectors.append(self._all_reads)
        return vectors

    # What may be forgotten

    def settle(self, settled: Iterable[int]) -> None:
        """All replicas have executed this."""
        _merge(self.settled, settled)

    def promise(self, promised: Iterable[int]) -> None:
        """Vote for nothing with less from now on. It must be durable before anybody is told."""
        _merge(self.promised, promised)
        self.settle(self.promised)

    def lower(self, floor: Iterable[int]) -> None:
        """All replicas have promised this: `sweep` may drop what lies at or below."""
        _merge(self.floor, floor)
        self.promise(self.floor)

    def drop_all(self, executed: Sequence[int]) -> None:
        """There are too many keys: `sweep` will forget those with nothing beyond what is executed, and we know it."""
        if not self._is_forgetting:
            self._is_forgetting = True
            self._sweep = iter(list(self._keys))
            _merge(self.blind, executed)
            self.promise(executed)

    def sweep(self, keys_max: int) -> None:
        """Look at up to `keys_max` further keys, and drop those that lie below the floor, or where we are blind."""
        looked_at: list[Key] = []
        for key in self._sweep:
            looked_at.append(key)
            if len(looked_at) == keys_max:
                break
        else:
            self._sweep = iter(list(self._keys))
            self._is_forgetting = False
        self._drop(looked_at, [max(pair) for pair in zip(self.floor, self.blind, strict=True)])

    def _drop(self, keys: Iterable[Key], below: Sequence[int]) -> None:
        n = self._n
        for key in keys:
            entry = self._keys.get(key)
            if entry is not None and all(
                entry[column] <= below[column] and entry[n + column] <= below[column] for column in range(n)
            ):
                del self._keys[key]

    # Snapshots

    def saved(self) -> "SavedIndex":
        """Everything, for a snapshot, to be encoded at once: the entries are those that are in use. A bank's may be
        hundreds of thousands, and others wait meanwhile: they stay as they are. Texts are put in order, as sets give
        them in another one in each process, and runs of the simulator must repeat."""
        keys = self._keys
        if str in set(map(type, keys)):
            keys = dict(sorted(keys.items(), key=lambda entry: (type(entry[0]).__name__, entry[0])))
        vectors = (self._all_reads, self._all_writes, self._some_writes, self._top)
        return SavedIndex(
            keys,
            tuple(map(tuple, vectors)),
            tuple(self.promised),
            tuple(self.floor),
            tuple(self.blind),
        )

    def merge(self, saved: "SavedIndex") -> None:
        """Take over what a snapshot knew."""
        for vector, old in zip(
            (self._all_reads, self._all_writes, self._some_writes, self._top), saved.vectors, strict=True
        ):
            _merge_all(vector, old)
        for key, slots in saved.keys.items():
            entry = self._keys.get(key)
            if entry is None:
                self._keys[key] = list(slots)
            else:
                _merge_all(entry, slots)
        _merge(self.blind, saved.blind)
        _merge(self.floor, saved.floor)
        self.promise(saved.promised)
        self.promise(self.blind)


class SavedIndex(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A conflict index, in a snapshot."""

    keys: dict[Key, list[int]]
    vectors: tuple[tuple[int, ...], ...]
    promised: tuple[int, ...]
    floor: tuple[int, ...]
    blind: tuple[int, ...]


def _vector(n: int) -> list[int]:
    return [NO_SLOT] * (2 * n) + [0]


def _is_open(slots: Sequence[int], done: Sequence[int]) -> bool:
    """Whether any of these instances is beyond what is done."""
    return any(slots[column] > last for column, last in enumerate(done))


def _merge(found: list[int], vector: Iterable[int]) -> None:
    """Raise the slots of `found`; `vector` may be longer."""
    for column, slot in zip(range(len(found)), vector, strict=False):
        if slot > found[column]:
            found[column] = slot


def _merge_all(entry: list[int], old: Sequence[int]) -> None:
    for index, value in enumerate(old):
        if value > entry[index]:
            entry[index] = value

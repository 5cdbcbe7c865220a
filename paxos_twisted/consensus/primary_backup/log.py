"""The in-memory log of a primary-backup replica."""

from collections.abc import Iterator

import msgspec

from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.primary_backup.view import Epoch
from paxos_twisted.consensus.runs import Ranges, RunMap
from paxos_twisted.protocol.command import cut_run, slice_run


class Entry(msgspec.Struct, frozen=True, gc=False):
    """Commands for the `count` slots starting at `slot`, assigned by the primary of `view_number`."""

    slot: Slot
    epoch: Epoch
    body: bytes
    count: int

    @property
    def stop(self) -> Slot:
        """The slot after the entry's last one."""
        return self.slot + self.count

    def cut(self, at: Slot) -> "tuple[Entry, Entry]":
        """Split the entry in two, with the second part starting at `boundary`."""
        head = at - self.slot
        below, above = cut_run(self.body, self.count, head)
        return Entry(self.slot, self.epoch, below, head), Entry(at, self.epoch, above, self.count - head)


class HeldLog:
    """Log entries from slot `first` onward. Lost or reordered updates can leave gaps, but only after `adu`."""

    def __init__(self) -> None:
        self.entries: RunMap[Entry] = RunMap()
        self.first: Slot = 0
        """The first uncompacted slot. A durable snapshot covers all earlier ones."""
        self.adu: Slot = NO_SLOT
        """The last slot of the committed prefix. It never decreases."""
        self.damaged = Ranges()
        """Slots after `adu` with unreadable entries.

        The node cannot be primary until they are replaced or discarded.
        """
        self._good: tuple[Epoch, Slot] = (-1, NO_SLOT)

    def put(self, entry: Entry) -> bool:
        """Store an entry, which must start after `adu`. Return False if it is a duplicate.

        An entry overwrites those of earlier views. The reverse cannot happen, because a node that has entered a view
        rejects earlier primaries.
        """
        assert entry.slot > self.adu
        known = self.entries.get(entry.slot)
        if known is not None and known.count == entry.count and known.epoch == entry.epoch:
            assert known.body == entry.body, f"two commands in slot {entry.slot}, epoch {entry.epoch}"
            return False
        if self._covers(entry):
            return False
        self.entries.put(entry)
        if self.damaged:
            self.damaged.remove(entry.slot, entry.stop)
        return True

    def _covers(self, entry: Entry) -> bool:
        """Return whether existing entries of the same view cover all of the entry's slots."""
        slot = entry.slot
        while slot < entry.stop:
            known = self.entries.at(slot)
            if known is None or known.epoch != entry.epoch:
                return False
            slot = known.stop
        return True

    def void_from(self, slot: Slot) -> None:
        """Discard the uncommitted entries from `slot` onward."""
        start = max(slot, self.adu + 1)
        if self.entries.stop > start:
            self.entries.remove(start, self.entries.stop)
        if self.damaged:
            self.damaged.remove(start, max(start, self.damaged.last + 1))
        self._good = (-1, NO_SLOT)

    @property
    def end(self) -> Slot:
        """The last slot before the first gap, regardless of view."""
        slot = self.adu
        while (entry := self.entries.at(slot + 1)) is not None:
            slot = entry.stop - 1
        return slot

    def good(self, epoch: Epoch) -> Slot:
        """Return the end of the prefix in which every slot is committed or was appended in `view_number`."""
        known_epoch, slot = self._good
        if known_epoch != epoch or slot < self.adu:
            slot = self.adu
        while (entry := self.entries.at(slot + 1)) is not None and entry.epoch == epoch:
            slot = entry.stop - 1
        self._good = (epoch, slot)
        return slot

    def commit(self, slot: Slot) -> list[DecidedRun]:
        """Commit all slots up to `slot`, which must be present, and return the newly committed runs."""
        if slot <= self.adu:
            return []
        runs = [
            DecidedRun(entry.slot, entry.count, entry.body) for entry in self.entries.within(self.adu + 1, slot + 1)
        ]
        assert runs
        assert runs[0].slot == self.adu + 1
        assert runs[-1].slot + runs[-1].count == slot + 1
        self.adu = slot
        if self.damaged:
            self.damaged.remove(0, slot + 1)
        return runs

    def learn(self, slot: Slot, count: int, body: bytes) -> DecidedRun | None:
        """Store committed values from a peer and return the part that extends `adu`, or None."""
        stop = slot + count
        if slot > self.adu + 1 or stop <= self.adu + 1:
            return None
        at = self.adu + 1 - slot
        run = DecidedRun(self.adu + 1, count - at, slice_run(body, count, at, count - at))
        self.entries.put(Entry(run.slot, 0, run.body, run.count))
        self.adu = stop - 1
        if self.damaged:
            self.damaged.remove(0, stop)
        return run

    def skip_to(self, slot: Slot) -> None:
        """Advance `adu` to a snapshot at `slot`, keeping any later entries."""
        assert slot > self.adu
        self.adu = slot
        self.drop_below(slot + 1)

    def drop_below(self, slot: Slot) -> None:
        """Compact the slots below `slot`, which a durable snapshot must cover."""
        self.entries.drop_below(slot)
        self.first = max(self.first, slot)
        if self.damaged:
            self.damaged.remove(0, self.first)

    def between(self, start: Slot, stop: Slot, bytes_max: int) -> Iterator[Entry]:
        """Yield the entries in the gapless range `[start, stop)` until their size reaches `bytes_max`."""
        size = 0
        while start < stop and size < bytes_max:
            entry = self.entries.at(start)
            assert entry is not None
            if entry.slot < start:
                entry = entry.cut(start)[1]
            if entry.stop > stop:
                entry = entry.cut(stop)[0]
            yield entry
            size += len(entry.body)
            start = entry.stop

    def joined(self, start: Slot, stop: Slot, epoch: Epoch, run_bytes: int) -> Iterator[Entry]:
        """Yield the gapless range `[start, stop)` as merged entries of `view_number`, split at `run_bytes`."""
        bodies: list[bytes] = []
        size, first = 0, start
        for entry in list(self.between(start, stop, 2**62)):
            if bodies and size + len(entry.body) > run_bytes:
                yield Entry(first, epoch, b"".join(bodies), entry.slot - first)
                bodies, size, first = [], 0, entry.slot
            bodies.append(entry.body)
            size += len(entry.body)
        if bodies:
            yield Entry(first, epoch, b"".join(bodies), stop - first)

    def check_invariants(self) -> None:
        """Assert that the committed prefix is complete and free of corruption."""
        assert self.first <= self.adu + 1
        assert self.entries.covers(self.first, self.adu + 1)
        after = self.entries.at(self.adu + 1)
        assert after is None or after.slot == self.adu + 1
        assert not self.entries or self.entries.first >= self.first
        assert not self.damaged or next(iter(self.damaged))[0] > self.adu

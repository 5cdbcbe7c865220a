"""A bridge is written ahead, in spans, while clients are served. So the step has only the last commands to write,
however large the state is and however fast clients write. See `paxos_twisted.replica.bridge`.

    on the disk    snapshot │ span │ span │ span │ … at the seal: the bridge, with the rest

Spans are stored as further pieces of their snapshot, and go with it. They count only when a bridge names them.
"""

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final
from zlib import crc32

import msgspec

from paxos_twisted.core.engine import DecidedRun, DiskState
from paxos_twisted.core.records import SnapshotPiece, span_index
from paxos_twisted.limits import LIMITS, Limits
from paxos_twisted.types import NO_SLOT, Slot

if TYPE_CHECKING:
    from paxos_twisted.replica.driver import Driver

PREPARED_MS: Final = 10_000
"""A node prepares a change for so long after it was told of it last: it writes all commands twice."""


class Spans:
    """Those behind the snapshot of one slot."""

    def __init__(self, slot: Slot, limits: Limits = LIMITS) -> None:
        self.slot = slot
        self.last = slot
        """They lead up to this slot."""
        self.sums: list[int] = []
        """CRC-32 of each."""
        self._bytes_min = limits.piece_bytes

    def take(self, runs: list[DecidedRun]) -> SnapshotPiece | None:
        """Make the next span of the first of these runs, and remove them; None: there are too few for that."""
        if self.slot == NO_SLOT:  # the disk keeps no such snapshot
            return None
        size = 0
        for count, run in enumerate(runs, 1):
            size += len(run.body)
            if size >= self._bytes_min:
                data = msgspec.msgpack.encode(plain(runs[:count]))
                del runs[:count]
                self.last = Slot(run.slot + run.count - 1)
                self.sums.append(crc32(data))
                return SnapshotPiece(self.slot, span_index(len(self.sums) - 1), data)
        return None


def plain(runs: Sequence[DecidedRun]) -> tuple[tuple[Slot, int, bytes], ...]:
    """Runs as spans and bridges hold them."""
    return tuple((run.slot, run.count, run.body) for run in runs)


class Preparation:
    """A member expects a seal: it writes spans behind a recent snapshot, and behind each later one."""

    def __init__(self, driver: "Driver") -> None:
        self._driver = driver
        self._spans: dict[Slot, Spans] = {}  # by their snapshots: the durable one, and the one in the making
        self._from = NO_SLOT  # what was applied when it began
        self._until_ms = 0
        self._unsaved_bytes = 0

    def renew(self) -> bool:
        """Begin, or go on. Returns whether it is of no use to wait for this node any longer."""
        driver, snapshots = self._driver, self._driver.snapshots
        if driver.now_ms >= self._until_ms:
            self._from = driver.state.applied
        self._until_ms = driver.now_ms + PREPARED_MS
        self.on_tick()
        if not self._spans:
            snapshots.take_soon()
        has_all = driver.state.applied == (NO_SLOT if snapshots.newest is None else snapshots.newest.slot)
        spans = None if snapshots.base is None else self._spans.get(snapshots.base)
        return has_all or not self._has_room or (spans is not None and self._is_near(spans.last))

    def behind(self, slot: Slot) -> Spans:
        """What is written behind a snapshot; perhaps nothing."""
        return self._spans.get(slot) or Spans(slot, self._driver.limits)

    def on_tick(self) -> None:
        """Write what was decided since the last one."""
        driver, snapshots = self._driver, self._driver.snapshots
        is_on = driver.now_ms < self._until_ms and self._has_room
        if not (is_on or self._spans):
            return
        self._spans = {
            slot: self.behind(slot)
            for slot in (snapshots.base, snapshots.making)
            if slot is not None and (slot in self._spans or (is_on and self._is_recent(slot)))
        }
        for slot, spans in list(self._spans.items()):
            if not driver.tail.has_all_behind(spans.last):
                del self._spans[slot]
            elif is_on:
                self._write(spans)
        snapshots.is_spanned = is_on and bool(self._spans)

    def _is_recent(self, slot: Slot) -> bool:
        """Whether spans behind this snapshot are less work than a new one."""
        return slot != NO_SLOT and (slot >= self._from or slot == self._driver.snapshots.making or self._is_near(slot))

    def _is_near(self, slot: Slot) -> bool:
        runs = self._driver.tail.since(slot)
        return runs is not None and sum(len(run.body) for run in runs) <= self._driver.limits.run_bytes

    @property
    def _has_room(self) -> bool:
        return self._driver.disk_state is DiskState.GOOD and self._driver.reports.has_room

    def _write(self, spans: Spans) -> None:
        driver = self._driver
        runs = driver.tail.since(spans.last) or []
        while self._unsaved_bytes < driver.limits.window_bytes and (span := spans.take(runs)):
            self._unsaved_bytes += len(span.data)
            driver.writes.add(span)
            driver.writes.once_durable(partial(self._on_saved, len(span.data)))

    def _on_saved(self, size: int) -> None:
        self._unsaved_bytes -= size

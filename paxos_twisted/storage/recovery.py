"""Crash and corruption recovery, free of I/O so that the SQLite store and the simulator can share it.

Recovery must never lose or invent a promise or a vote. [Protocol-Aware Recovery, FAST 2018; rules 51 to 53] Each
record's header is therefore stored twice::

    rows          …  [16 | header of 15 | record]   [17 | header of 16 | record]
    end marker    [seq 17 | header of 17 | count | snapshot slot]

The cases are:

- A row after the end marker is an unacknowledged torn write, and is discarded. If rows and the marker are written in
  one transaction, this cannot happen and indicates corruption.
- A missing or corrupt row up to the end marker may have been acknowledged. The copy of its header preserves the
  promised round and identifies its slots. The node abstains from those slots until they are repaired.
- If that copy or the end marker is lost, the node's promises are unknown and it must not start.
"""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_ROUND, NO_SLOT, Slot
from paxos_twisted.consensus.node_metadata import Standing
from paxos_twisted.consensus.records import Bridge, Entered, Header, LogRecord, SnapshotTaken, is_about_views
from paxos_twisted.statemachine.replicated_state import ReplicatedState, SnapshotError, digest_of, replay
from paxos_twisted.storage.checksum import Last, Seal
from paxos_twisted.storage.errors import RotError, StorageCorrupt
from paxos_twisted.storage.truncation import Prefix


class StoredPiece(msgspec.Struct, frozen=True, gc=False):
    """A snapshot chunk as read from disk, not yet verified."""

    slot: Slot
    index: int
    data: bytes
    crc: int


class Stored(NamedTuple):
    """The encoded contents of a store. `end_marker` and `snapshot` must have been written atomically."""

    rows: Iterable[tuple[int, bytes]]
    """The `(sequence number, row)` pairs in ascending order, omitting rows that could not be read."""
    last: bytes | None
    taken: bytes | None
    pieces: Iterable[StoredPiece]
    """Stored chunks, including at least those that belong to `snapshot`."""
    is_atomic: bool = False
    """Whether rows and the end marker are written in one transaction, which rules out torn writes."""
    standing: bytes | None = None
    """The encoded node metadata, or None if it was never written."""
    bridge: bytes | None = None


class Recovered(msgspec.Struct, frozen=True, kw_only=True):
    """The verified contents of a store after recovery."""

    identity: str
    """Random ID generated when the data directory was initialized."""
    last_seq: int
    """Sequence number of the last record. It never decreases for a given data directory."""
    records: list[LogRecord]
    """All readable records, oldest first."""
    lost: list[Header]
    """Headers of the unreadable records, oldest first.

    The node has promised each header's `rnd`. It must abstain from their slots until it learns the decided values from
    a peer or a later snapshot.
    """
    snapshot: SnapshotTaken | None
    """The verified durable snapshot, or None if there is none or it is corrupt."""
    pieces: list[bytes]
    """The chunks of `snapshot`."""
    snapshot_lost: Slot | None
    """The slot covered by an unreadable snapshot, or None if no snapshot was lost.

    The log may be compacted up to this slot, so the node cannot serve until a peer sends a snapshot that includes it.
    """
    findings: list[str]
    """A human-readable message for each problem found."""
    standing: Standing
    """The node's join state and its records of its peers."""
    prefix: Prefix
    """Index of the log rows for later compaction. Internal to the store."""
    last: Last
    """The extent of the log. Internal to the store."""
    bridge: Bridge | None = None
    """If `snapshot` is from the previous epoch, the commands that lead from it to the start of this log."""

    @property
    def floor(self) -> Slot:
        """The highest slot that may be absent from the log."""
        return max(self.last.snapshot, self.standing.begins)

    @property
    def newest(self) -> SnapshotTaken | None:
        """The snapshot if it belongs to the current epoch, and otherwise None."""
        return self.snapshot if self.bridge is None else None

    def fill(self, state: ReplicatedState) -> None:
        """Load the snapshot and any epoch transition into `state`, so that `records` can be replayed on it.

        Raises:
            SnapshotError: The snapshot is intact but cannot be decoded by this version.
        """
        if self.bridge is not None and self.bridge.formats is not None:
            state.application.format, _ = self.bridge.formats
        if self.snapshot is not None:
            state.install(self.snapshot.slot, self.pieces, self.snapshot.digest)
        if self.bridge is not None:
            state.begin(self.standing.epoch - 1)
            for run in self.bridge.runs:
                replay(state, *run)
            assert state.seal is not None
            state.pass_seal(state.seal)
            assert state.applied == self.standing.begins
        state.begin(self.standing.epoch)


def bridged(identity: str, last_seq: int, standing: Standing) -> Recovered:
    """Build the recovery result for a node that has just switched epochs and kept its state in memory."""
    return Recovered(
        identity=identity,
        last_seq=last_seq,
        records=[],
        lost=[],
        snapshot=None,
        pieces=[],
        snapshot_lost=None,
        findings=[],
        standing=standing,
        prefix=Prefix(last_seq + 1),
        last=Last(last_seq),
    )


def recover(stored: Stored, seal: Seal, limits: Limits = LIMITS) -> Recovered:
    """Verify and decode the contents of a store.

    Args:
        stored: The rows as read from disk.
        codec: The data directory's codec.
        limits: Resource limits.

    Returns:
        The usable records and snapshot, and a description of anything that was lost.

    Raises:
        StorageCorruptError: The node's promises and votes cannot be determined.
    """
    if stored.last is None:
        raise StorageCorrupt(["the row that names the last record is missing; whether records are missing is unknown"])
    try:
        last = seal.unseal_last(stored.last)
    except RotError as error:
        raise StorageCorrupt(
            [f"the row that names the last record {error}; whether records behind it are missing is unknown"]
        ) from error
    try:
        standing = Standing() if stored.standing is None else seal.unseal_standing(stored.standing)
    except RotError as error:
        raise StorageCorrupt([f"the row that says whether the node may take part {error}"]) from error
    found = {piece.index: piece for piece in stored.pieces if piece.slot == last.snapshot}
    snapshot, pieces, sentence = _read_snapshot(stored.taken, found, last, seal)
    bridge = None
    if last.snapshot < standing.begins and not sentence:
        try:
            bridge = seal.unseal_bridge(stored.bridge or b"")
        except RotError as error:
            snapshot, pieces = None, []
            sentence = f"what leads from the snapshot to this epoch {error}: a peer has to send a snapshot"
    log = _Log(last, seal, snapshot.slot if snapshot else NO_SLOT, limits)
    log.read(stored.rows, stored.is_atomic, may_have_old=standing.epoch > 0)
    if log.fatal:
        raise StorageCorrupt(log.fatal)
    return Recovered(
        identity=seal.about.identity,
        last_seq=last.seq,
        records=log.records,
        lost=log.lost,
        snapshot=snapshot,
        pieces=pieces,
        snapshot_lost=max(last.snapshot, standing.begins) if sentence else None,
        findings=[*log.findings, *([sentence] if sentence else [])],
        standing=standing,
        prefix=log.prefix,
        last=last,
        bridge=bridge,
    )


class _Log:
    """Single-pass verifier of log rows, in ascending order."""

    def __init__(self, last: Last, seal: Seal, covered: Slot, limits: Limits) -> None:
        self.last = last
        self.covered = covered
        self.seal = seal
        self.records: list[LogRecord] = []
        self.lost: list[Header] = []
        self.findings: list[str] = []
        self.fatal: list[str] = []
        self.prefix = Prefix(last.first, limits.truncate_rows)
        # All records below `_next_seq` have been scanned. If the last one was unreadable, `_pending_error` holds the
        # reason until the next row supplies its header. Otherwise `_expected_headers` lists the valid copies.
        self._next = last.first
        self._open: str | None = None
        self._headers: tuple[Header, ...] = ()
        self._gone: list[int] = []  # Consecutive unreadable records whose header copies are also lost.

    def read(self, rows: Iterable[tuple[int, bytes]], is_atomic: bool, *, may_have_old: bool) -> None:
        """Scan all rows. If `allow_stale_rows`, rows left over from a previous epoch are not reported."""
        below, above = [], []
        for seq, row in rows:
            if seq < self.last.first:
                below.append(seq)
            elif seq > self.last.seq:
                above.append(seq)
            else:
                self._skip_to(seq)
                try:
                    previous, record = self.seal.unseal(row, seq)
                except RotError as error:
                    self._unreadable(str(error))
                else:
                    self._readable(previous, record, len(row))
        self._skip_to(self.last.seq + 1)
        if self.last.count:
            self._know_previous(self.last.header, "the row that names the last record")
        if below and not may_have_old:
            self.findings.append(f"deleted {_many(below[0], below[-1])}: truncated before, but still there")
        if above and is_atomic:
            self.fatal.append(
                f"found {_many(above[0], above[-1])} behind the last one, {self.last.seq}, though both are written in "
                f"one transaction: the row that names the last record is an old one"
            )
        elif above:
            self.findings.append(
                f"cut {_many(above[0], above[-1])}: being written when the node stopped, and nobody was told of it"
            )

    def _skip_to(self, seq: int) -> None:
        while self._next < seq:
            self._unreadable("is missing")

    def _readable(self, previous: Header, record: LogRecord, size: int) -> None:
        if self._next > self.last.first:
            self._know_previous(previous, f"record {self._next}")
        header = record.header
        self.records.append(record)
        self.prefix.append(self._next, header, size)
        # Early builds of 0.2.0 omitted the view number from this header.
        self._headers = (header, Header()) if type(record) is Entered else (header,)
        self._next += 1

    def _unreadable(self, why: str) -> None:
        if self._open is not None:
            self._gone.append(self._next - 1)
        self._open = why
        self._headers = ()
        self._next += 1

    def _know_previous(self, header: Header, where: str) -> None:
        """Use the header copy found in `source` to verify or identify the previous record."""
        seq = self._next - 1
        if self._gone:
            copies = "the copy of its header" if len(self._gone) == 1 else "the copies of their headers"
            self.fatal.append(
                f"neither {_many(self._gone[0], self._gone[-1])} nor {copies} can be read: what the node promised or "
                f"voted there is unknown"
            )
            self._gone.clear()
        if self._open is not None:
            self.lost.append(header)
            self.prefix.append(seq, header, 0)
            self.findings.append(
                f"record {seq} {self._open}. {_meaning(header, self.covered)} (copy of its header in {where})"
            )
            self._open = None
        elif self._headers and header not in self._headers:
            self.fatal.append(
                f"record {seq} and the copy of its header in {where} disagree: one of them is an old one, and what the "
                f"node promised or voted there is unknown"
            )


def _read_snapshot(
    row: bytes | None, found: dict[int, StoredPiece], last: Last, seal: Seal
) -> tuple[SnapshotTaken | None, list[bytes], str]:
    """Return the verified snapshot, its chunks and an error message, which is "" on success."""
    if last.snapshot == NO_SLOT:
        return None, [], ""
    name = f"the snapshot of slot {last.snapshot}"
    meaning = "a peer has to send one before the node can serve"
    if row is None:
        return None, [], f"{name} has lost its description: {meaning}"
    try:
        taken = seal.unseal_taken(row)
    except RotError as error:
        return None, [], f"the description of {name} {error}: {meaning}"
    if taken.slot != last.snapshot:
        return None, [], f"{name} has the description of another one, of slot {taken.slot}: {meaning}"
    pieces: list[bytes] = []
    for index in range(taken.pieces):
        piece = found.get(index)
        if piece is None:
            return None, [], f"piece {index} of {taken.pieces} of {name} is missing: {meaning}"
        if piece.crc != seal.piece_crc(taken.slot, index, piece.data):
            return None, [], f"piece {index} of {taken.pieces} of {name} has a wrong checksum: {meaning}"
        pieces.append(piece.data)
    try:
        digest = digest_of(taken.slot, pieces)
    except SnapshotError as error:
        return None, [], f"{error}: {meaning}"
    if digest != taken.digest:
        return None, [], f"{name} does not have the digest it should have: {meaning}"
    return taken, pieces, ""


def slots_of(header: Header) -> str:
    """Format a header's slot range, such as "slot 7" or "slots 7 to 9"."""
    if header.count == 1:
        return f"slot {header.slot}"
    return f"slots {header.slot} to {header.slot + header.count - 1}"


def _many(first: int, stop: int) -> str:
    return f"record {first}" if first == stop else f"records {first} to {stop}"


def _meaning(header: Header, covered: Slot) -> str:
    if is_about_views(header):
        if header.count:
            return "It held a vote about who is primary: the node is silent about that change until it is healed"
        return "It held a promise about who is primary, which is kept all the same"
    if header.count:
        # EPaxos records also have no round, whether or not their instance is committed.
        vote = f"a vote of round {header.rnd}" if header.rnd != NO_ROUND else "a decision (EPaxos: perhaps a vote)"
        if header.slot + header.count - 1 <= covered:
            return f"It held {vote} for {slots_of(header)}, which the snapshot of slot {covered} covers"
        return f"It held {vote} for {slots_of(header)}: the node is silent about them until it is healed"
    if header.rnd != NO_ROUND:
        return f"It held the promise of round {header.rnd}, which is kept all the same"
    return "It held a hint that can be lost"

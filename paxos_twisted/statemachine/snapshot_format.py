"""The encoding of a state's tables as the chunks of a snapshot, and their digest."""

from collections import deque
from collections.abc import Sequence
from typing import Annotated, Any, Final, Protocol
from weakref import WeakSet

import msgspec
from blake3 import blake3
from msgspec import Meta

from paxos_twisted.common.limits import LIMITS, SNAPSHOT_CHUNK_BYTES_MAX, Limits
from paxos_twisted.common.types import Slot
from paxos_twisted.statemachine.tables.table import EncodedRows, ShardedTable

ENGINE_STATE_ID = 255
"""Pseudo table ID under which a snapshot stores the engine's state."""

SECTION_BYTES_MAX: Final = SNAPSHOT_CHUNK_BYTES_MAX - 2 * LIMITS.chunk_bytes
"""Size at which a section is split over several chunks, because a single row or session can be larger."""

Chunk = bytes | memoryview
"""An encoded part of a snapshot."""


class SnapshotError(Exception):
    """A snapshot could not be read or decoded, or has the wrong digest. None of its rows have been installed."""


class SnapshotAbandonedError(Exception):
    """A snapshot cannot be completed, because the state that it copies has been discarded."""


OTHER_VERSION_HINT: Final = "use the version that wrote the data to export it"


class TableOwner(Protocol):
    """What a snapshot needs of a `ReplicatedState`."""

    limits: Limits
    checksum: int
    is_discarded: bool
    row_holders: WeakSet[SnapshotBuilder | SnapshotLoader]

    def tables(self) -> dict[int, ShardedTable[Any, Any]]:
        """Return the tables by their IDs."""
        ...


class SnapshotLoader:
    """Incremental deserializer that loads snapshot chunks into new tables without retaining the chunks."""

    def __init__(self, state: TableOwner, slot: Slot) -> None:
        self.slot = slot
        self.tables = {table_id: table.make_empty() for table_id, table in state.tables().items()}
        self.digest = ""
        """Digest of the snapshot, set by `verify`."""
        self.size = 0
        """Total size of the chunks in bytes."""
        self.is_abandoned = False
        """Whether the state was discarded after the loading began, so that it must not continue."""
        self._hasher = StateDigest(slot)
        self._engine_state_parts: list[bytes] = []
        self._partial: list[bytes] = []  # The pieces of a split section.
        # The first error from loading a row. The exception's traceback would form a cycle that keeps the tables alive.
        self._problem: str | None = None
        state.row_holders.add(self)

    def abandon(self) -> None:
        """Free the rows that have been loaded."""
        self.is_abandoned = True
        self.tables.clear()

    def add(self, chunk: Chunk) -> None:
        """Load the next chunk.

        Raises:
            SnapshotError: The chunk is malformed.
        """
        try:
            sections = _decode_chunk(chunk)
        except _DECODE_ERRORS as error:
            raise self._make_decode_error(str(error)) from error
        self.size += len(chunk)
        self._hasher.add(sections)
        try:
            for table_id, count, body in sections:
                if table_id == ENGINE_STATE_ID:
                    self._engine_state_parts.append(body)
                elif not count:
                    self._partial.append(body)
                elif self._problem is None:
                    if table_id not in self.tables:
                        raise ValueError(f"this version does not support table {table_id}; {OTHER_VERSION_HINT}")
                    self._load_rows(table_id, (count, b"".join((*self._partial, body))))
                    self._partial.clear()
        except (*_DECODE_ERRORS, KeyError) as error:
            self._problem = str(error)  # Deferred, since the digest distinguishes corruption from incompatibility.

    def _load_rows(self, table_id: int, rows: EncodedRows) -> None:
        self.tables[table_id].load(rows)

    def verify(self, digest: str) -> None:
        """Validate the snapshot after all chunks have been added.

        Raises:
            SnapshotError: The digest does not match, or a row could not be loaded.
        """
        self.digest = self._hasher.digest()
        if self.digest != digest:
            raise SnapshotError(f"the snapshot of slot {self.slot} does not match digest {digest}")
        if self._problem is not None:
            raise self._make_decode_error(self._problem)

    @property
    def engine_state(self) -> bytes:
        """The engine state in the snapshot, or empty bytes if there is none."""
        return b"".join(self._engine_state_parts)

    def _make_decode_error(self, problem: str) -> SnapshotError:
        return SnapshotError(f"the snapshot of slot {self.slot} cannot be decoded: {problem}")


class SnapshotVerifier(SnapshotLoader):
    """A loader that keeps no rows. It shows whether a snapshot can be loaded, without the memory for a second state."""

    def _load_rows(self, table_id: int, rows: EncodedRows) -> None:
        super()._load_rows(table_id, rows)
        self.tables[table_id] = self.tables[table_id].make_continuation()


class SnapshotBuilder:
    """Incremental serializer for the replicated state as of one slot.

    It reads copy-on-write views of the tables, so the node can keep applying commands. Call `next_chunk` until it
    returns None, then call `digest`.
    """

    def __init__(self, state: TableOwner, slot: Slot) -> None:
        assert not state.is_discarded
        self.slot = slot
        self.checksum = state.checksum
        self.is_abandoned = False
        """Whether the state has been discarded, so that `next_chunk` raises."""
        self._chunk_bytes = state.limits.chunk_bytes
        self._tables = [(table_id, table.freeze()) for table_id, table in state.tables().items()]
        self._hasher = StateDigest(self.slot)
        self._pieces: deque[_Section] = deque()  # The rest of a split section.
        self._engine_state = memoryview(b"")  # A view, so that taking a chunk does not copy the rest.
        state.row_holders.add(self)

    def abandon(self) -> None:
        """Free the rows that have not been serialized yet."""
        self.is_abandoned = True
        self._tables.clear()

    def set_engine_state(self, engine_state: bytes) -> None:
        """Include the engine's state ahead of the tables. Call this before the first `next_chunk`."""
        self._engine_state = memoryview(engine_state)

    def next_chunk(self) -> bytes | None:
        """Serialize and return the next chunk, or None when the snapshot is complete.

        A chunk takes a few milliseconds. Smaller chunks would prolong the snapshot, during which writes are slower.

        Raises:
            SnapshotAbandonedError: The state has been discarded.
        """
        if self.is_abandoned:
            raise SnapshotAbandonedError(f"the state of slot {self.slot} has been replaced by a peer's snapshot")
        sections: list[_Section] = []
        size = 0
        if self._engine_state:
            body, self._engine_state = self._engine_state[: self._chunk_bytes], self._engine_state[self._chunk_bytes :]
            sections.append((ENGINE_STATE_ID, 0, bytes(body)))
            size = len(body)
        while self._tables and size < self._chunk_bytes and not self._pieces:
            table_id, view = self._tables[0]
            row_groups: list[EncodedRows] = []
            for rows in view:
                row_groups.append(rows)
                size += len(rows[1])
                if size >= self._chunk_bytes:
                    break
            else:
                del self._tables[0]
            if row_groups:
                sections.append(
                    (table_id, sum([count for count, _ in row_groups]), b"".join([body for _, body in row_groups]))
                )
        if sections and len(sections[-1][2]) > SECTION_BYTES_MAX:
            table_id, count, data = sections.pop()
            *heads, tail = (data[start : start + SECTION_BYTES_MAX] for start in range(0, len(data), SECTION_BYTES_MAX))
            self._pieces += [*((table_id, 0, head) for head in heads), (table_id, count, tail)]
        if self._pieces:
            sections.append(self._pieces.popleft())
        if not sections:
            return None
        self._hasher.add(sections)
        return msgspec.msgpack.encode(sections)

    def digest(self) -> str:
        """Return the snapshot's digest. This is valid only after `next_chunk` has returned None."""
        assert not self._tables
        return self._hasher.digest()

    def table_digests(self) -> dict[int, bytes]:
        """Return a short digest of each nonempty table, by ID, to locate a difference. This is valid with `digest`."""
        return {table_id: table_hash.digest(4) for table_id, table_hash in self._hasher.table_hashes.items()}


class StateDigest:
    """Incremental state hash that is independent of chunk boundaries."""

    def __init__(self, slot: Slot) -> None:
        self._slot = slot
        self.table_hashes: dict[int, blake3] = {}
        """The hash of each table so far, by ID."""

    def add(self, sections: list[_Section]) -> None:
        """Hash the sections of a decoded chunk."""
        for table_id, _, body in sections:
            self.table_hashes.setdefault(table_id, blake3()).update(body)

    def add_chunk(self, chunk: Chunk) -> None:
        """Decode and hash a chunk.

        Raises:
            SnapshotError: The chunk is malformed.
        """
        try:
            self.add(_decode_chunk(chunk))
        except _DECODE_ERRORS as error:
            raise SnapshotError(f"a chunk of the snapshot of slot {self._slot} cannot be decoded: {error}") from error

    def digest(self) -> str:
        """Return the hex BLAKE3 digest of the slot and all sections added so far."""
        combined = blake3(self._slot.to_bytes(8, "big", signed=True))
        for table_id, table_hash in sorted(self.table_hashes.items()):
            combined.update(bytes([table_id]) + table_hash.digest())
        return combined.hexdigest()


def compute_snapshot_digest(slot: Slot, chunks: Sequence[Chunk]) -> str:
    """Compute the digest of a serialized snapshot.

    Raises:
        SnapshotError: A chunk is malformed.
    """
    digest = StateDigest(slot)
    for chunk in chunks:
        digest.add_chunk(chunk)
    return digest.digest()


_Section = tuple[Annotated[int, Meta(ge=0, le=255)], Annotated[int, Meta(ge=0, lt=2**32)], bytes]
"""A chunk section: `(table ID, row count, encoded rows)` or `(ENGINE_STATE_ID, 0, data)`.

With a row count of 0, the rows continue in the next section.
"""

_DECODE_ERRORS = (msgspec.DecodeError, ValueError, RecursionError)
"""Exceptions caused by malformed data: wrong types, invalid UTF-8, excessive nesting or unsorted rows."""


def _decode_chunk(chunk: Chunk) -> list[_Section]:
    return msgspec.msgpack.decode(chunk, type=list[_Section])

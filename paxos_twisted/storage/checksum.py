"""Checksummed row encoding, which detects corruption and misplaced rows [rule 51].

A row is a msgpack body followed by a big-endian CRC-32. The CRC is seeded with the cluster, node, storage ID and row
type, so a row of another type or data directory fails verification. The seeds are precomputed, which leaves one pass
over the body per row.
"""

import struct
from collections.abc import Mapping
from typing import Any, NamedTuple
from zlib import crc32

import msgspec

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.records import (
    EpochTransitionRecord,
    LogRecord,
    RecordHeader,
    ReplayChecksum,
    SnapshotCompleteRecord,
)
from paxos_twisted.storage.errors import ChecksumError

CRC_BYTES = 4


_encode = msgspec.msgpack.Encoder().encode
_LAST_COMMIT = struct.Struct(">2Q")


class LogEndMarker(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The extent of the log, written atomically with its rows."""

    seq: int = 0
    """Sequence number of the last record, counting from 1, or 0 if none has been written."""
    header: RecordHeader = RecordHeader()
    """A copy of the last record's header. Every other header is copied into the following row."""
    count: int = 0
    """Number of retained records, which range from `seq - count + 1` to `seq`."""
    snapshot: Slot = NO_SLOT
    """Slot of the durable snapshot. No slot above it has been truncated."""
    wall_time_ms: int = 0
    """Unix milliseconds at which a command was last stored, or 0 if none was. Forced recovery displays it."""
    commit_no: int = 0
    """Number of the commit that wrote this marker. It is 0 in a new database."""
    metadata_crc: int = 0
    """Checksum of the node metadata as of that commit, which exposes an older row that is otherwise intact."""
    replay_checksum: ReplayChecksum | None = None
    """The latest checksum of the applied commands."""
    deletable_count: int = 0
    """Number of the oldest retained records that a compaction has yet to delete. A restarted node resumes it."""

    @property
    def first_seq(self) -> int:
        """The sequence number of the oldest retained record, or `seq + 1` if there is none."""
        return self.seq - self.count + 1

    @property
    def stored_seqs(self) -> range:
        """The rows to keep after recovery. The last row is kept even if truncated, because it holds this marker."""
        return range(min(self.first_seq, self.seq), self.seq + 1)


class LastCommit(NamedTuple):
    """The position of a commit that is known to be durable. See `paxos_twisted.storage.last_commit`."""

    commit_no: int = 0
    seq: int = 0


class StoreHeader(NamedTuple):
    """The identity of a data directory. Its checksum is unseeded, so it can be read first."""

    format: int
    """Cluster format version."""
    cluster: str
    node: NodeId
    storage_id: str
    """Random ID generated when the data directory is initialized."""


class ChecksumCodec:
    """Encoder and decoder for the rows of one data directory.

    Each `decode_` method raises `ChecksumError` if a row is corrupt, is of another type or belongs to another data
    directory.
    """

    __slots__ = (
        "_chunk_seed",
        "_end_marker_seed",
        "_last_commit_seed",
        "_metadata_seed",
        "_record_seed",
        "_settings_seed",
        "_snapshot_seed",
        "_transition_seed",
        "store_header",
    )

    def __init__(self, cluster: str, node: NodeId, storage_id: str, format_version: int = LATEST_FORMAT) -> None:
        self.store_header = StoreHeader(format_version, cluster, node, storage_id)
        base_seed = crc32(_encode((cluster, node, storage_id)))
        self._record_seed, self._end_marker_seed, self._snapshot_seed, self._chunk_seed, self._settings_seed = (
            crc32(kind, base_seed) for kind in (b"record", b"end_marker", b"snapshot", b"chunk", b"settings")
        )
        self._metadata_seed = crc32(b"metadata", base_seed)
        self._transition_seed = crc32(b"transition", base_seed)
        self._last_commit_seed = crc32(b"last_commit", base_seed)

    def encode_record(self, seq: int, previous: RecordHeader, record: LogRecord) -> bytes:
        """Encode log record `seq` together with `previous`, the header of record `seq - 1`."""
        body = _encode((seq, previous, record))
        return body + crc32(body, self._record_seed).to_bytes(4, "big")

    def decode_record(self, row: bytes, seq: int) -> tuple[RecordHeader, LogRecord]:
        """Decode a log row.

        Args:
            row: The stored bytes.
            seq: The expected sequence number.

        Returns:
            The previous record's header, and the record.

        Raises:
            ChecksumError: The row is corrupt or contains a different record.
        """
        stored_seq, previous, record = _decode_row(row, self._record_seed, _record_decoder)
        if stored_seq != seq:
            raise ChecksumError(f"contains record {stored_seq} instead")
        return previous, record

    def encode_end_marker(self, end_marker: LogEndMarker) -> bytes:
        return _encode_row(end_marker, self._end_marker_seed)

    def decode_end_marker(self, row: bytes) -> LogEndMarker:
        return _decode_row(row, self._end_marker_seed, _end_marker_decoder)

    def encode_snapshot(self, snapshot: SnapshotCompleteRecord) -> bytes:
        return _encode_row(snapshot, self._snapshot_seed)

    def decode_snapshot(self, row: bytes) -> SnapshotCompleteRecord:
        return _decode_row(row, self._snapshot_seed, _snapshot_decoder)

    def encode_metadata(self, metadata: NodeMetadata) -> bytes:
        return _encode_row(metadata, self._metadata_seed)

    def decode_metadata(self, row: bytes) -> NodeMetadata:
        return _decode_row(row, self._metadata_seed, _metadata_decoder)

    def encode_transition(self, transition: EpochTransitionRecord) -> bytes:
        return _encode_row(transition, self._transition_seed)

    def decode_transition(self, row: bytes) -> EpochTransitionRecord:
        return _decode_row(row, self._transition_seed, _transition_decoder)

    def encode_settings(self, settings: Mapping[str, str]) -> bytes:
        """Encode the immutable settings that the log was written with."""
        return _encode_row(settings, self._settings_seed)

    def decode_settings(self, row: bytes) -> dict[str, str]:
        return _decode_row(row, self._settings_seed, _settings_decoder)

    def encode_last_commit(self, commit_no: int, seq: int) -> bytes:
        """Encode a `LastCommit` with a fixed size, so that it can be overwritten in place."""
        body = _LAST_COMMIT.pack(commit_no, seq)
        return body + crc32(body, self._last_commit_seed).to_bytes(4, "big")

    def decode_last_commit(self, data: bytes) -> LastCommit:
        last_commit = LastCommit(*_LAST_COMMIT.unpack_from(data.ljust(_LAST_COMMIT.size)))
        if not data.startswith(self.encode_last_commit(*last_commit)):
            raise ChecksumError("has an invalid checksum")
        return last_commit

    def compute_chunk_crc(self, slot: Slot, index: int, data: bytes | memoryview) -> int:
        """Return the checksum stored with chunk `index` of the snapshot at `slot`."""
        return crc32(data, crc32(b"%d %d " % (slot, index), self._chunk_seed))


def get_row_crc(row: bytes) -> int:
    """Return the checksum that is stored in a row."""
    return int.from_bytes(row[-CRC_BYTES:], "big")


def encode_store_header(store_header: StoreHeader) -> bytes:
    """Encode the store header with an unseeded checksum."""
    return _encode_row(store_header, 0)


def decode_store_header(row: bytes) -> StoreHeader:
    """Decode the store header.

    Raises:
        ChecksumError: The row is corrupt.
    """
    return _decode_row(row, 0, _store_header_decoder)


_record_decoder = msgspec.msgpack.Decoder(tuple[int, RecordHeader, LogRecord])
_end_marker_decoder = msgspec.msgpack.Decoder(LogEndMarker)
_snapshot_decoder = msgspec.msgpack.Decoder(SnapshotCompleteRecord)
_metadata_decoder = msgspec.msgpack.Decoder(NodeMetadata)
_transition_decoder = msgspec.msgpack.Decoder(EpochTransitionRecord)
_settings_decoder = msgspec.msgpack.Decoder(dict[str, str])
_store_header_decoder = msgspec.msgpack.Decoder(StoreHeader)


def _encode_row(value: Any, seed: int) -> bytes:
    body = _encode(value)
    return body + crc32(body, seed).to_bytes(4, "big")


def _decode_row[Row](row: bytes, seed: int, decoder: msgspec.msgpack.Decoder[Row]) -> Row:
    body = row[:-CRC_BYTES]
    if crc32(body, seed) != int.from_bytes(row[-CRC_BYTES:], "big") or len(row) <= CRC_BYTES:
        raise ChecksumError("has an invalid checksum")
    try:
        return decoder.decode(body)
    except msgspec.DecodeError as error:
        raise ChecksumError(f"cannot be decoded ({error})") from error

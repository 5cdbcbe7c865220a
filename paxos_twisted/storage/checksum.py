"""Checksummed row encoding, which detects corruption and misplaced rows. [rule 51]

A row is a msgpack body followed by a big-endian CRC-32. The CRC is seeded with the cluster, node, storage ID and row
type, so a row of another type or data directory fails verification. The seeds are precomputed, which leaves one pass
over the body per row.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple, TypeVar
from zlib import crc32

import msgspec

from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.node_metadata import Standing
from paxos_twisted.consensus.records import Bridge, Header, LogRecord, SnapshotTaken
from paxos_twisted.storage.errors import RotError

CRC_BYTES = 4

Row = TypeVar("Row")

_encode = msgspec.msgpack.Encoder().encode


class Last(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The extent of the log, written atomically with its rows."""

    seq: int = 0
    """Sequence number of the last record, counting from 1, or 0 if none has been written."""
    header: Header = Header()
    """A copy of the last record's header. Every other header is copied into the following row."""
    count: int = 0
    """Number of retained records, which range from `seq - count + 1` to `seq`."""
    snapshot: Slot = NO_SLOT
    """Slot of the durable snapshot. No slot above it has been truncated."""
    date_ms: int = 0
    """Unix milliseconds at which a command was last stored, or 0 if none was. Forced recovery displays it."""

    @property
    def first(self) -> int:
        """The sequence number of the oldest retained record, or `seq + 1` if there is none."""
        return self.seq - self.count + 1


class About(NamedTuple):
    """The identity of a data directory. Its checksum is unseeded, so it can be read first."""

    format: int
    """Cluster format version."""
    cluster: str
    node: NodeId
    identity: str
    """Random ID generated when the data directory is initialized."""


class Seal:
    """Encoder and decoder for the rows of one data directory.

    Each `decode_` method raises `ChecksumError` if a row is corrupt, is of another type or belongs to another data
    directory.
    """

    __slots__ = ("_bridge", "_last", "_piece", "_row", "_standing", "_taken", "_terms", "about")

    def __init__(self, cluster: str, node: NodeId, identity: str, format_no: int = NEWEST) -> None:
        self.about = About(format_no, cluster, node, identity)
        owner = crc32(_encode((cluster, node, identity)))
        self._row, self._last, self._taken, self._piece, self._terms = (
            crc32(kind, owner) for kind in (b"row", b"last", b"taken", b"piece", b"terms")
        )
        self._standing, self._bridge = crc32(b"standing", owner), crc32(b"bridge", owner)

    def seal(self, seq: int, previous: Header, record: LogRecord) -> bytes:
        """Encode log record `seq` together with `previous`, the header of record `seq - 1`."""
        body = _encode((seq, previous, record))
        return body + crc32(body, self._row).to_bytes(4, "big")

    def unseal(self, row: bytes, seq: int) -> tuple[Header, LogRecord]:
        """Decode a log row.

        Args:
            row: The stored bytes.
            seq: The expected sequence number.

        Returns:
            The previous record's header, and the record.

        Raises:
            ChecksumError: The row is corrupt or contains a different record.
        """
        number, previous, record = _open(row, self._row, _row_decoder)
        if number != seq:
            raise RotError(f"holds record {number} instead")
        return previous, record

    def seal_last(self, last: Last) -> bytes:
        return _close(last, self._last)

    def unseal_last(self, row: bytes) -> Last:
        return _open(row, self._last, _last_decoder)

    def seal_taken(self, taken: SnapshotTaken) -> bytes:
        return _close(taken, self._taken)

    def unseal_taken(self, row: bytes) -> SnapshotTaken:
        return _open(row, self._taken, _taken_decoder)

    def seal_standing(self, standing: Standing) -> bytes:
        return _close(standing, self._standing)

    def unseal_standing(self, row: bytes) -> Standing:
        return _open(row, self._standing, _standing_decoder)

    def seal_bridge(self, bridge: Bridge) -> bytes:
        return _close(bridge, self._bridge)

    def unseal_bridge(self, row: bytes) -> Bridge:
        return _open(row, self._bridge, _bridge_decoder)

    def seal_terms(self, terms: Mapping[str, str]) -> bytes:
        """Encode the immutable settings that the log was written with."""
        return _close(terms, self._terms)

    def unseal_terms(self, row: bytes) -> dict[str, str]:
        return _open(row, self._terms, _terms_decoder)

    def piece_crc(self, slot: Slot, index: int, data: bytes) -> int:
        """Return the checksum stored with chunk `index` of the snapshot at `slot`."""
        return crc32(data, crc32(b"%d %d " % (slot, index), self._piece))


def seal_about(about: About) -> bytes:
    """Encode the store header with an unseeded checksum."""
    return _close(about, 0)


def unseal_about(row: bytes) -> About:
    """Decode the store header.

    Raises:
        ChecksumError: The row is corrupt.
    """
    return _open(row, 0, _about_decoder)


_row_decoder = msgspec.msgpack.Decoder(tuple[int, Header, LogRecord])
_last_decoder = msgspec.msgpack.Decoder(Last)
_taken_decoder = msgspec.msgpack.Decoder(SnapshotTaken)
_standing_decoder = msgspec.msgpack.Decoder(Standing)
_bridge_decoder = msgspec.msgpack.Decoder(Bridge)
_terms_decoder = msgspec.msgpack.Decoder(dict[str, str])
_about_decoder = msgspec.msgpack.Decoder(About)


def _close(value: Any, start: int) -> bytes:
    body = _encode(value)
    return body + crc32(body, start).to_bytes(4, "big")


def _open(row: bytes, start: int, decoder: "msgspec.msgpack.Decoder[Row]") -> Row:
    body = row[:-CRC_BYTES]
    if crc32(body, start) != int.from_bytes(row[-CRC_BYTES:], "big") or len(row) <= CRC_BYTES:
        raise RotError("has a wrong checksum")
    try:
        return decoder.decode(body)
    except msgspec.DecodeError as error:
        raise RotError(f"does not decode ({error})") from error

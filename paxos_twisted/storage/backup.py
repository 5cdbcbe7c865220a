"""The backup format: the replicated state as of one slot, in a stream or a file.

Each record has a four-byte big-endian length prefix::

    length, BackupHeader | length, chunk 0 | length, chunk 1 | … | length, BackupTrailer

The chunks are those of a snapshot. A node sends the stream uncompressed; `paxosctl backup` verifies it and stores it
with gzip.
"""

import gzip
from collections.abc import Iterator
from typing import Final, Protocol
from zlib import crc32
from zlib import error as ZlibError

import msgspec

from paxos_twisted.common.format_version import problem_of
from paxos_twisted.common.types import Slot
from paxos_twisted.statemachine.replicated_state import Picture, SnapshotError, StateDigest

RECORD_BYTES_MAX: Final = 64 * 1024 * 1024
"""Upper bound on the size of a valid record."""


class BackupError(Exception):
    """A backup is invalid, corrupt or in an unsupported format. The message is suitable for end users."""


class Head(msgspec.Struct, array_like=True, frozen=True, tag="paxos-twisted backup"):
    """The first record of a backup, which describes its origin."""

    format: int
    """Cluster format version."""
    version: str
    """Software version of the node that produced the backup."""
    cluster: str
    engine: str
    application: str
    slot: Slot
    """The last slot included in the state."""
    date_ms: int
    """Creation time in Unix milliseconds, by the node's clock."""
    epoch: int = 0
    """Number of reconfigurations before the backup."""
    log: str = ""
    """ID of the log that `slot` refers to. See `paxos_twisted.replica.log_tail`."""
    session_expiry: int = 0
    """The cluster's session TTL, needed to replay later commands deterministically."""
    state_mib: int = 0
    """The cluster's state quota, needed to replay later commands deterministically."""


class End(msgspec.Struct, array_like=True, frozen=True, tag="end"):
    """The last record of a backup."""

    digest: str
    """The digest of the state."""
    crc: int
    """CRC-32 of all bytes before this record."""


class Source(Protocol):
    """A readable binary stream, such as a file or an HTTP response."""

    def read(self, size: int, /) -> bytes:
        """Read up to `size` bytes, returning empty bytes at the end of the stream."""
        ...


_encode = msgspec.msgpack.Encoder().encode
_decoder: "msgspec.msgpack.Decoder[Head | bytes | End]" = msgspec.msgpack.Decoder(Head | bytes | End)


def stream(head: Head, picture: Picture) -> Iterator[bytes]:
    """Yield the length-prefixed records of a backup."""
    record: Head | bytes | None = head
    crc = 0
    while record is not None:
        framed = _framed(record)
        crc = crc32(framed, crc)
        yield framed
        record = picture.next_piece()
    yield _framed(End(picture.digest(), crc))


class Backup:
    """Streaming reader that iterates over a backup's chunks.

    The checksums are verified at the end, so the chunks can be trusted only once iteration has completed.

    Raises:
        BackupError: The backup is invalid or corrupt. This can also be raised during iteration.
    """

    def __init__(self, source: Source) -> None:
        self._source = source
        self._crc = self._crc_before = 0  # Running CRC with and without the latest record.
        head = self._next()
        if not isinstance(head, Head):
            raise BackupError("this is no backup")
        if problem := problem_of(head.format):
            raise BackupError(f"this backup {problem}")
        self.head = head
        self.digest = ""
        """The digest of the state, set when iteration completes."""

    def __iter__(self) -> Iterator[bytes]:
        digest = StateDigest(self.head.slot)
        while isinstance(record := self._next(), bytes):
            try:
                digest.add_piece(record)
            except SnapshotError as error:
                raise BackupError(f"the backup is damaged: {error}") from error
            yield record
        self.digest = digest.digest()
        if record != End(self.digest, self._crc_before):
            raise BackupError("the backup is damaged: it does not have the checksums that it should have")

    def _next(self) -> Head | bytes | End:
        size = int.from_bytes(self._read(4), "big")
        if size > RECORD_BYTES_MAX:
            raise BackupError("this is no backup, or it is damaged")
        body = self._read(size)
        self._crc, self._crc_before = crc32(body, crc32(size.to_bytes(4, "big"), self._crc)), self._crc
        try:
            return _decoder.decode(body)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise BackupError(f"this is no backup, or it is damaged: {error}") from error

    def _read(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            try:
                more = self._source.read(size - len(data))
            except EOFError:  # Raised by gzip for a truncated file.
                more = b""
            except (gzip.BadGzipFile, ZlibError) as damage:
                raise BackupError(f"this is no backup, or it is damaged: {damage}") from damage
            if not more:
                raise BackupError("the backup is not complete: its end is missing")
            data += more
        return data


def _framed(record: Head | bytes | End) -> bytes:
    body = _encode(record)
    return len(body).to_bytes(4, "big") + body

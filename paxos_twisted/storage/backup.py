"""A backup: the replicated state after one slot, as a stream or in a file.

    length, Head | length, piece 0 | length, piece 1 | … | length, End

The pieces are those of a snapshot (see `paxos_twisted.statemachine.replicated_state`). A length has four bytes,
big-endian. A node sends the stream as it is; `paxosctl backup` checks it and writes it down, compressed with gzip.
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
"""A longer record is none of ours."""


class BackupError(Exception):
    """This is no backup, or it is damaged. The text is a sentence for people."""


class Head(msgspec.Struct, array_like=True, frozen=True, tag="paxos-twisted backup"):
    """What a backup holds."""

    format: int
    """See `paxos_twisted.common.format_version`."""
    version: str
    """Of the program."""
    cluster: str
    engine: str
    application: str
    slot: Slot
    """The state is the one after this slot."""
    date_ms: int
    """When it was taken, since 1970, by the clock of the node."""
    epoch: int = 0
    """How often the members had changed."""
    log: str = ""
    """In which log that slot is, see `paxos_twisted.replica.log_tail`."""
    session_expiry: int = 0
    """With this, and …"""
    state_mib: int = 0
    """… this, the commands behind it were applied."""


class End(msgspec.Struct, array_like=True, frozen=True, tag="end"):
    """The last record."""

    digest: str
    """The digest of the state."""
    crc: int
    """CRC-32 of all bytes before this record."""


class Source(Protocol):
    """Where bytes come from: a file, or an HTTP answer."""

    def read(self, size: int, /) -> bytes:
        """The next bytes, at most `size`; none at the end."""
        ...


_encode = msgspec.msgpack.Encoder().encode
_decoder: "msgspec.msgpack.Decoder[Head | bytes | End]" = msgspec.msgpack.Decoder(Head | bytes | End)


def stream(head: Head, picture: Picture) -> Iterator[bytes]:
    """The records of a backup, one after the other, each with its length."""
    record: Head | bytes | None = head
    crc = 0
    while record is not None:
        framed = _framed(record)
        crc = crc32(framed, crc)
        yield framed
        record = picture.next_piece()
    yield _framed(End(picture.digest(), crc))


class Backup:
    """A backup that is being read. Iterate over its pieces: whoever has seen the last one knows that all are right.

    Raises:
        BackupError: it is none, or (also while pieces are read) it is damaged.
    """

    def __init__(self, source: Source) -> None:
        self._source = source
        self._crc = self._crc_before = 0  # of all that was read, with and without the last record
        head = self._next()
        if not isinstance(head, Head):
            raise BackupError("this is no backup")
        if problem := problem_of(head.format):
            raise BackupError(f"this backup {problem}")
        self.head = head
        self.digest = ""
        """The digest of the state, once all pieces were read."""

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
            except EOFError:  # so says gzip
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

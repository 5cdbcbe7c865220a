"""Detection of corruption in SQLite's write-ahead log (WAL), which must happen before SQLite opens it.

SQLite takes the first invalid frame for a torn write, and ignores the rest of the file. However, each transaction is
synced before the next one starts, so only the last one can be torn. If another transaction follows the invalid frame,
durable records are lost. [Protocol-Aware Recovery, section 3.3.3; https://www.sqlite.org/fileformat.html, section 4]
"""

import os
import struct
from bisect import bisect_left
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, NamedTuple

from paxos_twisted.storage.errors import StorageCorruptError

_HEADER = struct.Struct(">I12x8s2I")  # Magic number, salts and checksum.
_FRAME_HEADER = struct.Struct(">2I8s2I")  # Page number, database size in a commit frame, salts and checksum.
_BYTE_ORDERS = {0x377F0682: "<", 0x377F0683: ">"}  # The byte order of the checksum's input, by magic number.
_SECTOR_BYTES = 512
_SALTS = struct.Struct(">2I")  # Each restart of the WAL increments the first salt, and draws the second at random.
_HEADER_SALTS_OFFSET = 16
_FRAME_SALTS_OFFSET = 8

_RESTARTS_MAX = 1 << 16
"""More restarts than a WAL can have between two checks. The count wraps around, so an earlier one looks far ahead."""

_Checksum = tuple[int, ...]


class WalExtent(NamedTuple):
    """The committed part of a WAL, which is all that SQLite uses."""

    frames: int = 0
    database_pages: int = 0


class WalPosition(NamedTuple):
    """A point that an open WAL has reached."""

    salts: bytes
    offset: int
    """Where the last frame that is known to have these salts stores them, or else where the header does."""


class _Frame(NamedTuple):
    database_pages: int
    """The size of the database if this frame commits a transaction, and otherwise 0."""
    salts: bytes
    """Equal to the header's salts, unless the frame is left over from before the last checkpoint."""
    checksum: _Checksum
    """The stored checksum, which continues that of the previous frame."""
    data: bytes
    """The bytes that the checksum covers."""


def verify_wal(path: Path, page_bytes: int) -> WalExtent:
    """Check that any damage to a WAL could be a torn write. The file may be missing, and is not modified.

    Raises:
        StorageCorruptError: SQLite would discard transactions that were durable.
        OSError: The file cannot be read.
    """
    try:
        with path.open("rb") as file:
            damage, extent = _scan(file, page_bytes)
    except FileNotFoundError:
        return WalExtent()
    if damage:
        raise StorageCorruptError([f"{damage} of {path.name} is corrupt, and later writes follow"])
    return extent


def advance_position(fd: int, previous: WalPosition | None, page_bytes: int) -> WalPosition:
    """Return the position of a WAL whose last transaction was committed, given the result of the previous call."""
    salts = _read_salts(fd, _HEADER_SALTS_OFFSET)
    if previous is not None and previous.salts != salts:
        # The search below would delay the commits of a busy node, whose next checkpoint soon outdates the result.
        return WalPosition(salts, _HEADER_SALTS_OFFSET)
    offsets = range(_HEADER.size + _FRAME_SALTS_OFFSET, os.fstat(fd).st_size, _FRAME_HEADER.size + page_bytes)
    frames = bisect_left(offsets, True, key=lambda offset: _read_salts(fd, offset) != salts)
    return WalPosition(salts, offsets[frames - 1] if frames else _HEADER_SALTS_OFFSET)


def has_reached(fd: int, position: WalPosition) -> bool:
    """Return whether a WAL is at or beyond `position`, as it is unless another program has written to it."""
    salts = _read_salts(fd, _HEADER_SALTS_OFFSET)
    if salts == position.salts:
        return _read_salts(fd, position.offset) == salts
    restarts: int = (_SALTS.unpack(salts)[0] - _SALTS.unpack(position.salts)[0]) % (1 << 32)
    return any(salts) and 0 < restarts < _RESTARTS_MAX


def _read_salts(fd: int, offset: int) -> bytes:
    return os.pread(fd, _SALTS.size, offset).ljust(_SALTS.size, b"\0")


def _scan(file: BinaryIO, page_bytes: int) -> tuple[str, WalExtent]:
    """Return the location of any damage that is not a torn write, and the transactions that precede all damage."""
    header = file.read(_HEADER.size).ljust(_HEADER.size, b"\0")
    magic, salts, *header_checksum = _HEADER.unpack(header)
    byte_order = _BYTE_ORDERS.get(magic)
    frames = _read_frames(file, page_bytes)
    previous = _Frame(0, salts, tuple(header_checksum), b"")
    if byte_order is None or _extend_checksum((0, 0), header[:-8], byte_order) != previous.checksum:
        # The header is synced before the first frame is written.
        return "the header" if any(any(frame.salts) for frame in frames) else "", WalExtent()
    first_invalid = 0
    extent = WalExtent()
    for number, frame in enumerate(frames, 1):
        is_chained = (
            frame.salts == salts and _extend_checksum(previous.checksum, frame.data, byte_order) == frame.checksum
        )
        # The chain rules out the remains of an earlier torn write. SQLite may repeat a commit frame to fill a sector.
        if first_invalid and is_chained and previous.database_pages and frame.data != previous.data:
            return f"frame {first_invalid}", extent
        if not (is_chained or first_invalid):
            first_invalid = number
        if frame.database_pages and not first_invalid:
            extent = WalExtent(number, frame.database_pages)
        # A torn write can split a frame header between sectors, leaving a commit flag from before the last checkpoint.
        offset = file.tell() - page_bytes - _FRAME_HEADER.size
        is_split = offset % _SECTOR_BYTES + _FRAME_HEADER.size > _SECTOR_BYTES
        previous = frame._replace(database_pages=0) if is_split and not is_chained else frame
    return "", extent


def _read_frames(file: BinaryIO, page_bytes: int) -> Iterator[_Frame]:
    size = _FRAME_HEADER.size + page_bytes
    while len(frame := file.read(size)) == size:
        _, database_pages, salts, *checksum = _FRAME_HEADER.unpack_from(frame)
        yield _Frame(database_pages, salts, tuple(checksum), frame[:8] + frame[_FRAME_HEADER.size :])


def _extend_checksum(checksum: _Checksum, data: bytes, byte_order: str) -> _Checksum:
    first, second = checksum
    for even, odd in struct.iter_unpack(f"{byte_order}2I", data):
        first = (first + even + second) & 0xFFFFFFFF
        second = (second + odd + first) & 0xFFFFFFFF
    return first, second

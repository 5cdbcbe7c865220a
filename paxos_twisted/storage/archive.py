"""The archive format for point-in-time recovery: base backups, each with the log that follows it.

An archive directory contains these files for each base backup::

    2026-12-22T140000Z.backup    the state as of one slot; see paxos_twisted.storage.backup
    2026-12-22T140000Z.log       length, SegmentRecord | length, SegmentRecord | …
    2026-12-22T140000Z.end       the size of the log after its latest write, as {"bytes":N}

Nodes serve checksummed log segments, which are compressed but otherwise stored as received. Timestamps come from the
archiver's clock, so they do not depend on the nodes' wall clocks.

A log has no closing record, because it is valid after every write. Only the `.end` file can therefore reveal a copy
that was cut short. It is written after the log is synced, so a crash can leave it behind the log, but never ahead.
Archives of version 0.6.0 and older have none.
"""

import os
import time
import zlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from paxos_twisted.common.portability import sync_file
from paxos_twisted.common.types import Slot
from paxos_twisted.replica.catch_up.exported_state import UNKNOWN_TIME_MS, LogSegment
from paxos_twisted.storage.directory import sync_directory

HTTP_GONE: Final = 410
"""HTTP status returned when a node does not have the requested part of the log."""

FILE_NAME_TIME_FORMAT: Final = "%Y-%m-%dT%H%M%SZ"
"""The `strftime` format of archive file names."""
BACKUP_SUFFIX: Final = ".backup"
LOG_SUFFIX: Final = ".log"
END_SUFFIX: Final = ".end"
UNFINISHED_SUFFIX: Final = ".unfinished"
"""Suffix of a file that is still being written."""

SEGMENT_RECORD_BYTES_MAX: Final = 64 * 1024 * 1024
"""Upper bound on the size of a valid segment record."""

IDLE_WRITE_INTERVAL_MS: Final = 60_000
"""Interval at which an empty segment is written while the cluster is idle."""


class SegmentError(Exception):
    """A log segment is malformed or fails its checksum."""


class SegmentRecord(msgspec.Struct, array_like=True, frozen=True):
    """An encoded segment as stored in an archive file."""

    wall_time_ms: int
    """Time at which it was archived, in Unix milliseconds."""
    encoded: bytes


class LogEnd(msgspec.Struct, frozen=True):
    """The content of an `.end` file."""

    size: int = msgspec.field(name="bytes")


_encode = msgspec.msgpack.Encoder().encode
_segment_decoder = msgspec.msgpack.Decoder(LogSegment)
_record_decoder = msgspec.msgpack.Decoder(SegmentRecord)


def encode_segment(segment: LogSegment) -> bytes:
    """Encode a segment, prefixed with its CRC-32."""
    body = _encode(segment)
    return zlib.crc32(body).to_bytes(4, "big") + body


def decode_segment(encoded: bytes) -> LogSegment:
    """Verify and decode the output of `encode_segment`.

    Raises:
        SegmentError: The data is corrupt or malformed.
    """
    body = encoded[4:]
    if zlib.crc32(body).to_bytes(4, "big") != encoded[:4]:
        raise SegmentError("log segment is corrupt: checksum mismatch")
    try:
        return _segment_decoder.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise SegmentError(f"invalid log segment: {error}") from error


class ArchivedSegment(msgspec.Struct, frozen=True):
    """A segment read from an archive file."""

    segment: LogSegment
    wall_time_ms: int
    """Time at which it was archived, in Unix milliseconds."""
    end_offset: int
    """File offset just past the segment."""

    def to_wall_time_ms(self, decided_ms: int) -> int:
        """Convert a run's decision time to Unix milliseconds, or return an upper bound if it is unknown."""
        return self.wall_time_ms - (0 if decided_ms == UNKNOWN_TIME_MS else self.segment.now_ms - decided_ms)


def read_segments(path: Path) -> Iterator[ArchivedSegment]:
    """Yield the segments of a file, stopping at the first that is corrupt or not contiguous.

    Raises:
        OSError: The file cannot be read.
    """
    end: tuple[str, Slot] | None = None
    with path.open("rb") as file:
        while len(length_prefix := file.read(4)) == 4:
            data = file.read(min(size := int.from_bytes(length_prefix, "big"), SEGMENT_RECORD_BYTES_MAX))
            if len(data) != size:
                return
            try:
                record = _record_decoder.decode(zlib.decompress(data))
                segment = decode_segment(record.encoded)
            except zlib.error, msgspec.DecodeError, SegmentError:
                return
            if end is not None and end != (segment.log_id, segment.slot):
                return
            end = segment.end_position
            yield ArchivedSegment(segment, record.wall_time_ms, file.tell())


def read_contiguous_segments(paths: list[Path]) -> Iterator[tuple[Path, ArchivedSegment]]:
    """Yield the segments of consecutive logs up to the first gap, each with its file.

    A log can extend past the start of the next one, even into another epoch. The repeated runs are omitted.

    Raises:
        OSError: A file cannot be read.
    """
    position: tuple[str, Slot] | None = None
    for path in paths:
        for archived in read_segments(path):
            segment = archived.segment
            log_id, slot = position or (segment.log_id, segment.slot)
            if segment.log_id == log_id and segment.slot <= slot <= segment.last_slot:
                position = segment.end_position
                runs = [(time_ms, run) for time_ms, run in segment.runs if run.slot + run.count - 1 > slot]
                yield path, replace(archived, segment=replace(segment, slot=slot, runs=runs))


def is_corrupt(path: Path) -> bool:
    """Return whether a file has data that `read_segments` cannot reach, other than a torn final write.

    Raises:
        OSError: The file cannot be read.
    """
    size = path.stat().st_size  # Read the size first, since the archiver may still be appending.
    end_offset = _measure_readable_part(path)
    with path.open("rb") as file:
        file.seek(end_offset)
        length_prefix = file.read(4)
        data = file.read(max(0, min(size - end_offset - 4, SEGMENT_RECORD_BYTES_MAX)))
    if not any(data):
        return False  # Power loss can leave trailing zeros.
    decompressor = zlib.decompressobj()
    try:
        decompressor.decompress(data, SEGMENT_RECORD_BYTES_MAX)
    except zlib.error:
        return True
    return decompressor.eof or len(data) >= min(int.from_bytes(length_prefix, "big"), SEGMENT_RECORD_BYTES_MAX)


def read_recorded_size(log: Path) -> int | None:
    """Return the size that a log has reached, or None if its `.end` file is missing or was torn by a power loss.

    Raises:
        OSError: The file cannot be read.
    """
    try:
        return msgspec.json.decode(log.with_suffix(END_SUFFIX).read_bytes(), type=LogEnd).size
    except FileNotFoundError, msgspec.DecodeError, UnicodeDecodeError:
        return None


def delete_log(log: Path) -> None:
    """Delete a log and the record of its size, as far as they exist."""
    for suffix in END_SUFFIX + UNFINISHED_SUFFIX, END_SUFFIX, LOG_SUFFIX:
        log.with_suffix(suffix).unlink(missing_ok=True)


class ArchiveLogWriter:
    """Appender for an archive log file. Its methods raise OSError if the disk fails."""

    def __init__(self, path: Path, log_id: str, slot: Slot) -> None:
        self.path = path
        self.log_id = log_id
        """ID of the log from which to fetch the next segment."""
        self.slot = slot
        """The slot after which the next segment starts."""
        self.started_ms = 0
        """Archive time of the first segment, or 0 if there is none."""
        self.last_received_ms = 0
        """Time at which the latest segment was received."""
        self.size = 0
        """Size of the file after the latest write, in bytes."""
        self._last_write_ms = 0
        self._pending_empty: SegmentRecord | None = None  # The latest empty segment, if it has not been written.

    def add(self, wall_time_ms: int, encoded: bytes) -> bool:
        """Append the next segment.

        Commands are durable when this returns. Empty segments are written only periodically and by `close`.

        Args:
            wall_time_ms: The current time in Unix milliseconds.
            encoded: The output of `encode_segment`.

        Returns:
            Whether the archive has caught up with the node.

        Raises:
            SegmentError: The segment is corrupt.
        """
        segment = decode_segment(encoded)
        record = SegmentRecord(wall_time_ms, encoded)
        self.last_received_ms = wall_time_ms
        if segment.runs or segment.next_position or abs(wall_time_ms - self._last_write_ms) >= IDLE_WRITE_INTERVAL_MS:
            self._append(record)
            self.log_id, self.slot = segment.end_position
        else:
            self._pending_empty = record
        return segment.is_complete

    def is_intact(self) -> bool:
        """Return whether the base backup still exists, and the log is as this writer left it."""
        size = self.path.stat().st_size if self.path.exists() else 0
        return size == self.size and self.path.with_suffix(BACKUP_SUFFIX).exists()

    def close(self) -> None:
        """Write the pending empty segment, if there is one."""
        if self._pending_empty is not None:
            self._append(self._pending_empty)

    def _append(self, record: SegmentRecord) -> None:
        self._pending_empty = None  # Clear this first, so that `close` cannot append an older record after a signal.
        data = zlib.compress(_encode(record), 1)
        with open(self.path, "ab", opener=_open_private) as file:
            file.write(len(data).to_bytes(4, "big") + data)
            file.flush()
            sync_file(file.fileno())
            self.size = file.tell()
        if not self.started_ms:
            self.started_ms = record.wall_time_ms
            sync_directory(self.path.parent)
        self._last_write_ms = record.wall_time_ms
        temp_path = self.path.with_suffix(END_SUFFIX + UNFINISHED_SUFFIX)
        with open(temp_path, "wb", opener=_open_private) as file:
            file.write(msgspec.json.encode(LogEnd(self.size)))
        temp_path.replace(self.path.with_suffix(END_SUFFIX))


def _open_private(name: str, flags: int) -> int:
    return os.open(name, flags, 0o600)


def list_archive_names(directory: Path) -> list[str]:
    """Return the timestamp names of an archive's files, oldest first. Unrelated files are ignored."""
    names = set()
    for path in directory.glob("*Z.*"):
        name = path.name.partition(".")[0]
        with suppress(ValueError):
            time.strptime(name, FILE_NAME_TIME_FORMAT)
            names.add(name)
    return sorted(names)


def list_logs(directory: Path, *, include_orphans: bool = False) -> list[Path]:
    """Return the log files that have a base backup, oldest first, and optionally those that have lost it."""

    def is_listed(log: Path) -> bool:
        is_unfinished = log.with_suffix(BACKUP_SUFFIX + UNFINISHED_SUFFIX).exists()
        return log.exists() and (log.with_suffix(BACKUP_SUFFIX).exists() or (include_orphans and not is_unfinished))

    return list(filter(is_listed, (directory / f"{name}{LOG_SUFFIX}" for name in list_archive_names(directory))))


def find_problems(directory: Path, since: str = "") -> Iterator[str]:
    """Yield a message for each missing file and each corrupt, empty or incomplete log, starting at the name `since`.

    Raises:
        OSError: A file cannot be read.
    """
    names = list_archive_names(directory)
    for name in names:
        backup = directory / f"{name}{BACKUP_SUFFIX}"
        log = directory / f"{name}{LOG_SUFFIX}"
        if name < since or (directory / f"{backup.name}{UNFINISHED_SUFFIX}").exists():
            continue
        recorded_size = read_recorded_size(log) or 0  # Read this first, since the archiver may still be appending.
        if backup.exists() != log.exists():
            yield f"{log if backup.exists() else backup} is missing"
        elif recorded_size and not log.exists() and name == names[-1]:  # Older files may have been pruned by hand.
            yield f"{backup} and its log are missing"
        if log.exists() and is_corrupt(log):
            yield f"{log} is corrupt"
        elif log.exists() and next(read_segments(log), None) is None:
            yield f"{log} is empty"
        elif log.exists() and (size := _measure_readable_part(log)) < recorded_size:
            yield f"{log} is incomplete: it has {size:,} of {recorded_size:,} bytes"


def _measure_readable_part(log: Path) -> int:
    return max((archived.end_offset for archived in read_segments(log)), default=0)


def open_latest_log(directory: Path) -> ArchiveLogWriter | None:
    """Open the latest log for appending. Return None if there is none or it does not end cleanly."""
    for path in list_logs(directory)[-1:]:
        writer = None
        end_offset = 0
        for archived in read_segments(path):
            if writer is None:
                writer = ArchiveLogWriter(path, archived.segment.log_id, archived.segment.slot)
                writer.started_ms = archived.wall_time_ms
            (writer.log_id, writer.slot) = archived.segment.end_position
            writer.size = end_offset = archived.end_offset
            writer.last_received_ms = archived.wall_time_ms
        if end_offset == path.stat().st_size >= (read_recorded_size(path) or 0):
            return writer
    return None

"""The archive format for point-in-time recovery: base backups, each with the log that follows it.

An archive directory contains pairs of files::

    2026-12-22T140000Z.backup    the state as of one slot; see paxos_twisted.storage.backup
    2026-12-22T140000Z.log       length, SegmentRecord | length, SegmentRecord | …

Nodes serve checksummed log segments, which are compressed but otherwise stored as received. Timestamps come from the
archiver's clock, so they do not depend on the nodes' wall clocks.
"""

import os
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final
from zlib import compress, crc32, decompress, decompressobj
from zlib import error as ZlibError

import msgspec

from paxos_twisted.common.portability import sync_file
from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.storage.directory import sync_directory

GONE: Final = 410
"""HTTP status returned when a node does not have the requested part of the log."""

NAME: Final = "%Y-%m-%dT%H%M%SZ"
"""The `strftime` format of archive file names."""
BACKUP: Final = ".backup"
LOG: Final = ".log"
UNFINISHED: Final = ".unfinished"
"""Suffix of a backup that is still being written."""

PAGE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Upper bound on the size of a valid segment record."""

QUIET_MS: Final = 60_000
"""Interval at which an empty segment is written while the cluster is idle."""


class PassageError(Exception):
    """A log segment is malformed or fails its checksum."""


class Passage(msgspec.Struct, array_like=True, frozen=True, tag="passage"):
    """Consecutive runs that were applied after `slot`."""

    log: str
    """ID of the log that `slot` refers to. See `paxos_twisted.replica.log_tail`."""
    slot: Slot
    now_ms: int
    """Time at which the node produced the segment, on its monotonic clock."""
    runs: list[tuple[int, DecidedRun]]
    """The runs with their decision times, on the clock of `now_ms`. The first may start at or before `slot`."""
    is_all: bool
    """Whether the segment reaches the end of the applied log."""
    next: tuple[str, Slot] | None = None
    """The `(log ID, slot)` after which to continue if the log changes, as it does after a reconfiguration."""

    @property
    def end(self) -> tuple[str, Slot]:
        """The `(log ID, slot)` after which the next segment starts."""
        last = Slot(self.runs[-1][1].slot + self.runs[-1][1].count - 1) if self.runs else self.slot
        return self.next or (self.log, last)


class Page(msgspec.Struct, array_like=True, frozen=True):
    """An encoded segment as stored in an archive file."""

    date_ms: int
    """Time at which it was archived, in Unix milliseconds."""
    sealed: bytes


_encode = msgspec.msgpack.Encoder().encode
_passage = msgspec.msgpack.Decoder(Passage)
_page = msgspec.msgpack.Decoder(Page)


def seal_passage(passage: Passage) -> bytes:
    """Encode a segment, prefixed with its CRC-32."""
    body = _encode(passage)
    return crc32(body).to_bytes(4, "big") + body


def open_passage(sealed: bytes) -> Passage:
    """Verify and decode the output of `encode_segment`.

    Raises:
        SegmentError: The data is corrupt or malformed.
    """
    body = sealed[4:]
    if crc32(body).to_bytes(4, "big") != sealed[:4]:
        raise PassageError("a passage of the log is damaged")
    try:
        return _passage.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise PassageError(f"this is no passage of a log: {error}") from error


class Read(msgspec.Struct, frozen=True):
    """A segment read from an archive file."""

    passage: Passage
    date_ms: int
    """Time at which it was archived, in Unix milliseconds."""
    stop: int
    """File offset just past the segment."""

    def date_of(self, decided_ms: int) -> int:
        """Convert a time on the node's monotonic clock to Unix milliseconds."""
        return self.date_ms - (self.passage.now_ms - decided_ms)


def passages(path: Path) -> Iterator[Read]:
    """Yield the segments of a file, stopping at the first that is corrupt or not contiguous.

    Raises:
        OSError: The file cannot be read.
    """
    end: tuple[str, Slot] | None = None
    with path.open("rb") as file:
        while len(head := file.read(4)) == 4:
            data = file.read(min(size := int.from_bytes(head, "big"), PAGE_BYTES_MAX))
            if len(data) != size:
                return
            try:
                page = _page.decode(decompress(data))
                passage = open_passage(page.sealed)
            except (ZlibError, msgspec.DecodeError, PassageError):
                return
            if end is not None and end != (passage.log, passage.slot):
                return
            end = passage.end
            yield Read(passage, page.date_ms, file.tell())


def is_damaged(path: Path) -> bool:
    """Return whether a file has data that `read_segments` cannot reach, other than a torn final write.

    Raises:
        OSError: The file cannot be read.
    """
    size = path.stat().st_size  # Read the size first, since the archiver may still be appending.
    stop = max((read.stop for read in passages(path)), default=0)
    with path.open("rb") as file:
        file.seek(stop)
        head, data = file.read(4), file.read(max(0, min(size - stop - 4, PAGE_BYTES_MAX)))
    if not any(data):
        return False  # Power loss can leave trailing zeros.
    page = decompressobj()
    try:
        page.decompress(data, PAGE_BYTES_MAX)
    except ZlibError:
        return True
    return page.eof or len(data) >= min(int.from_bytes(head, "big"), PAGE_BYTES_MAX)


class LogFile:
    """Appender for an archive log file. Its methods raise OSError if the disk fails."""

    def __init__(self, path: Path, log: str, slot: Slot) -> None:
        self.path = path
        self.log = log
        """ID of the log from which to fetch the next segment."""
        self.slot = slot
        """The slot after which the next segment starts."""
        self.begun_ms = 0
        """Archive time of the first segment, or 0 if there is none."""
        self.seen_ms = 0
        """Time at which the latest segment was received."""
        self._written_ms = 0
        self._nothing: Page | None = None  # The latest empty segment, if it has not been written.

    def add(self, date_ms: int, sealed: bytes) -> bool:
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
        passage, page = open_passage(sealed), Page(date_ms, sealed)
        self.seen_ms = date_ms
        if passage.runs or passage.next or abs(date_ms - self._written_ms) >= QUIET_MS:
            self._append(page)
            self.log, self.slot = passage.end
        else:
            self._nothing = page
        return passage.is_all

    def close(self) -> None:
        """Write the pending empty segment, if there is one."""
        if self._nothing is not None:
            self._append(self._nothing)

    def _append(self, page: Page) -> None:
        self._nothing = None  # Clear this first, so that `close` cannot append an older record after a signal.
        data = compress(_encode(page), 1)
        with open(self.path, "ab", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            file.write(len(data).to_bytes(4, "big") + data)
            file.flush()
            sync_file(file.fileno())
        if not self.begun_ms:
            self.begun_ms = page.date_ms
            sync_directory(self.path.parent)
        self._written_ms = page.date_ms


def names_in(folder: Path) -> list[str]:
    """Return the timestamp names of an archive's files, oldest first. Unrelated files are ignored."""
    names = set()
    for path in folder.glob("*Z.*"):
        name = path.name.partition(".")[0]
        with suppress(ValueError):
            time.strptime(name, NAME)
            names.add(name)
    return sorted(names)


def logs_in(folder: Path) -> list[Path]:
    """Return the log files that have a base backup, oldest first."""
    logs = [folder / f"{name}{LOG}" for name in names_in(folder)]
    return [path for path in logs if path.exists() and path.with_suffix(BACKUP).exists()]


def flaws_in(folder: Path, since: str = "") -> Iterator[str]:
    """Yield a message for each missing file or corrupt or empty log, starting at the name `since`.

    Raises:
        OSError: A file cannot be read.
    """
    for name in names_in(folder):
        backup, log = folder / f"{name}{BACKUP}", folder / f"{name}{LOG}"
        if name < since or (folder / f"{backup.name}{UNFINISHED}").exists():
            continue
        if backup.exists() != log.exists():
            yield f"{log if backup.exists() else backup} is missing"
        elif log.exists() and is_damaged(log):
            yield f"{log} is damaged"
        elif log.exists() and next(passages(log), None) is None:
            yield f"{log} is empty"


def newest_log(folder: Path) -> LogFile | None:
    """Open the latest log for appending. Return None if there is none or it does not end cleanly."""
    for path in logs_in(folder)[-1:]:
        log, stop = None, 0
        for read in passages(path):
            if log is None:
                log = LogFile(path, read.passage.log, read.passage.slot)
                log.begun_ms = read.date_ms
            (log.log, log.slot), stop = read.passage.end, read.stop
            log.seen_ms = read.date_ms
        if stop == path.stat().st_size:
            return log
    return None

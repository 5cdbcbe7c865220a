"""An archive: a folder with backups, and beside each of them the commands that were applied after it.

    2026-12-22T140000Z.backup    the state after a slot, see `paxos_twisted.storage.backup`
    2026-12-22T140000Z.log       length, Page | length, Page | …

A node answers with a passage and its checksum. They are written down as they came, and compressed. Dates are those of
the clock where the archive is written, so it does not matter whether the clocks of the nodes are right.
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
"""HTTP status: the node does not have these commands, or not any more."""

NAME: Final = "%Y-%m-%dT%H%M%SZ"
"""Of a backup and its log."""
BACKUP: Final = ".backup"
LOG: Final = ".log"
UNFINISHED: Final = ".unfinished"
"""Behind the name of a backup while it is written."""

PAGE_BYTES_MAX: Final = 64 * 1024 * 1024
"""No page is so long."""

QUIET_MS: Final = 60_000
"""That nothing was asked of the cluster is written down so often."""


class PassageError(Exception):
    """This is no passage, or it is damaged."""


class Passage(msgspec.Struct, array_like=True, frozen=True, tag="passage"):
    """What was applied behind a slot."""

    log: str
    """In which log that slot is, see `paxos_twisted.replica.log_tail`."""
    slot: Slot
    now_ms: int
    """When the node said so, by its monotonic clock."""
    runs: list[tuple[int, DecidedRun]]
    """When each was decided, by the same clock. The first may begin earlier."""
    is_all: bool
    """There was nothing more."""
    next: tuple[str, Slot] | None = None
    """Another log goes on behind this slot of its own: the members have changed."""

    @property
    def end(self) -> tuple[str, Slot]:
        """The log and the slot behind which the next passage begins."""
        last = Slot(self.runs[-1][1].slot + self.runs[-1][1].count - 1) if self.runs else self.slot
        return self.next or (self.log, last)


class Page(msgspec.Struct, array_like=True, frozen=True):
    """A passage in a file."""

    date_ms: int
    """When it was written, since 1970."""
    sealed: bytes


_encode = msgspec.msgpack.Encoder().encode
_passage = msgspec.msgpack.Decoder(Passage)
_page = msgspec.msgpack.Decoder(Page)


def seal_passage(passage: Passage) -> bytes:
    """The bytes of a passage, behind their checksum."""
    body = _encode(passage)
    return crc32(body).to_bytes(4, "big") + body


def open_passage(sealed: bytes) -> Passage:
    """Read it.

    Raises:
        PassageError: it is damaged.
    """
    body = sealed[4:]
    if crc32(body).to_bytes(4, "big") != sealed[:4]:
        raise PassageError("a passage of the log is damaged")
    try:
        return _passage.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise PassageError(f"this is no passage of a log: {error}") from error


class Read(msgspec.Struct, frozen=True):
    """A passage that was read from a file."""

    passage: Passage
    date_ms: int
    """When it was written."""
    stop: int
    """Where it ends in the file."""

    def date_of(self, decided_ms: int) -> int:
        """The date of a moment of the node's clock."""
        return self.date_ms - (self.passage.now_ms - decided_ms)


def passages(path: Path) -> Iterator[Read]:
    """Those of a file, up to its end or the first that is damaged or does not follow the one before.

    Raises:
        OSError: it cannot be read.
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
    """Whether `passages` leaves out something that was written. A last write that has not ended does not count.

    Raises:
        OSError: it cannot be read.
    """
    size = path.stat().st_size  # first: more may be written meanwhile
    stop = max((read.stop for read in passages(path)), default=0)
    with path.open("rb") as file:
        file.seek(stop)
        head, data = file.read(4), file.read(max(0, min(size - stop - 4, PAGE_BYTES_MAX)))
    if not any(data):
        return False  # a power cut may leave zeros
    page = decompressobj()
    try:
        page.decompress(data, PAGE_BYTES_MAX)
    except ZlibError:
        return True
    return page.eof or len(data) >= min(int.from_bytes(head, "big"), PAGE_BYTES_MAX)


class LogFile:
    """A file to which passages are appended.

    Raises:
        OSError: here and in all methods: the disk failed.
    """

    def __init__(self, path: Path, log: str, slot: Slot) -> None:
        self.path = path
        self.log = log
        """In which log it goes on …"""
        self.slot = slot
        """… behind this slot."""
        self.begun_ms = 0
        """When its first passage was written."""
        self.seen_ms = 0
        """Nothing more was known then."""
        self._written_ms = 0
        self._nothing: Page | None = None  # the newest answer, if it is not worth a write

    def add(self, date_ms: int, sealed: bytes) -> bool:
        """Take a passage that follows the last one, and say whether that is all there is.

        Commands are durable when this returns. That there were none is written down now and then, and by `close`.

        Raises:
            PassageError: it is damaged.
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
        """Nothing follows."""
        if self._nothing is not None:
            self._append(self._nothing)

    def _append(self, page: Page) -> None:
        self._nothing = None  # first: if a signal ends the program below, `close` must not write an older page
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
    """The dates after which an archive has named files, the oldest first. Other files are other people's."""
    names = set()
    for path in folder.glob("*Z.*"):
        name = path.name.partition(".")[0]
        with suppress(ValueError):
            time.strptime(name, NAME)
            names.add(name)
    return sorted(names)


def logs_in(folder: Path) -> list[Path]:
    """The logs of an archive that have their backup, the oldest first."""
    logs = [folder / f"{name}{LOG}" for name in names_in(folder)]
    return [path for path in logs if path.exists() and path.with_suffix(BACKUP).exists()]


def flaws_in(folder: Path, since: str = "") -> Iterator[str]:
    """What is wrong with the files of an archive, from those with this name on.

    Raises:
        OSError: one cannot be read.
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
    """The log to go on with; None: there is none, or its end is damaged."""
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

"""Finds a cluster's backups in a directory, and orders them by what they contain.

Names and times cannot order backups: one night with a clock that is ahead would produce the newest backup for years.
The log position cannot either, because a restore takes it back. But a restore also starts a new incarnation, and the
position only grows within one. Backups are therefore ordered by incarnation, and then by position.

An incarnation's ID starts with a time, so it can be wrong too. Whenever the job takes a backup, it learns which
incarnation is running, and records that the others in the directory are superseded. Those sort first.

The paxos_backups module imports this file on hosts that may have lost their release. It must run on Python 3.9 with
only the standard library, which is why it reads the framing of `paxos_twisted.storage.backup` itself.
"""

from __future__ import annotations

import gzip
import io
import re
import time
import zlib
from collections.abc import Container, Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

HEADER_TAG = "paxos-twisted backup"
HEADER_FIELDS = (
    "tag", "format", "version", "cluster", "engine", "application", "slot", "time_ms", "epoch", "log_id",
    "session_ttl_slots", "state_quota_mib", "incarnation",
)  # fmt: skip
TRAILER_START = b"\x93\xa3end"
RECORD_BYTES_MAX = 64 * 1024 * 1024
CLOCK_SKEW_MAX_S = 300

READ_ERRORS = (OSError, EOFError, ValueError, zlib.error)


class Backup(NamedTuple):
    """A file whose header is readable. The rest may be damaged."""

    path: Path
    cluster: str
    engine: str
    format: int
    incarnation: str
    epoch: int
    slot: int
    time_ms: int

    @property
    def position(self) -> tuple[str, int, int, int]:
        """The place in the cluster's history. The time only orders backups of the same state, if it is plausible."""
        is_plausible = self.time_ms / 1000 < time.time() + CLOCK_SKEW_MAX_S
        return self.incarnation, self.epoch, self.slot, self.time_ms if is_plausible else 0


def read_backup(path: Path) -> Backup | None:
    """Return what a file's header says, or None if it has none."""
    try:
        with gzip.open(path) as file:
            header = dict(zip(HEADER_FIELDS, _decode_scalars(_read_record(file)[4:])))
    except READ_ERRORS:
        return None
    fields: list[Any] = [header.get(name) for name in Backup._fields[1:]]
    if header.get("tag") != HEADER_TAG or list(map(type, fields)) != [str, str, int, str, int, int, int]:
        return None
    return Backup(path, *fields)


def is_intact(backup: Backup) -> bool:
    """Read the whole file, and return whether it is complete and matches its checksums."""
    try:
        with gzip.open(backup.path) as file:
            crc = 0
            while not (record := _read_record(file)).startswith(TRAILER_START, 4):
                crc = zlib.crc32(record, crc)
            # gzip verifies its own checksum only at the end of the file.
            return list(_decode_scalars(record[4:]))[-1] == crc and not file.read(1)
    except READ_ERRORS:
        return False


def list_backups(directory: Path, cluster: str) -> tuple[list[Backup], list[Path]]:
    """Return the cluster's backups in no particular order, and the files that have no readable header."""
    headers = {path: read_backup(path) for path in sorted(directory.glob("*.backup")) if path.is_file()}
    backups = [backup for backup in headers.values() if backup and backup.cluster == cluster]
    return backups, [path for path, backup in headers.items() if backup is None]


def sort_newest_first(backups: Iterable[Backup], superseded: Container[str]) -> list[Backup]:
    """Order backups, given the incarnations that are known to be superseded."""
    return sorted(
        backups, key=lambda each: (each.incarnation not in superseded, each.position, each.path), reverse=True
    )


def find_newest(backups: Iterable[Backup], superseded: Container[str]) -> tuple[Backup | None, list[Backup]]:
    """Return the newest intact backup, if there is one, and the damaged ones that are newer."""
    damaged: list[Backup] = []
    for backup in sort_newest_first(backups, superseded):
        if is_intact(backup):
            return backup, damaged
        damaged.append(backup)
    return None, damaged


def superseded_file(directory: Path, cluster: str) -> Path:
    """Return the file that lists the cluster's superseded incarnations, one on each line."""
    return directory / f".{cluster}.superseded"


def read_superseded(directory: Path, cluster: str) -> set[str]:
    """Return the incarnations that the job has seen replaced by another."""
    try:
        return set(superseded_file(directory, cluster).read_text(errors="replace").split())
    except FileNotFoundError:
        return set()


def name_suffix(tag: str) -> str:
    """Return what follows the time in the names of a job's files.

    Hosts may share a directory, such as a home on NFS. Each further host has a tag, so that it keeps its own number of
    backups and leaves the others alone.
    """
    return f".{tag}.backup" if tag else ".backup"


def is_written_by_job(path: Path, tag: str) -> bool:
    """Return whether the job with this tag could have written a file. An archive has such names too, with a log."""
    has_name = re.fullmatch(r"\d{4}-\d\d-\d\dT\d{6}Z" + re.escape(name_suffix(tag)), path.name)
    return bool(has_name) and not path.is_symlink() and not path.with_suffix(".log").exists()


def _read_record(file: gzip.GzipFile) -> bytes:
    """Return the next record together with its four-byte length."""
    prefix = file.read(4)
    size = int.from_bytes(prefix, "big")
    if not 0 < size <= RECORD_BYTES_MAX or len(body := file.read(size)) < size:
        raise ValueError("the record is incomplete")
    return prefix + body


def _decode_scalars(data: bytes) -> Iterator[str | int]:
    """Yield the strings and integers with which a MessagePack array starts."""
    stream = io.BytesIO(data[3:] if data.startswith(b"\xdc") else data[1:])
    while byte := stream.read(1):
        kind = byte[0]
        if kind < 0x80:
            yield kind
        elif kind >= 0xE0:  # The slot of an empty cluster is -1.
            yield kind - 0x100
        elif 0xCC <= kind <= 0xCF:
            yield int.from_bytes(stream.read(1 << (kind - 0xCC)), "big")
        elif 0xA0 <= kind <= 0xBF:
            yield stream.read(kind - 0xA0).decode()
        elif 0xD9 <= kind <= 0xDB:
            yield stream.read(int.from_bytes(stream.read(1 << (kind - 0xD9)), "big")).decode()
        else:
            return

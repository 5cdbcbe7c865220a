"""Detection of database files that are deleted, replaced or overwritten while a store has them open.

Writes to a deleted file succeed, and so does `fsync`. Without this check, a node would keep promising durability for
votes that no restart can recover. The database has two files: SQLite's exclusive mode needs no shared-memory file.

A false alarm would cost a node, so a change of the timestamps alone never counts. `touch`, backup programs and the
attribute cache of NFS all cause such changes.
"""

import errno
import os
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from paxos_twisted.storage import database
from paxos_twisted.storage.directory import DATABASE_FILE, WAL_FILE
from paxos_twisted.storage.errors import FilesLostError, StorageCorruptError
from paxos_twisted.storage.wal import WalPosition, advance_position, has_reached

_MISSING_ERRNOS = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ESTALE})


class FileWatch:
    """The identity and progress of the open database in the data directory `path`. Only its writer may call this.

    SQLite writes to the database file only during a checkpoint, and the WAL only moves forward. An older copy that is
    written over either file, as by `cp`, therefore shows although the inode stays the same.
    """

    def __init__(self, path: Path) -> None:
        self._database = path / DATABASE_FILE
        self._wal = path / WAL_FILE
        # SQLite keeps both files open, so no other file can get their inode numbers.
        self._database_stat = self._database.stat()
        self._wal_stat = self._wal.stat()
        self._end_marker = self._read_end_marker()
        self._wal_fd = os.open(self._wal, os.O_RDONLY | os.O_CLOEXEC)
        self._wal_position: WalPosition | None = None
        self._commits = 0

    def verify(self) -> None:
        """Check that a restart would find what has been written.

        Raises:
            FilesLostError: A file was deleted, replaced or overwritten.
            OSError: The disk failed.
        """
        stat = _stat_same_file(self._database, self._database_stat)
        _stat_same_file(self._wal, self._wal_stat)
        if self._wal_position is not None and not has_reached(self._wal_fd, self._wal_position):
            raise FilesLostError(f"{self._wal} was overwritten")
        if self._end_marker is None or _get_version(stat) == _get_version(self._database_stat):
            return
        end_marker = self._read_end_marker()
        if end_marker == self._end_marker:
            self._database_stat = stat
        elif end_marker is not None:
            raise FilesLostError(f"{self._database} was overwritten")

    def note_progress(self, commits: int) -> None:
        """Remember how far the WAL has come, given the number of commits so far. Call this right after `verify`."""
        if commits != self._commits:  # Until a commit has succeeded, SQLite may still choose new salts at random.
            self._commits = commits
            self._wal_position = advance_position(self._wal_fd, self._wal_position, database.PAGE_BYTES)

    @contextmanager
    def checkpointing(self, end_marker: bytes) -> Iterator[None]:
        """Allow a checkpoint to change the database file, so that it ends at the commit with this log end marker."""
        self.verify()  # The checkpoint would hide that an older copy has overwritten one of the files.
        self._end_marker = None  # If it fails, the file may have any mixture of old and new pages.
        yield
        self._database_stat = _stat_same_file(self._database, self._database_stat)
        self._end_marker = end_marker

    def on_disk_full(self, commits: int) -> None:
        """Forget the WAL's position, because the retry of a failed commit may rewrite its header and frames."""
        self._wal_position = None
        self._commits = commits

    def close(self) -> None:
        os.close(self._wal_fd)

    def _read_end_marker(self) -> bytes | None:
        """Return the end marker in the database file, b"" if the file is corrupt, or None if it cannot be opened."""
        try:
            return database.read_checkpointed_end_marker(self._database)
        except (sqlite3.Error, UnicodeDecodeError) as error:
            return b"" if isinstance(database.translate_error(error, DATABASE_FILE), StorageCorruptError) else None


def _stat_same_file(path: Path, expected: os.stat_result) -> os.stat_result:
    try:
        stat = path.stat()
    except OSError as error:
        if error.errno in _MISSING_ERRNOS:
            raise FilesLostError(f"{path} was deleted or moved") from None
        raise
    if not os.path.samestat(stat, expected):
        raise FilesLostError(f"{path} was replaced")
    return stat


def _get_version(stat: os.stat_result) -> tuple[int, int, int]:
    return stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns

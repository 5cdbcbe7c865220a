"""The `last_commit` file, which tells a damaged database from one whose last write was torn.

A database that has lost its latest commits is consistent, so the evidence must be kept elsewhere. This file is the
persist record of Protocol-Aware Recovery (FAST 2018, section 3.3.3). It is overwritten after each commit is synced and
before that commit is reported, but is never synced itself. Hence:

- It is never ahead of the durable commits, so a power loss cannot make an intact database look damaged.
- After a process crash, it covers every reported commit.
- After a power loss, it is as old as the kernel's last writeback. `verify_wal` checks the commits that follow.
- If it is missing or corrupt, it is ignored.

A node whose database is deleted or replaced records a commit that no database reaches, and syncs that one.

`paxos_twisted.storage.directory.verify_last_commit` compares the file with the database.
"""

import os
from contextlib import ExitStack, suppress
from pathlib import Path

from paxos_twisted.common.portability import sync_file
from paxos_twisted.storage.checksum import ChecksumCodec
from paxos_twisted.storage.directory import (
    DATABASE_FILE,
    LAST_COMMIT_FILE,
    UNREACHABLE_COMMIT,
    is_disk_full_error,
    is_open_at,
    sync_directory,
)


class LastCommitWriter:
    """The open `last_commit` file of the data directory `path`. Its methods raise `OSError` if the disk fails."""

    def __init__(self, path: Path, codec: ChecksumCodec) -> None:
        self._file = path / LAST_COMMIT_FILE
        self._fd = self._open()
        self._encode = codec.encode_last_commit
        self._content = b""

    def write(self, commit_no: int, seq: int) -> None:
        """Record a commit that is already durable. On a full disk, the file may keep an earlier one."""
        self._content = self._encode(commit_no, seq)
        try:
            os.pwrite(self._fd, self._content, 0)
        except OSError as error:
            if not is_disk_full_error(error):
                raise

    def renew(self) -> None:
        """Write the file again if it was deleted or replaced. The database is intact, so a failure is ignored."""
        with suppress(OSError):
            if not is_open_at(self._fd, self._file):
                previous_fd = self._fd
                self._fd = self._open()
                os.close(previous_fd)
                os.pwrite(self._fd, self._content, 0)

    def bar_restart(self) -> None:
        """Durably keep the node from starting from this directory, as far as the disk allows. This can be repeated.

        It marks the directory that was opened, wherever that is now, and any that has taken its place. A directory
        without a database is left alone, because an operator may be removing it.
        """
        content = self._encode(*UNREACHABLE_COMMIT)
        with suppress(OSError):
            _overwrite_durably(self._fd, content)
        with suppress(OSError), ExitStack() as cleanup:
            if self._file.with_name(DATABASE_FILE).exists():
                fd = self._open()
                cleanup.callback(os.close, fd)
                if _overwrite_durably(fd, content):
                    sync_directory(self._file.parent)

    def close(self) -> None:
        os.close(self._fd)

    def _open(self) -> int:
        return os.open(self._file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)


def _overwrite_durably(fd: int, content: bytes) -> bool:
    """Make `content` the start of a file, and return whether that was a change."""
    if os.pread(fd, len(content), 0) == content:
        return False
    os.pwrite(fd, content, 0)
    sync_file(fd)
    return True

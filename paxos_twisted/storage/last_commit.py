"""The `last_commit` file, which tells a damaged database from one whose last write was torn.

A database that has lost its latest commits is consistent, so the evidence must be kept elsewhere. This file is the
persist record of Protocol-Aware Recovery (FAST 2018, section 3.3.3). It is overwritten after each commit is synced and
before that commit is reported, but is never synced itself. Hence:

- It is never ahead of the durable commits, so a power loss cannot make an intact database look damaged.
- After a process crash, it covers every reported commit.
- After a power loss, it is as old as the kernel's last writeback. `verify_wal` checks the commits that follow.
- If it is missing or corrupt, it is ignored.

`paxos_twisted.storage.directory.verify_last_commit` compares the file with the database.
"""

import os
from pathlib import Path

from paxos_twisted.storage.checksum import ChecksumCodec
from paxos_twisted.storage.directory import LAST_COMMIT_FILE, is_disk_full_error


class LastCommitWriter:
    """The open `last_commit` file of the data directory `path`. Its methods raise `OSError` if the disk fails."""

    def __init__(self, path: Path, codec: ChecksumCodec) -> None:
        self._fd = os.open(path / LAST_COMMIT_FILE, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o644)
        self._encode = codec.encode_last_commit

    def write(self, commit_no: int, seq: int) -> None:
        """Record a commit that is already durable. On a full disk, the file may keep an earlier one."""
        try:
            os.pwrite(self._fd, self._encode(commit_no, seq), 0)
        except OSError as error:
            if not is_disk_full_error(error):
                raise

    def close(self) -> None:
        os.close(self._fd)

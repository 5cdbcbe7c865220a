"""Storage exceptions. Their messages are written for the operator."""

import sqlite3
from collections.abc import Sequence

REPLACEMENT_ADVICE = (
    "The node may have lost promises or votes, so it must not use this data directory. Do not delete single files. "
    "If another host has replaced this one, switch this one off. "
    "If the other nodes still accept writes, move the whole directory away, start the node with --init, and readmit it "
    "with `paxosctl member apply`. Otherwise, keep the directory, because --init may create an empty cluster. If "
    "starting all other nodes does not help or is impossible, restore a backup or run "
    "`paxosctl force-new-cluster NODE`, preferably on an intact node; "
    "see `paxosctl guide operations replace-a-failed-disk`"
)

FINDINGS_SHOWN = 3
"""Number of findings in an error message. `paxos_twisted.storage.dump` lists them all."""


def describe_error(error: BaseException) -> str:
    """Return an error's message, with the possible causes if SQLite has hidden the operating system's error.

    SQLite reports an exceeded quota (EDQUOT) like a failed disk (EIO), so neither may be retried [rule 50].
    """
    if isinstance(error, MemoryError):
        return "out of memory; raise the limit of the process, or give the host more memory"
    if getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_IOERR:
        return f"{error}; check whether a disk quota is exceeded (`quota -s`), and the kernel log for disk errors"
    return str(error) or type(error).__name__


class StoreError(Exception):
    """Base class for errors in opening or using a node's storage."""


class ChecksumError(StoreError):
    """A row failed verification because it is corrupt or was written for a different location."""


class StorageCorruptError(StoreError):
    """The files have damage that the node cannot repair, so it must not run.

    Treat this as a lost disk. [Protocol-Aware Recovery, section 3.3]
    """

    def __init__(self, findings: Sequence[str]) -> None:
        more = f"; and {len(findings) - FINDINGS_SHOWN} more" if len(findings) > FINDINGS_SHOWN else ""
        super().__init__(f"{'; '.join(findings[:FINDINGS_SHOWN])}{more}. {REPLACEMENT_ADVICE}")
        self.findings = tuple(findings)


class FilesLostError(StoreError):
    """A file of an open database was deleted, replaced or overwritten, so a restart would not find what was written."""


class StoreMissingError(StoreError):
    """The data directory has no database: it was never initialized, or the disk was lost."""


class StoreMismatchError(StoreError):
    """The data directory has a different cluster, node, format version or immutable settings."""


class StoreNotEmptyError(StoreError):
    """Initialization was requested for a data directory that holds a member's data, or other files."""


class StoreLockedError(StoreError):
    """Another process is using the data directory."""


class StoreOverflowError(StoreError):
    """The write queue would exceed `Limits.writes_queued_bytes` because the caller applied no backpressure."""

"""Initialization, locking and space management of a node's data directory."""

import fcntl
import os
import secrets
import sqlite3
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.limits import BALLAST_BYTES, BALLAST_STEP_BYTES
from paxos_twisted.common.portability import preallocate, read_inode_generation, sync_file
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.node_metadata import Standing
from paxos_twisted.consensus.records import SnapshotTaken
from paxos_twisted.statemachine.replicated_state import ReplicatedState, digest_of, pieces_of
from paxos_twisted.storage import database
from paxos_twisted.storage.checksum import Last, Seal, seal_about
from paxos_twisted.storage.errors import RotError, StorageCorrupt, StoreLocked, StoreNotEmpty

DATABASE = "node.db"
WAL = "node.db-wal"
LOCK = "lock"
BALLAST = "ballast"


class FirstState(NamedTuple):
    """The snapshot from which a restored cluster or a new epoch starts."""

    taken: SnapshotTaken
    pieces: Sequence[bytes]
    format: int = NEWEST
    """Cluster format version."""


def first_state(state: ReplicatedState) -> FirstState:
    """Serialize `state` as the starting point of a new log."""
    pieces = list(pieces_of(state))
    return FirstState(
        SnapshotTaken(state.applied, len(pieces), digest_of(state.applied, pieces)), pieces, state.application.format
    )


def contents(path: Path) -> list[str]:
    """List a data directory, ignoring the lock file and lost+found. A missing directory counts as empty."""
    return sorted({entry.name for entry in path.iterdir()} - {"lost+found", LOCK}) if path.is_dir() else []


def _check_empty(path: Path) -> None:
    if found := contents(path):
        raise StoreNotEmpty(
            f"{path} is not empty (it holds {', '.join(found[:5])}): a first start here would make the node forget "
            f"what it has promised. Start it without the first-start option; or, if this node has really never run, "
            f"empty the directory"
        )


def create(path: Path, cluster: str, node: NodeId, first: FirstState | None = None) -> str:
    """Durably initialize the data directory of a new node.

    A crash partway through leaves a directory that the operator must empty before it can be used.

    Args:
        path: The directory, which is created if necessary.
        cluster: The cluster name.
        node: The node's ID.
        initial_state: The state restored from a backup, or None to start empty.

    Returns:
        The new random storage ID.

    Raises:
        StoreNotEmptyError: The directory is not empty.
        OSError: The disk failed.
        sqlite3.Error: The database could not be written.
    """
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    _check_empty(path)
    lock = Lock(path)
    try:
        _check_empty(path)  # Another process may have initialized it before the lock was acquired.
        identity = secrets.token_hex(16) + (f"+{first.taken.digest}" if first is not None else "")
        seal = Seal(cluster, node, identity, NEWEST if first is None else first.format)
        unfinished = path / f"{DATABASE}.new"
        database.create(unfinished, seal_about(seal.about), seal.seal_last(Last()))
        if first is not None:
            database.begin_with(unfinished, seal, first.taken, first.pieces)
        database.note(unfinished, "standing", seal.seal_standing(Standing(place=place_of(unfinished))))
        database.make_whole(unfinished)
        unfinished.rename(path / DATABASE)
        sync_directory(path)
        sync_directory(path.parent)
    finally:
        lock.release()
    return identity


def begin(directories: Mapping[NodeId, tuple[Path, str]], cluster: str) -> None:
    """Bootstrap a cluster offline, so that its nodes need not all be up for the first start. [rule 53]

    Args:
        directories: The path and storage ID of each node's newly created data directory.
        cluster: The cluster name.

    Raises:
        OSError: The disk failed.
        sqlite3.Error: A database could not be written.
    """
    founders = tuple((node, identity) for node, (_, identity) in sorted(directories.items()))
    for is_member in (False, True):  # All nodes must record the initial members before any becomes one.
        for node, (path, identity) in directories.items():
            file = path / DATABASE
            standing = Standing(founders=founders, is_member=is_member, place=place_of(file))
            database.note(file, "standing", Seal(cluster, node, identity, told_by(path)[0]).seal_standing(standing))


def enter_epoch(
    path: Path, cluster: str, node: NodeId, identity: str, standing: Standing, first: FirstState, last_seq: int = 0
) -> None:
    """Atomically replace the database of an unused data directory with one for a new epoch.

    Args:
        path: The data directory.
        cluster: The cluster name.
        node: The node's ID.
        storage_id: The directory's storage ID.
        metadata: The node metadata for the new epoch.
        initial_state: The state at the start of the epoch.
        last_seq: The sequence number to continue from, since peers track this node's log progress.

    Raises:
        StoreLockedError: Another process is using the directory.
        OSError: The disk failed.
        sqlite3.Error: A database could not be written.
    """
    lock = Lock(path)
    try:
        seal = Seal(cluster, node, identity, first.format)
        _tidy(path)
        (path / BALLAST).unlink(missing_ok=True)  # Its space may be needed now. The store recreates it.
        unfinished = path / f"{DATABASE}.new"
        database.create(unfinished, seal_about(seal.about), seal.seal_last(Last()))
        database.begin_with(unfinished, seal, first.taken, first.pieces, last_seq)
        placed = msgspec.structs.replace(standing, place=standing.place or place_of(unfinished))
        database.note(unfinished, "standing", seal.seal_standing(placed))
        database.make_whole(unfinished)
        # The new database must not see the old WAL, and the old database must not need it after a crash.
        database.make_whole(path / DATABASE)
        (path / WAL).unlink(missing_ok=True)
        sync_directory(path)
        unfinished.rename(path / DATABASE)
        sync_directory(path)
    finally:
        with suppress(OSError):
            _tidy(path)
        lock.release()


def _tidy(path: Path) -> None:
    """Remove the files of a partially created database."""
    for left in path.glob(f"{DATABASE}.new*"):
        left.unlink()


def standing_of(path: Path) -> Standing:
    """Read the node metadata of a data directory that is not in use."""
    return told_by(path)[1]


def told_by(path: Path) -> tuple[int, Standing]:
    """Read the format version and node metadata of a data directory that is not in use.

    Defaults are returned for a missing or corrupt directory. The error is reported when the store is opened.
    """
    try:
        if (path / DATABASE).exists():
            about, standing = database.read_who(path / DATABASE)
            return about.format, Seal(*about[1:], about.format).unseal_standing(standing)
    except (OSError, sqlite3.Error, StorageCorrupt, RotError):
        pass
    return NEWEST, Standing()


class Lock:
    """An exclusive lock on a data directory, held until `release` or process exit."""

    def __init__(self, path: Path) -> None:
        """Acquire the lock without blocking.

        Raises:
            StoreLockedError: Another process holds the lock.
            OSError: The lock file cannot be created.
        """
        self._fd = os.open(path / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            owner = _read_owner(self._fd)
            os.close(self._fd)
            raise StoreLocked(f"{path} is in use by process {owner}") from None
        with suppress(OSError):  # The PID is only informational, and the disk may be full.
            os.ftruncate(self._fd, os.pwrite(self._fd, b"%d\n" % os.getpid(), 0))

    def release(self) -> None:
        os.close(self._fd)


def owner_of(path: Path) -> str | None:
    """Return the PID of the process that holds a data directory's lock, or None if it is unlocked."""
    try:
        fd = os.open(path / LOCK, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return _read_owner(fd)
    else:
        return None
    finally:
        os.close(fd)


def free_bytes_at(path: Path) -> int:
    """Return the disk space available to an unprivileged process, counting the ballast as free."""
    space = os.statvfs(path)
    return space.f_bavail * space.f_frsize + size_of(path / BALLAST)


def take_ballast(path: Path) -> None:
    """Reserve `BALLAST_BYTES` of disk space in the ballast file, on a best-effort basis."""
    if size_of(path / BALLAST) < BALLAST_BYTES:
        with suppress(OSError), (path / BALLAST).open("ab") as file:
            preallocate(file.fileno(), BALLAST_BYTES)


def shed_ballast(path: Path) -> bool:
    """Release one step of the ballast, and return whether the file shrank.

    An undersized WAL is extended to its full size at the same time. Otherwise it would grow page by page while another
    process took the rest of each step. SQLite ignores the trailing zeros.
    """
    size, missing = size_of(path / BALLAST), max(database.WAL_BYTES - size_of(path / WAL), 0)
    with suppress(OSError), (path / WAL).open("r+b") as wal:
        os.truncate(path / BALLAST, max(size - missing - BALLAST_STEP_BYTES, 0))
        preallocate(wal.fileno(), database.WAL_BYTES)
    return size_of(path / BALLAST) < size


def size_of(path: Path) -> int:
    """Return the size of a file in bytes, or 0 if it does not exist."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def place_of(path: Path) -> str:
    """Return an ID that distinguishes a file from its copies and survives renames and remounts.

    On a file system without inode generations, a copy that reuses the inode has the same ID.
    """
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        number = os.fstat(fd).st_ino
        generation = read_inode_generation(fd)
    finally:
        os.close(fd)
    return f"{number}.{generation}"


def sync_directory(path: Path) -> None:
    """Make new and renamed entries of a directory durable. [rule 49]"""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync_file(fd)
    finally:
        os.close(fd)


def is_full(error: BaseException) -> bool:
    """Return whether `error` only indicates a lack of space, so that the operation can safely be retried."""
    if isinstance(error, sqlite3.Error):
        return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL
    return isinstance(error, OSError) and error.errno in database.FULL_ERRORS


def _read_owner(fd: int) -> str:
    return os.pread(fd, 20, 0).decode("ascii", "replace").strip() or "(unknown)"

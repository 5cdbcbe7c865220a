"""Initialization, locking and space management of a node's data directory.

A first start can fail at any point, for example on a port that is in use or in a power loss, and the operator or the
service manager then runs the same command again. Initialization can therefore be repeated until the node has joined a
cluster: it discards an unfinished database, and keeps a finished one unchanged. It never replaces a finished database,
because the peers may already have recorded its storage ID, and would fence the node if it returned with another.

Once the node has joined, initialization is refused. This forces `--init` out of the command line. If it could stay
there, a cluster whose disks are all lost or not mounted would silently start again with no data.

A copy never counts as an earlier attempt, because its original may have voted since. A restore is not repeatable at
all, and requires an empty directory: it can make its nodes members without asking any peer.
"""

import fcntl
import os
import secrets
import sqlite3
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path

import msgspec

from paxos_twisted.common.format_version import LATEST_FORMAT, OLDEST_FORMAT, describe_incompatibility
from paxos_twisted.common.incarnation import format_storage_id
from paxos_twisted.common.limits import BALLAST_BYTES, BALLAST_STEP_BYTES
from paxos_twisted.common.portability import preallocate, read_inode_generation, sync_file
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.node_metadata import NodeMetadata, extract_backup_digest
from paxos_twisted.replica.catch_up.exported_state import InitialState
from paxos_twisted.storage import database
from paxos_twisted.storage.checksum import ChecksumCodec, LastCommit, LogEndMarker, StoreHeader, encode_store_header
from paxos_twisted.storage.errors import (
    REPLACEMENT_ADVICE,
    ChecksumError,
    StorageCorruptError,
    StoreLockedError,
    StoreMismatchError,
    StoreNotEmptyError,
)

DATABASE_FILE = "node.db"
UNFINISHED_DATABASE_FILE = "node.db.new"
"""The name of a database until it is complete."""
UNFINISHED_FILES = frozenset(UNFINISHED_DATABASE_FILE + suffix for suffix in ("", "-wal", "-shm", "-journal"))
"""An unfinished database and SQLite's own files for it, which may be deleted."""
WAL_FILE = "node.db-wal"
LAST_COMMIT_FILE = "last_commit"
LOCK_FILE = "lock"
BALLAST_FILE = "ballast"

UNREACHABLE_COMMIT = LastCommit(2**64 - 1, 2**64 - 1)
"""The content of `LAST_COMMIT_FILE` after a running node has lost its files. No release then starts there."""


def list_contents(path: Path) -> list[str]:
    """List a data directory, except for the lock file, lost+found and an unfinished database. It need not exist."""
    names = {entry.name for entry in path.iterdir()} - {"lost+found", LOCK_FILE} if path.is_dir() else set()
    return sorted(names - UNFINISHED_FILES)


def check_initializable(path: Path, cluster: str, node: NodeId) -> None:
    """Check that `create` accepts a directory for a node that starts empty. Nothing is modified.

    Raises:
        StoreNotEmptyError: The directory holds something other than the result of an earlier attempt.
        StoreLockedError: Another process is using the directory.
        OSError: A file cannot be read.
    """
    if (pid := get_lock_holder(path)) is not None:  # A database that is being written could look corrupt.
        raise StoreLockedError(f"{path} is in use by process {pid}")
    _find_earlier_attempt(path, cluster, node)


def _find_earlier_attempt(path: Path, cluster: str, node: NodeId) -> str:
    """Return the storage ID from an earlier `create`, or "" if the directory is empty. Raise if it holds other data."""
    entries = list_contents(path)
    if not entries:
        return ""
    if DATABASE_FILE not in entries:
        has_run = WAL_FILE in entries or LAST_COMMIT_FILE in entries
        advice = REPLACEMENT_ADVICE if has_run else "Move these files away, or choose another directory"
        raise StoreNotEmptyError(f"{path} is not empty ({', '.join(entries[:5])}) but has no database. {advice}")
    if problem := describe_obsolete_format(path):
        raise StoreNotEmptyError(problem)
    try:
        header, metadata = _read_header_and_metadata(path)
        # A young member that has lost its WAL has also lost the record that it joined.
        codec = ChecksumCodec(*header[1:], header.format)
        verify_last_commit(path, codec, codec.decode_end_marker(database.read_end_marker(path / DATABASE_FILE)))
    except (sqlite3.Error, UnicodeDecodeError, StorageCorruptError, ChecksumError) as error:
        raise StoreNotEmptyError(f"{path} is not empty, and its database is damaged. {REPLACEMENT_ADVICE}") from error

    if (header.cluster, header.node) != (cluster, node):
        problem = (
            f"it belongs to node {header.node} of cluster {header.cluster!r}. "
            "Check the cluster name, the node ID and data_dir"
        )
        if not metadata.has_joined:
            problem += ". If that node was initialized by mistake, move the directory away and try again"
    elif metadata.has_joined:
        problem = f"node {node} has already joined a cluster with it. To restart the node, run it without --init"
    elif extract_backup_digest(header.storage_id):
        problem = "it was restored from a backup. To use that state, run the node without --init"
    elif _is_copy(path, metadata):
        problem = "it is a copy, or was used at another address. To start from it, run the node without --init"
    else:
        return header.storage_id
    raise StoreNotEmptyError(f"{path} is not empty: {problem}")


def _is_copy(path: Path, metadata: NodeMetadata) -> bool:
    return metadata.file_id not in ("", get_file_id(path / DATABASE_FILE))


def make_storage_id(after_ms: int = 0) -> str:
    """Generate a storage ID. Its creation time is later than `after_ms` even if the local clock is slow."""
    return format_storage_id(secrets.token_hex(16), max(time.time_ns() // 1_000_000, after_ms + 1))


def create(
    path: Path, cluster: str, node: NodeId, initial_state: InitialState | None = None, backup_time_ms: int = 0
) -> str:
    """Durably initialize the data directory of a new node, unless an earlier call has done so.

    Args:
        path: The directory, which is created if necessary.
        cluster: The cluster name.
        node: The node's ID.
        initial_state: The state restored from a backup, which requires an empty directory, or None to start empty.
        backup_time_ms: The Unix time of that backup, or of its cluster's founding if that is later.

    Returns:
        The directory's random storage ID.

    Raises:
        StoreNotEmptyError: The node has joined a cluster, or the directory holds other data.
        StoreLockedError: Another process is using the directory.
        OSError: The disk failed.
        sqlite3.Error: The database could not be written.
    """
    make_directory(path)
    if initial_state is None:
        check_initializable(path, cluster, node)  # Leave no lock file in a directory that is refused.
    with DirectoryLock(path):
        if initial_state is not None and (entries := list_contents(path)):
            raise StoreNotEmptyError(
                f"{path} is not empty (it contains {', '.join(entries[:5])}); a restore requires empty directories"
            )
        storage_id = _find_earlier_attempt(path, cluster, node)
        if not storage_id:
            storage_id = make_storage_id(backup_time_ms) + (
                f"+{initial_state.snapshot.digest}" if initial_state is not None else ""
            )
            _create_database(path, cluster, node, storage_id, initial_state)
        sync_directory(path)  # An earlier attempt may have been killed between the rename and this sync.
        sync_directory(path.parent)  # Another program may have just created the directory.
    return storage_id


def _create_database(
    path: Path, cluster: str, node: NodeId, storage_id: str, initial_state: InitialState | None
) -> None:
    """Write a node's first database, and give it its name once it is complete. The caller syncs the directory."""
    _remove_temp_files(path)
    codec = ChecksumCodec(cluster, node, storage_id, LATEST_FORMAT if initial_state is None else initial_state.format)
    temp_file = path / UNFINISHED_DATABASE_FILE
    database.create(temp_file, encode_store_header(codec.store_header), codec.encode_end_marker(LogEndMarker()))
    if initial_state is not None:
        database.write_initial_snapshot(temp_file, codec, initial_state.snapshot, initial_state.chunks)
    version = None if initial_state is None else initial_state.application_version
    metadata = NodeMetadata(file_id=get_file_id(temp_file), application_version=version)
    database.write_meta(temp_file, "metadata", codec.encode_metadata(metadata))
    database.checkpoint_file(temp_file)
    temp_file.rename(path / DATABASE_FILE)


def bootstrap(directories: Mapping[NodeId, tuple[Path, str]], cluster: str) -> None:
    """Bootstrap a cluster offline, so that its nodes need not all be up for the first start [rule 53].

    Args:
        directories: The path and storage ID of each node's newly created data directory.
        cluster: The cluster name.

    Raises:
        StoreNotEmptyError: A directory is already bootstrapped, or is a copy. Nothing was modified.
        StoreLockedError: Another process is using a directory.
        OSError: The disk failed.
        sqlite3.Error: A database could not be written.
    """
    initial_members = tuple((node, storage_id) for node, (_, storage_id) in sorted(directories.items()))
    with ExitStack() as locks:
        stores = []
        for node, (path, storage_id) in directories.items():
            locks.enter_context(DirectoryLock(path))
            header, metadata = _read_header_and_metadata(path)
            # Such a directory, or its original, may have voted. As a new member, it could contradict those votes.
            if metadata.initial_members or _is_copy(path, metadata):
                raise StoreNotEmptyError(f"{path} is not newly created: it is already bootstrapped, or is a copy")
            stores.append((path, ChecksumCodec(cluster, node, storage_id, header.format), metadata))
        for is_member in (False, True):  # All nodes must record the initial members before any becomes one.
            for path, codec, metadata in stores:
                updated = msgspec.structs.replace(metadata, initial_members=initial_members, is_member=is_member)
                database.write_meta(path / DATABASE_FILE, "metadata", codec.encode_metadata(updated))


def enter_epoch(
    path: Path,
    cluster: str,
    node: NodeId,
    storage_id: str,
    metadata: NodeMetadata,
    initial_state: InitialState,
    last_seq: int = 0,
) -> None:
    """Atomically replace the database of a data directory with one for a new epoch. The caller holds the lock.

    Args:
        path: The data directory.
        cluster: The cluster name.
        node: The node's ID.
        storage_id: The directory's storage ID.
        metadata: The node metadata for the new epoch.
        initial_state: The state at the start of the epoch.
        last_seq: The sequence number to continue from, since peers track this node's log progress.

    Raises:
        OSError: The disk failed.
        sqlite3.Error: A database could not be written.
    """
    try:
        codec = ChecksumCodec(cluster, node, storage_id, initial_state.format)
        _remove_temp_files(path)
        (path / BALLAST_FILE).unlink(missing_ok=True)  # Its space may be needed now. The store recreates it.
        temp_file = path / UNFINISHED_DATABASE_FILE
        database.create(temp_file, encode_store_header(codec.store_header), codec.encode_end_marker(LogEndMarker()))
        database.write_initial_snapshot(temp_file, codec, initial_state.snapshot, initial_state.chunks, last_seq)
        stored_metadata = msgspec.structs.replace(metadata, file_id=metadata.file_id or get_file_id(temp_file))
        database.write_meta(temp_file, "metadata", codec.encode_metadata(stored_metadata))
        database.checkpoint_file(temp_file)
        # The new database must not see the old WAL, and the old database must not need it after a crash.
        database.checkpoint_file(path / DATABASE_FILE)
        (path / WAL_FILE).unlink(missing_ok=True)
        sync_directory(path)
        temp_file.rename(path / DATABASE_FILE)
        sync_directory(path)
    finally:
        with suppress(OSError):
            _remove_temp_files(path)


def _remove_temp_files(path: Path) -> None:
    """Remove the files of a partially created database."""
    for name in sorted(UNFINISHED_FILES):
        (path / name).unlink(missing_ok=True)


def describe_obsolete_format(path: Path) -> str:
    """Return an error message if a data directory is too old for this version, or "" otherwise. Nothing is modified.

    A missing or corrupt database also yields "". That error is reported when the store is opened.
    """
    try:
        store_header = database.read_checkpointed_header(path / DATABASE_FILE)
    except sqlite3.Error, UnicodeDecodeError, StorageCorruptError:
        return ""
    return f"{path} {describe_incompatibility(store_header.format)}" if store_header.format < OLDEST_FORMAT else ""


def read_metadata(path: Path) -> NodeMetadata:
    """Read the node metadata of a data directory that is not in use."""
    return read_format_and_metadata(path)[1]


def read_format_and_metadata(path: Path) -> tuple[int, NodeMetadata]:
    """Read the format version and node metadata of a data directory that is not in use.

    Defaults are returned for a missing or corrupt directory. The error is reported when the store is opened.

    Raises:
        StoreMismatchError: The directory is too old for this version.
        StoreLockedError: Another process is using the directory.
    """
    if problem := describe_obsolete_format(path):
        raise StoreMismatchError(problem)
    try:
        if (path / DATABASE_FILE).exists():
            with DirectoryLock(path):
                store_header, metadata = _read_header_and_metadata(path)
            return store_header.format, metadata
    except OSError, sqlite3.Error, UnicodeDecodeError, StorageCorruptError, ChecksumError:
        pass
    return LATEST_FORMAT, NodeMetadata()


def _read_header_and_metadata(path: Path) -> tuple[StoreHeader, NodeMetadata]:
    store_header, metadata = database.read_header_and_metadata(path / DATABASE_FILE)
    return store_header, ChecksumCodec(*store_header[1:], store_header.format).decode_metadata(metadata)


def verify_last_commit(path: Path, codec: ChecksumCodec, end_marker: LogEndMarker) -> LastCommit:
    """Check that the database in the data directory `path` has reached the recorded commit, and return that commit.

    Raises:
        StorageCorruptError: The database has lost commits that were durable.
        OSError: The file cannot be read.
    """
    try:
        last_commit = codec.decode_last_commit((path / LAST_COMMIT_FILE).read_bytes())
    except FileNotFoundError, ChecksumError:
        return LastCommit()
    if last_commit == UNREACHABLE_COMMIT:
        problem = f"{LAST_COMMIT_FILE} records that the database was deleted or replaced while the node was running"
        raise StorageCorruptError([problem])
    # A marker without a commit number may be newer: the database was replaced for a new epoch.
    if end_marker.seq < last_commit.seq or 0 < end_marker.commit_no < last_commit.commit_no:
        problem = (
            f"commit {last_commit.commit_no} (record {last_commit.seq}) was durable, but the log ends at commit "
            f"{end_marker.commit_no} (record {end_marker.seq}): {WAL_FILE} or {DATABASE_FILE} is corrupt, truncated, "
            "missing or outdated"
        )
        raise StorageCorruptError([problem])
    return last_commit


class DirectoryLock:
    """An exclusive lock on a data directory, held until `release` or process exit.

    The lock file excludes other processes, including those of earlier releases. A second, shared lock on the directory
    itself makes systemd-tmpfiles skip its contents, which it would otherwise delete by age even while they are open.
    """

    def __init__(self, path: Path) -> None:
        """Acquire the lock without blocking.

        Raises:
            StoreLockedError: Another process holds the lock.
            OSError: The lock file cannot be created.
        """
        self._path = path
        with ExitStack() as cleanup:
            self._directory_fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            cleanup.callback(os.close, self._directory_fd)
            self._fd = self._lock_file()
            cleanup.pop_all()
        self._lock_directory()

    def renew(self) -> None:
        """Take the directory's lock if it was unavailable so far, and recreate a deleted lock file if possible."""
        self._lock_directory()
        with suppress(OSError, StoreLockedError):
            if not is_open_at(self._fd, self._path / LOCK_FILE):
                previous_fd = self._fd
                self._fd = self._lock_file()
                os.close(previous_fd)

    def _lock_file(self) -> int:
        fd = os.open(self._path / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder_pid = _read_pid(fd)
            os.close(fd)
            raise StoreLockedError(f"{self._path} is in use by process {holder_pid}") from None
        with suppress(OSError):  # The PID is only informational, and the disk may be full.
            os.ftruncate(fd, os.pwrite(fd, b"%d\n" % os.getpid(), 0))
        return fd

    def _lock_directory(self) -> None:
        # systemd-tmpfiles holds this lock itself while it looks through the directory, and some file systems cannot
        # lock directories. Neither is a reason to refuse a start.
        with suppress(OSError):
            fcntl.flock(self._directory_fd, fcntl.LOCK_SH | fcntl.LOCK_NB)

    def release(self) -> None:
        os.close(self._fd)
        os.close(self._directory_fd)

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        self.release()


def get_lock_holder(path: Path) -> str | None:
    """Return the PID of the process that holds a data directory's lock, or None if it is unlocked."""
    try:
        fd = os.open(path / LOCK_FILE, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return _read_pid(fd)
    else:
        return None
    finally:
        os.close(fd)


def is_open_at(fd: int, path: Path) -> bool:
    """Return whether `path` still names the file that is open as `fd`."""
    try:
        return os.path.samestat(path.stat(), os.fstat(fd))
    except FileNotFoundError:
        return False


def get_free_bytes(path: Path) -> int:
    """Return the disk space available to an unprivileged process, counting the ballast as free."""
    space = os.statvfs(path)
    return space.f_bavail * space.f_frsize + get_file_size(path / BALLAST_FILE)


def allocate_ballast(path: Path) -> None:
    """Reserve `BALLAST_BYTES` of disk space in the ballast file, on a best-effort basis."""
    if get_file_size(path / BALLAST_FILE) < BALLAST_BYTES:
        with suppress(OSError), (path / BALLAST_FILE).open("ab") as file:
            preallocate(file.fileno(), BALLAST_BYTES)


def release_ballast(path: Path) -> bool:
    """Release one step of the ballast, and return whether the file shrank.

    An undersized WAL is extended to its full size at the same time. Otherwise it would grow page by page while another
    process took the rest of each step. SQLite ignores the trailing zeros.
    """
    size = get_file_size(path / BALLAST_FILE)
    wal_shortfall = max(database.WAL_BYTES - get_file_size(path / WAL_FILE), 0)
    with suppress(OSError), (path / WAL_FILE).open("r+b") as wal:
        os.truncate(path / BALLAST_FILE, max(size - wal_shortfall - BALLAST_STEP_BYTES, 0))
        preallocate(wal.fileno(), database.WAL_BYTES)
    return get_file_size(path / BALLAST_FILE) < size


def get_file_size(path: Path) -> int:
    """Return the size of a file in bytes, or 0 if it does not exist."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def get_file_id(path: Path) -> str:
    """Return an ID that distinguishes a file from its copies and survives renames and remounts.

    On a file system without inode generations, a copy that reuses the inode has the same ID. Do not call this while
    SQLite has the file open, because closing any descriptor releases all of the process's POSIX locks on the file.
    """
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        inode = os.fstat(fd).st_ino
        generation = read_inode_generation(fd)
    finally:
        os.close(fd)
    return f"{inode}.{generation}"


def make_directory(path: Path) -> None:
    """Durably create an owner-only directory and its missing parents, unless it exists."""
    missing = [directory for directory in (path, *path.parents) if not directory.exists()]
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    for directory in missing:
        sync_directory(directory.parent)


def sync_directory(path: Path) -> None:
    """Make new and renamed entries of a directory durable [rule 49]."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync_file(fd)
    finally:
        os.close(fd)


def is_disk_full_error(error: BaseException) -> bool:
    """Return whether `error` only indicates a lack of space, so that the operation can safely be retried."""
    if isinstance(error, sqlite3.Error):
        return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL
    return isinstance(error, OSError) and error.errno in database.DISK_FULL_ERRNOS


def _read_pid(fd: int) -> str:
    return os.pread(fd, 20, 0).decode("ascii", "replace").strip() or "(unknown)"

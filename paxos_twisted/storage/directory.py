"""A node's data directory: its files, its lock, and its first start."""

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
    """What a new cluster has from the beginning, when it is made from a backup."""

    taken: SnapshotTaken
    pieces: Sequence[bytes]
    format: int = NEWEST
    """See `paxos_twisted.common.format_version`."""


def first_state(state: ReplicatedState) -> FirstState:
    """The state as it is now, for another log to begin with."""
    pieces = list(pieces_of(state))
    return FirstState(
        SnapshotTaken(state.applied, len(pieces), digest_of(state.applied, pieces)), pieces, state.application.format
    )


def contents(path: Path) -> list[str]:
    """The names in a data directory, if there is one; but for those that say nothing of a node: what each new file
    system has, and the lock."""
    return sorted({entry.name for entry in path.iterdir()} - {"lost+found", LOCK}) if path.is_dir() else []


def _check_empty(path: Path) -> None:
    if found := contents(path):
        raise StoreNotEmpty(
            f"{path} is not empty (it holds {', '.join(found[:5])}): a first start here would make the node forget "
            f"what it has promised. Start it without the first-start option; or, if this node has really never run, "
            f"empty the directory"
        )


def create(path: Path, cluster: str, node: NodeId, first: FirstState | None = None) -> str:
    """Make the data directory of a node that has never run before, and return its new random identity.

    It is durable when this returns. A crash in between leaves a directory that can neither be started nor created
    again: a person has to empty it.

    Raises:
        StoreNotEmpty: there is something in the directory.
        OSError, sqlite3.Error: the disk failed.
    """
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    _check_empty(path)
    lock = Lock(path)
    try:
        _check_empty(path)  # another process may have been quicker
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
    """Let a cluster begin whose data directories (with their identities) were all made just now, by one hand: then no
    node has to wait until all others are there. [rule 53]

    Raises:
        OSError, sqlite3.Error: the disk failed.
    """
    founders = tuple((node, identity) for node, (_, identity) in sorted(directories.items()))
    for is_member in (False, True):  # it has begun when all have noted down with whom
        for node, (path, identity) in directories.items():
            file = path / DATABASE
            standing = Standing(founders=founders, is_member=is_member, place=place_of(file))
            database.note(file, "standing", Seal(cluster, node, identity, told_by(path)[0]).seal_standing(standing))


def enter_epoch(
    path: Path, cluster: str, node: NodeId, identity: str, standing: Standing, first: FirstState, last_seq: int = 0
) -> None:
    """Replace the log in a data directory that nobody uses by that of another epoch, which begins with a state. All at
    once: a crash leaves the one or the other. Records are numbered on behind `last_seq`: peers remember how far this
    node was. [docs/engines.md, "How members change"]

    Raises:
        StoreLocked: another process uses it.
        OSError, sqlite3.Error: the disk failed.
    """
    lock = Lock(path)
    try:
        seal = Seal(cluster, node, identity, first.format)
        _tidy(path)
        (path / BALLAST).unlink(missing_ok=True)  # its space may be needed now; the store takes it again
        unfinished = path / f"{DATABASE}.new"
        database.create(unfinished, seal_about(seal.about), seal.seal_last(Last()))
        database.begin_with(unfinished, seal, first.taken, first.pieces, last_seq)
        placed = msgspec.structs.replace(standing, place=standing.place or place_of(unfinished))
        database.note(unfinished, "standing", seal.seal_standing(placed))
        database.make_whole(unfinished)
        # The new log must not find the old write-ahead file. After a crash the old log must not miss it.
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
    """Remove a new log that was not finished."""
    for left in path.glob(f"{DATABASE}.new*"):
        left.unlink()


def standing_of(path: Path) -> Standing:
    """What a data directory that nobody uses says of its node."""
    return told_by(path)[1]


def told_by(path: Path) -> tuple[int, Standing]:
    """The format of a data directory that nobody uses, and what it says of its node. Of a damaged one, or none,
    nothing: its store will tell what is wrong."""
    try:
        if (path / DATABASE).exists():
            about, standing = database.read_who(path / DATABASE)
            return about.format, Seal(*about[1:], about.format).unseal_standing(standing)
    except (OSError, sqlite3.Error, StorageCorrupt, RotError):
        pass
    return NEWEST, Standing()


class Lock:
    """Keeps other processes out of a data directory until `release`, or until this process ends."""

    def __init__(self, path: Path) -> None:
        """Take the lock.

        Raises:
            StoreLocked: another process has it.
            OSError: the lock file cannot be made.
        """
        self._fd = os.open(path / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            owner = _read_owner(self._fd)
            os.close(self._fd)
            raise StoreLocked(f"{path} is in use by process {owner}") from None
        with suppress(OSError):  # the number is only for messages, and the disk may be full
            os.ftruncate(self._fd, os.pwrite(self._fd, b"%d\n" % os.getpid(), 0))

    def release(self) -> None:
        """Let others in."""
        os.close(self._fd)


def owner_of(path: Path) -> str | None:
    """Return the process id that uses a data directory, or None. Takes no lock."""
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
    """Bytes that an unprivileged node may still write to its data directory. Its ballast counts as free."""
    space = os.statvfs(path)
    return space.f_bavail * space.f_frsize + size_of(path / BALLAST)


def take_ballast(path: Path) -> None:
    """Hold BALLAST_BYTES of the disk, so that no other program can take them. A node also runs without."""
    if size_of(path / BALLAST) < BALLAST_BYTES:
        with suppress(OSError), (path / BALLAST).open("ab") as file:
            preallocate(file.fileno(), BALLAST_BYTES)


def shed_ballast(path: Path) -> bool:
    """Give one step of the ballast back to the disk. False: none is left, or the disk refuses.

    A write-ahead file that is too short gets its whole size at once. It would grow by a page at a time, and another
    program would take the rest of each step. SQLite reads no further than to the zeros.
    """
    size, missing = size_of(path / BALLAST), max(database.WAL_BYTES - size_of(path / WAL), 0)
    with suppress(OSError), (path / WAL).open("r+b") as wal:
        os.truncate(path / BALLAST, max(size - missing - BALLAST_STEP_BYTES, 0))
        preallocate(wal.fileno(), database.WAL_BYTES)
    return size_of(path / BALLAST) < size


def size_of(path: Path) -> int:
    """Bytes of a file; 0 when there is none."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def place_of(path: Path) -> str:
    """Name a file so that no copy of it has the same name, whatever it is called and wherever it is mounted.

    Where the file system does not count how often it uses a number again, a copy may by chance look like the original.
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
    """Whether an error only says that there is no space: everything before it is as it was, and it may be repeated."""
    if isinstance(error, sqlite3.Error):
        return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL
    return isinstance(error, OSError) and error.errno in database.FULL_ERRORS


def _read_owner(fd: int) -> str:
    return os.pread(fd, 20, 0).decode("ascii", "replace").strip() or "(unknown)"

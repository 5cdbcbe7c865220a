"""The SQLite schema, connection settings and the queries used during recovery."""

import errno
import mmap
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

from paxos_twisted.common.format_version import describe_incompatibility
from paxos_twisted.common.portability import SQLITE_DURABILITY_PRAGMAS
from paxos_twisted.consensus.records import SnapshotCompleteRecord
from paxos_twisted.storage.checksum import ChecksumCodec, LogEndMarker, StoreHeader, decode_store_header
from paxos_twisted.storage.errors import ChecksumError, StorageCorruptError, StoreMismatchError
from paxos_twisted.storage.recovery import StoredChunk, StoredRows
from paxos_twisted.storage.transaction import Transaction
from paxos_twisted.storage.wal import verify_wal

DISK_FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})

WAL_PAGES = 1000
"""Number of pages in the write-ahead log (WAL) at which a checkpoint is due."""

PAGE_BYTES = 4096

_WAL_MODE_HEADER = PAGE_BYTES.to_bytes(2, "big") + b"\2\2"
"""Bytes 16 to 19 of the database: the page size, and the file format versions that select the WAL."""

_CHECKPOINT_SLACK_BYTES = 65536
"""SQLite refuses a checkpoint that would grow the database by more than the pages in the WAL and this amount."""

WAL_BYTES = (WAL_PAGES + WAL_PAGES // 4) * PAGE_BYTES
"""Preallocated size of the WAL."""

SCHEMA = {
    "meta": "CREATE TABLE meta (name TEXT PRIMARY KEY, row BLOB NOT NULL) WITHOUT ROWID",
    "log": "CREATE TABLE log (seq INTEGER PRIMARY KEY, row BLOB NOT NULL, end_marker BLOB)",
    "chunks": "CREATE TABLE chunks (slot INTEGER NOT NULL, idx INTEGER NOT NULL, data BLOB NOT NULL, "
    "crc INTEGER NOT NULL, PRIMARY KEY (slot, idx))",
    "growth": "CREATE TABLE growth (data BLOB NOT NULL)",
}
"""The definition of each table.

`growth` is empty except while the WAL is being preallocated. Each transaction stores the log end marker in its last
row. The marker in the newest row is authoritative; the one in `meta` applies only while the log is empty.
"""

STORE_HEADER_KEY = "about"
"""Key of the store header in `meta`. It never changes, so that every release can read the format version."""

INSERT_ROW = "INSERT INTO log VALUES (?, ?, ?)"
SET_END_MARKER = "UPDATE log SET end_marker = ? WHERE seq = ?"
DELETE_ALL_ROWS = "DELETE FROM log"  # Lets SQLite free the pages without visiting the rows.
DELETE_ROWS = "DELETE FROM log WHERE seq <= ?"
INSERT_CHUNK = "INSERT OR REPLACE INTO chunks VALUES (?, ?, ?, ?)"
DELETE_CHUNK = "DELETE FROM chunks WHERE slot = ? AND idx = ?"
READ_CHUNK = "SELECT data, crc FROM chunks WHERE slot = ? AND idx = ?"
SET_META = "INSERT OR REPLACE INTO meta VALUES (?, ?)"


def create(path: Path, store_header: bytes, end_marker: bytes) -> None:
    """Create a database file. The caller must sync its directory.

    Raises:
        sqlite3.Error: The disk failed.
    """
    connection = _open(path)
    try:
        connection.execute(f"PRAGMA page_size = {PAGE_BYTES}")
        _enable_durability(connection)
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("BEGIN IMMEDIATE")
        for definition in SCHEMA.values():
            connection.execute(definition)
        connection.execute(SET_META, (STORE_HEADER_KEY, store_header))
        connection.execute(SET_META, ("end_marker", end_marker))
        connection.execute("COMMIT")
    finally:
        connection.close()


def write_initial_snapshot(
    path: Path, codec: ChecksumCodec, snapshot: SnapshotCompleteRecord, chunks: Iterable[bytes], last_seq: int = 0
) -> None:
    """Durably store a snapshot in a newly created database.

    Raises:
        sqlite3.Error: The disk failed.
    """
    connection = _open(path)
    try:
        _enable_durability(connection)
        connection.execute("BEGIN IMMEDIATE")
        for index, chunk in enumerate(chunks):
            connection.execute(
                INSERT_CHUNK, (snapshot.slot, index, chunk, codec.compute_chunk_crc(snapshot.slot, index, chunk))
            )
        connection.execute(SET_META, ("snapshot", codec.encode_snapshot(snapshot)))
        connection.execute(
            SET_META, ("end_marker", codec.encode_end_marker(LogEndMarker(last_seq, snapshot=snapshot.slot)))
        )
        connection.execute("COMMIT")
    finally:
        connection.close()


def write_meta(path: Path, name: str, row: bytes) -> None:
    """Durably set a row of the `meta` table in a database that is not in use.

    Raises:
        sqlite3.Error: The disk failed.
    """
    connection = _open(path)
    try:
        _enable_durability(connection)
        connection.execute(SET_META, (name, row))
    finally:
        connection.close()


def checkpoint_file(path: Path) -> None:
    """Checkpoint a database that is not in use, so that it no longer depends on its WAL.

    Closing a connection also checkpoints, but does not report a full disk.

    Raises:
        sqlite3.Error: The disk failed or is full.
    """
    with closing(_open(path)) as connection:
        connection.execute("PRAGMA locking_mode = EXCLUSIVE")
        _enable_durability(connection)
        checkpoint(connection)


def read_header_and_metadata(path: Path) -> tuple[StoreHeader, bytes]:
    """Return the store header and the encoded node metadata of a database that is not in use.

    Raises:
        StorageCorruptError: The store header is unreadable.
        sqlite3.Error: The disk failed, or the file is corrupt.
        OSError: A file cannot be read.
    """
    with closing(_open_read_only(path)) as connection:
        return read_store_header(connection, path.name), _read_meta(connection, "metadata") or b""


def read_end_marker(path: Path) -> bytes:
    """Return the encoded log end marker of a database that is not in use, or b"" if it is missing.

    Raises:
        StorageCorruptError: The database or its WAL is corrupt.
        sqlite3.Error: The disk failed, or the file is corrupt.
        OSError: A file cannot be read.
    """
    with closing(_open_read_only(path)) as connection:
        return _read_end_marker(connection) or b""


def read_checkpointed_header(path: Path) -> StoreHeader:
    """Return the store header as of the last checkpoint, without creating or modifying any file.

    Raises:
        StorageCorruptError: The store header is unreadable.
        sqlite3.Error: The disk failed, or the file is missing or unreadable without its WAL.
    """
    with closing(_open_uri(path, "immutable=1")) as connection:
        # Tolerate a file that is shorter than its header states, as it is after an interrupted checkpoint.
        connection.execute("PRAGMA writable_schema = ON")
        return read_store_header(connection, path.name)


def read_checkpointed_end_marker(path: Path) -> bytes:
    """Return the encoded log end marker as of the last checkpoint, or b"" if it is missing.

    This process may have the database open. SQLite then keeps the descriptor, so that the locks are not released.

    Raises:
        sqlite3.Error: The disk failed, or the file is missing or unreadable without its WAL.
    """
    with closing(_open_uri(path, "immutable=1")) as connection:
        return _read_end_marker(connection) or b""


def connect_read_only(path: Path) -> sqlite3.Connection:
    """Open a database that is not in use, and check its structure. No file is created, modified or deleted.

    Raises:
        StorageCorruptError: The database or its WAL is corrupt.
        StoreMismatchError: The database has the schema of an unsupported format.
        sqlite3.Error: The disk failed.
        OSError: A file cannot be read.
    """
    connection = _open_read_only(path)
    try:
        _check_structure(connection, path.name)
    except BaseException:
        connection.close()
        raise
    return connection


def connect(path: Path, factory: type[sqlite3.Connection] = sqlite3.Connection) -> sqlite3.Connection:
    """Open a database exclusively with durable settings. This writes nothing, so a node can start on a full disk.

    Verify the database first: closing this connection checkpoints what SQLite can read of the WAL, and deletes it.

    Raises:
        sqlite3.Error: The disk failed.
    """
    connection = _open(path, factory=factory, timeout=0)
    try:
        # Set the locking mode before any access, so that SQLite creates no shared-memory file.
        connection.execute("PRAGMA locking_mode = EXCLUSIVE")
        _enable_durability(connection)
        # `SqliteStore` checkpoints explicitly, because automatic checkpoints hide a failed fsync.
        connection.execute("PRAGMA wal_autocheckpoint = 0")
        connection.execute("PRAGMA secure_delete = OFF")  # Some builds default to overwriting deleted rows.
    except BaseException:
        connection.close()
        raise
    return connection


def _open(path: Path, **options: Any) -> sqlite3.Connection:
    connection: sqlite3.Connection = sqlite3.connect(path, isolation_level=None, **options)
    return connection


def _open_read_only(path: Path) -> sqlite3.Connection:
    """Open a connection that preserves all evidence of corruption. It takes no locks."""
    with path.open("rb") as file:
        if file.read(20)[16:] != _WAL_MODE_HEADER:  # SQLite would take an empty file for a new one, and delete the WAL.
            raise StorageCorruptError([f"the header of {path.name} is corrupt"])
    wal = verify_wal(path.with_name(f"{path.name}-wal"), PAGE_BYTES)
    if (wal.database_pages - wal.frames) * PAGE_BYTES > path.stat().st_size + _CHECKPOINT_SLACK_BYTES:
        raise StorageCorruptError([f"{path.name} is truncated"])
    # On closing, SQLite deletes the WAL unless the checkpoint fails. It does fail on a read-only file if there is a
    # frame to copy. Otherwise, SQLite must not see the WAL at all.
    connection = _open_uri(path, "vfs=unix-none" if wal.frames else "immutable=1")
    connection.execute("PRAGMA locking_mode = EXCLUSIVE")  # This mode needs no shared-memory file.
    return connection


def _open_uri(path: Path, parameter: str) -> sqlite3.Connection:
    return sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro&{parameter}", uri=True)


def _enable_durability(connection: sqlite3.Connection) -> None:
    for pragma in SQLITE_DURABILITY_PRAGMAS:
        connection.execute(pragma)


def translate_error(error: Exception, name: str) -> Exception:
    """Convert SQLite errors that indicate corruption to `StorageCorruptError`, and return others unchanged."""
    code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF
    if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR, sqlite3.SQLITE_READONLY):
        return StorageCorruptError([f"{name} is corrupt ({error})"])
    return error


def _check_structure(connection: sqlite3.Connection, name: str) -> None:
    tables = dict(connection.execute("SELECT name, sql FROM sqlite_master WHERE type = 'table'"))
    if tables != SCHEMA:
        has_meta = tables.get("meta") == SCHEMA["meta"]
        if has_meta and (problem := describe_incompatibility(read_store_header(connection, name).format)):
            raise StoreMismatchError(f"{name} {problem}")
        raise StorageCorruptError([f"{name} has an unexpected schema: it is corrupt or from another version"])
    # Checksums cover the row contents, but corruption in SQLite's own structures could make later writes destroy intact
    # rows.
    problems = [text for (text,) in connection.execute("PRAGMA integrity_check(3)")]
    if problems != ["ok"]:
        text = "; ".join(problems).replace("\n", " ")
        raise StorageCorruptError([f"{name} is corrupt ({text})"])


def read_store_header(connection: sqlite3.Connection, name: str) -> StoreHeader:
    """Read the store header.

    Raises:
        StorageCorruptError: The header is missing or corrupt.
    """
    row = _read_meta(connection, STORE_HEADER_KEY)
    if row is None:
        raise StorageCorruptError([f"the store header of {name} is missing: the node's identity is lost"])
    try:
        return decode_store_header(row)
    except ChecksumError as error:
        raise StorageCorruptError([f"the store header of {name} {error}"]) from error


def read_settings(connection: sqlite3.Connection, codec: ChecksumCodec) -> dict[str, str] | None:
    """Return the immutable settings that the log was written with, or None if they are missing or corrupt."""
    try:
        return codec.decode_settings(_read_meta(connection, "settings") or b"")
    except ChecksumError:
        return None


def read_all(connection: sqlite3.Connection, codec: ChecksumCodec) -> StoredRows:
    """Return all rows, still encoded, for `paxos_twisted.storage.recovery.recover`."""
    snapshot = _read_meta(connection, "snapshot")
    return StoredRows(
        rows=_read_rows(connection),
        end_marker=_read_end_marker(connection),
        snapshot=snapshot,
        chunks=_read_chunks(connection, snapshot, codec),
        metadata=_read_meta(connection, "metadata") or b"",  # The row is written with the database.
        transition=_read_meta(connection, "transition"),
        is_atomic=True,
    )


def _read_end_marker(connection: sqlite3.Connection) -> bytes | None:
    row = connection.execute("SELECT end_marker FROM log ORDER BY seq DESC LIMIT 1").fetchone()
    return _read_meta(connection, "end_marker") if row is None else _coerce_blob(row[0])


def _read_rows(connection: sqlite3.Connection) -> Iterator[tuple[int, bytes]]:
    for seq, row in connection.execute("SELECT seq, row FROM log ORDER BY seq"):
        yield seq, _coerce_blob(row) or b""


def _read_chunks(connection: sqlite3.Connection, snapshot: bytes | None, codec: ChecksumCodec) -> Iterator[StoredChunk]:
    if snapshot is None:
        return
    try:
        slot = codec.decode_snapshot(snapshot).slot
    except ChecksumError:
        return
    for index, data, crc in connection.execute("SELECT idx, data, crc FROM chunks WHERE slot = ?", (slot,)):
        yield StoredChunk(slot, index, _copy_off_heap(data) if data and type(data) is bytes else b"", crc)


def _copy_off_heap(data: bytes) -> memoryview:
    """Copy data into memory that returns to the operating system when it is freed.

    The C allocator would keep the chunks of a whole snapshot resident, in a heap that only this thread reuses.
    """
    pages = mmap.mmap(-1, len(data), flags=mmap.MAP_PRIVATE | getattr(mmap, "MAP_POPULATE", 0))
    pages.write(data)
    return memoryview(pages)


def _read_meta(connection: sqlite3.Connection, name: str) -> bytes | None:
    row = connection.execute("SELECT row FROM meta WHERE name = ?", (name,)).fetchone()
    return None if row is None else _coerce_blob(row[0])


def _coerce_blob(value: object) -> bytes | None:
    """Return a BLOB or NULL column value, substituting empty bytes if corruption has changed its type."""
    return value if value is None or type(value) is bytes else b""


def delete_obsolete_rows(connection: sqlite3.Connection, end_marker: LogEndMarker) -> None:
    """Delete the log rows outside the retained range and the chunks of incomplete or superseded snapshots."""
    kept = end_marker.stored_seqs
    rows_clause = f"FROM log WHERE seq < {kept.start} OR seq >= {kept.stop}"
    chunks_clause = f"FROM chunks WHERE slot <> {end_marker.snapshot}"
    for clause in (rows_clause, chunks_clause):
        # Avoid a write in the usual case that there is nothing to delete.
        if connection.execute(f"SELECT EXISTS (SELECT 1 {clause})").fetchone() != (0,):
            connection.execute(f"DELETE {clause}")


def list_chunk_keys(connection: sqlite3.Connection) -> list[tuple[int, int]]:
    """Return the `(slot, index)` of every stored chunk."""
    return connection.execute("SELECT slot, idx FROM chunks").fetchall()


def preallocate_wal(connection: sqlite3.Connection, path: Path) -> None:
    """Grow the WAL, which must be checkpointed, to its full size.

    Later commits then overwrite it in place. This nearly halves the fsync time, because the file length does not
    change.
    """
    if not path.exists() or path.stat().st_size < WAL_PAGES * PAGE_BYTES:
        connection.execute("INSERT INTO growth VALUES (zeroblob(?))", (WAL_BYTES,))
        connection.execute("DELETE FROM growth")
        checkpoint(connection)


def checkpoint(connection: sqlite3.Connection) -> int:
    """Copy the WAL into the database and sync it. The next commit restarts the WAL.

    Returns:
        The number of pages that were in the WAL.

    Raises:
        sqlite3.Error: The disk failed or is full. No data is lost.
    """
    busy, pages, copied = connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
    assert not busy and pages == copied, f"checkpoint: busy {busy}, {copied} of {pages} pages"
    return int(pages)


def estimate_wal_pages(transaction: Transaction) -> int:
    """Estimate the number of pages that a transaction adds to the WAL."""
    delete_pages = 8 if transaction.delete_through_seq else 0
    return 3 + transaction.size // 4000 + len(transaction.chunks) + 2 * len(transaction.delete_chunks) + delete_pages

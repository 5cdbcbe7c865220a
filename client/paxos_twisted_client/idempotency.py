"""Storage for idempotency keys, which let a program repeat a call without applying it twice.

Each key gets a dedicated session with a single request, so the cluster deduplicates retries. The request is fsynced to
the file before it is sent, and its result is appended afterward. A program can therefore be killed at any point and run
again.
"""

import fcntl
import os
from pathlib import Path
from typing import Any

import msgspec

from paxos_twisted.common.portability import sync_file
from paxos_twisted.common.types import ClientId


class IdempotencyRecord(msgspec.Struct, frozen=True):
    """A request stored under an idempotency key."""

    key: str = msgspec.field(name="name")
    client: ClientId
    session_start: int = msgspec.field(name="birth")
    op: bytes
    """The MessagePack-encoded operation. An empty value marks the key as deleted."""
    result: bytes | None = None
    """The MessagePack-encoded result, or None if it is not known yet."""


class IdempotencyFileHeader(msgspec.Struct, frozen=True):
    """The first line of an idempotency file, which binds the file to one cluster."""

    cluster: str
    application: str


class IdempotencyStore:
    """The latest record for each idempotency key, optionally backed by an append-only file."""

    def __init__(self, path: Path | None, header: IdempotencyFileHeader) -> None:
        """Open, lock and load the store.

        Args:
            path: The file, which is created if necessary, or None to keep the records only in memory.
            header: The cluster and application that the file must belong to.

        Raises:
            ValueError: The file is locked, is malformed or belongs to another cluster.
            OSError: The file cannot be read or written.
        """
        self._records: dict[str, IdempotencyRecord] = {}
        self._file: Any = None
        if path is not None:
            self._file = path.open("a+b", buffering=0)
            try:
                self._load(path, header)
            except BaseException:
                self._file.close()
                raise

    def get(self, key: str) -> IdempotencyRecord | None:
        """Return the record for `key`, or None if the key is unused."""
        return self._records.get(key)

    def put(self, record: IdempotencyRecord) -> None:
        """Store a record, replacing any earlier record with the same key."""
        self._append(record)
        self._records[record.key] = record

    def delete(self, key: str) -> None:
        """Release a key for reuse after its request was rejected."""
        self._append(IdempotencyRecord(key, ClientId(0), 0, b""))
        self._records.pop(key)

    def close(self) -> None:
        """Close the file, releasing its lock."""
        if self._file is not None:
            self._file.close()

    def _load(self, path: Path, header: IdempotencyFileHeader) -> None:
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise ValueError(f"{path} is in use by another client") from error
        self._file.seek(0)
        data: bytes = self._file.read()
        complete = data[: data.rfind(b"\n") + 1]  # Drop a line torn by a crash; nothing was sent based on it.
        if not complete:
            self._file.truncate(0)
            self._append(header)
            directory_fd = os.open(path.parent, os.O_RDONLY)
            sync_file(directory_fd)  # Make the new directory entry survive a power loss.
            os.close(directory_fd)
            return
        try:
            header_line, *lines = complete.splitlines()
            stored_header = msgspec.json.decode(header_line, type=IdempotencyFileHeader)
            records = [msgspec.json.decode(line, type=IdempotencyRecord) for line in lines]
        except msgspec.DecodeError as error:
            raise ValueError(f"{path} is not a valid idempotency file: {error}") from error
        if stored_header != header:
            raise ValueError(
                f"{path} belongs to cluster {stored_header.cluster!r} with {stored_header.application}, "
                f"not to {header.cluster!r} with {header.application}"
            )
        self._file.truncate(len(complete))
        for record in records:
            self._records[record.key] = record
            if not record.op:
                del self._records[record.key]

    def _append(self, entry: msgspec.Struct) -> None:
        if self._file is not None:
            self._file.write(msgspec.json.encode(entry) + b"\n")
            sync_file(self._file.fileno())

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


class Named(msgspec.Struct, frozen=True):
    """A request stored under an idempotency key."""

    name: str
    client: ClientId
    birth: int
    op: bytes
    """The MessagePack-encoded operation. An empty value marks the key as deleted."""
    result: bytes | None = None
    """The MessagePack-encoded result, or None if it is not known yet."""


class NamesOf(msgspec.Struct, frozen=True):
    """The first line of an idempotency file, which binds the file to one cluster."""

    cluster: str
    application: str


class Names:
    """The latest record for each idempotency key, optionally backed by an append-only file."""

    def __init__(self, path: Path | None, owner: NamesOf) -> None:
        """Open, lock and load the store.

        Args:
            path: The file, which is created if necessary, or None to keep the records only in memory.
            header: The cluster and application that the file must belong to.

        Raises:
            ValueError: The file is locked, is malformed or belongs to another cluster.
            OSError: The file cannot be read or written.
        """
        self._named: dict[str, Named] = {}
        self._file: Any = None
        if path is not None:
            self._file = path.open("a+b", buffering=0)
            try:
                self._read(path, owner)
            except BaseException:
                self._file.close()
                raise

    def get(self, name: str) -> Named | None:
        """Return the record for `key`, or None if the key is unused."""
        return self._named.get(name)

    def keep(self, named: Named) -> None:
        """Store a record, replacing any earlier record with the same key."""
        self._write(named)
        self._named[named.name] = named

    def forget(self, name: str) -> None:
        """Release a key for reuse after its request was rejected."""
        self._write(Named(name, ClientId(0), 0, b""))
        self._named.pop(name)

    def close(self) -> None:
        """Close the file, releasing its lock."""
        if self._file is not None:
            self._file.close()

    def _read(self, path: Path, owner: NamesOf) -> None:
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise ValueError(f"{path} is in use by another client") from error
        self._file.seek(0)
        text: bytes = self._file.read()
        whole = text[: text.rfind(b"\n") + 1]  # Drop a line torn by a crash; nothing was sent based on it.
        if not whole:
            self._file.truncate(0)
            self._write(owner)
            folder = os.open(path.parent, os.O_RDONLY)
            sync_file(folder)  # Make the new directory entry survive a power loss.
            os.close(folder)
            return
        try:
            first, *lines = whole.splitlines()
            found = msgspec.json.decode(first, type=NamesOf)
            named = [msgspec.json.decode(line, type=Named) for line in lines]
        except msgspec.DecodeError as error:
            raise ValueError(f"{path} holds no names of requests: {error}") from error
        if found != owner:
            raise ValueError(
                f"{path} belongs to cluster {found.cluster!r} with {found.application}, "
                f"not to {owner.cluster!r} with {owner.application}"
            )
        self._file.truncate(len(whole))
        for one in named:
            self._named[one.name] = one
            if not one.op:
                del self._named[one.name]

    def _write(self, line: msgspec.Struct) -> None:
        if self._file is not None:
            self._file.write(msgspec.json.encode(line) + b"\n")
            sync_file(self._file.fileno())

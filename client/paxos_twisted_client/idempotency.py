"""Named requests: what a program asked for under a name, so that it can ask again and still have it done once.

Each has a session of its own, of one request: whoever repeats it, and however late, gets the first outcome. The file
has a line for what is about to be sent, on disk before it leaves, and one for its result. So a program that was killed
at any moment can be run again.
"""

import fcntl
import os
from pathlib import Path
from typing import Any

import msgspec

from paxos_twisted.common.portability import sync_file
from paxos_twisted.common.types import ClientId


class Named(msgspec.Struct, frozen=True):
    """A request that has a name."""

    name: str
    client: ClientId
    birth: int
    op: bytes
    """As it travels."""
    result: bytes | None = None
    """The same; None: not known yet."""


class NamesOf(msgspec.Struct, frozen=True):
    """The first line of a file: where its names mean something."""

    cluster: str
    application: str


class Names:
    """The named requests of one program, the newest line of each. Without a file: while the program runs."""

    def __init__(self, path: Path | None, owner: NamesOf) -> None:
        """
        Raises:
            ValueError: the file belongs to another cluster, another program uses it, or it is something else.
            OSError: it cannot be read or written.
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
        """What was asked under this name."""
        return self._named.get(name)

    def keep(self, named: Named) -> None:
        """Remember a request, or its result."""
        self._write(named)
        self._named[named.name] = named

    def forget(self, name: str) -> None:
        """It was refused: the name is free."""
        self._write(Named(name, ClientId(0), 0, b""))
        self._named.pop(name)

    def close(self) -> None:
        """Let others have the file."""
        if self._file is not None:
            self._file.close()

    def _read(self, path: Path, owner: NamesOf) -> None:
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise ValueError(f"{path} is in use by another client") from error
        self._file.seek(0)
        text: bytes = self._file.read()
        whole = text[: text.rfind(b"\n") + 1]  # what stands behind was cut off by a crash, and never sent
        if not whole:
            self._file.truncate(0)
            self._write(owner)
            folder = os.open(path.parent, os.O_RDONLY)
            sync_file(folder)  # else a loss of power may take the file with it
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

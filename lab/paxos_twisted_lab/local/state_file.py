"""The state file that records a local cluster's processes, so that separate commands can control them."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from paxos_twisted.config.discovery import PROCESSES
from paxos_twisted_lab.local.processes import Process

LOCK: Final = "processes.lock"


class Memory(msgspec.Struct):
    """The contents of the state file."""

    runner: Process | None = None
    """The foreground process that owns the nodes, or None if they are detached."""
    nodes: dict[int, Process] = {}
    """The most recent process of each node that has been started."""
    wanted: list[int] = []
    """Nodes that other commands have asked the supervisor to start as its children."""


def recall(directory: Path) -> Memory:
    """Read the state file. A missing or corrupt file yields an empty state, so no process will be signaled."""
    try:
        return msgspec.json.decode((directory / PROCESSES).read_bytes(), type=Memory)
    except (FileNotFoundError, msgspec.DecodeError):
        return Memory()


@contextmanager
def remembering(directory: Path) -> Iterator[Memory]:
    """Yield the state under an exclusive lock, and write it back atomically on exit.

    Raises:
        OSError: The file could not be written. Its previous contents are preserved.
    """
    lock = os.open(directory / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        memory = recall(directory)
        yield memory
        unfinished = directory / f"{PROCESSES}.new"
        try:
            unfinished.write_bytes(msgspec.json.format(msgspec.json.encode(memory), indent=2) + b"\n")
        except OSError as error:  # Errors from a write, such as ENOSPC, do not include the path.
            raise OSError(error.errno, error.strerror, str(unfinished)) from error
        unfinished.replace(directory / PROCESSES)
    finally:
        os.close(lock)

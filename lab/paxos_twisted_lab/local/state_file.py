"""The state file that records a local cluster's processes, so that separate commands can control them."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from paxos_twisted.config.discovery import PROCESSES_FILENAME
from paxos_twisted_lab.local.processes import Process

LOCK_FILE: Final = "processes.lock"


class ClusterState(msgspec.Struct):
    """The contents of the state file."""

    supervisor: Process | None = None
    """The foreground process that owns the nodes, or None if they are detached."""
    nodes: dict[int, Process] = {}
    """The most recent process of each node that has been started."""
    start_requests: list[int] = []
    """Nodes that other commands have asked the supervisor to start as its children."""
    roles_file: str = ""
    """The absolute path of the custom Paxos roles with which nodes start, or "" for the built-in ones."""


def read_state(directory: Path) -> ClusterState:
    """Read the state file. A missing or corrupt file yields an empty state, so no process will be signaled."""
    try:
        return msgspec.json.decode((directory / PROCESSES_FILENAME).read_bytes(), type=ClusterState)
    except FileNotFoundError, msgspec.DecodeError:
        return ClusterState()


@contextmanager
def update_state(directory: Path) -> Iterator[ClusterState]:
    """Yield the state under an exclusive lock, and write it back atomically on exit.

    Raises:
        OSError: The file could not be written. Its previous contents are preserved.
    """
    with lock_file(directory / LOCK_FILE):
        state = read_state(directory)
        yield state
        temp_path = directory / f"{PROCESSES_FILENAME}.new"
        try:
            temp_path.write_bytes(msgspec.json.format(msgspec.json.encode(state), indent=2) + b"\n")
        except OSError as error:  # Errors from a write, such as ENOSPC, do not include the path.
            raise OSError(error.errno, error.strerror, str(temp_path)) from error
        temp_path.replace(directory / PROCESSES_FILENAME)


@contextmanager
def lock_file(path: Path) -> Iterator[None]:
    """Wait for an exclusive lock on a file, which is created if necessary."""
    lock = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
    finally:
        os.close(lock)

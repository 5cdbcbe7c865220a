"""Port allocation for local nodes."""

import fcntl
import os
import secrets
import socket
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Final

from paxos_twisted.common.portability import read_first_ephemeral_port
from paxos_twisted.common.user_dirs import ensure_user_state_dir

PORT_MIN: Final = 10_000
"""The lowest port to allocate. Lower ports are commonly used by other services."""

CURSOR_FILE: Final = "last-port"
"""Name of the file in the user's state directory that records the last allocated port."""

PORT_DIGITS: Final = 5
"""Width of the port number in the cursor file."""


def allocate_ports(count: int, host: str = "127.0.0.1") -> list[int]:
    """Allocate ports that are free and were not recently allocated by any of this user's processes.

    Ports are allocated round-robin across processes, so a port stays reserved before its node starts and while the node
    is down.

    All ports are below the ephemeral range. Otherwise, an outgoing connection could take a stopped node's port and
    prevent its restart, or a client that dials a stopped node could connect to itself.

    Raises:
        OSError: Not enough ports are free.
    """
    first_ephemeral = read_first_ephemeral_port()
    if first_ephemeral - PORT_MIN < 1000:
        raise OSError(f"the ephemeral port range starts at {first_ephemeral}, which leaves too few ports for a cluster")
    ports: list[int] = []
    with _lock_cursor_file() as fd, ExitStack() as listeners:
        text = os.pread(fd, PORT_DIGITS, 0)
        cursor = int(text) if text.isdigit() else PORT_MIN + secrets.randbelow(first_ephemeral - PORT_MIN)
        for _ in range(PORT_MIN, first_ephemeral):
            if len(ports) == count:
                break
            cursor = cursor + 1 if PORT_MIN <= cursor < first_ephemeral - 1 else PORT_MIN
            listener = _try_listen(host, cursor)
            if listener is not None:
                listeners.enter_context(listener)
                ports.append(cursor)
        os.pwrite(fd, f"{cursor:0{PORT_DIGITS}}".encode(), 0)
    if len(ports) < count:
        raise OSError(f"cannot find {count} free ports on {host}")
    return ports


def are_free(ports: Sequence[int], host: str = "127.0.0.1") -> bool:
    """Return whether all of the ports can be bound."""
    with ExitStack() as listeners:
        for port in ports:
            listener = _try_listen(host, port)
            if listener is None:
                return False
            listeners.enter_context(listener)
    return True


@contextmanager
def _lock_cursor_file() -> Iterator[int]:
    """Open and lock the cursor file. If it is unavailable, use an empty temporary file instead."""
    try:
        fd = os.open(
            ensure_user_state_dir() / CURSOR_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600
        )
    except OSError:
        fd, path = tempfile.mkstemp()
        os.unlink(path)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield fd
    finally:
        os.close(fd)


def _try_listen(host: str, port: int) -> socket.socket | None:
    listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        listener.bind((host, port))
        listener.listen(1)  # With SO_REUSEADDR, a conflict may not be reported until `listen`.
    except OSError:
        listener.close()
        return None
    return listener

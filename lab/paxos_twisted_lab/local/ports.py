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
from paxos_twisted.common.user_dirs import own_folder

LOWEST: Final = 10_000
"""The lowest port to allocate. Lower ports are commonly used by other services."""

LAST_GIVEN: Final = "last-port"
"""Name of the file in the user's state directory that records the last allocated port."""

DIGITS: Final = 5
"""Width of the port number in the cursor file."""


def free_ports(count: int, host: str = "127.0.0.1") -> list[int]:
    """Allocate ports that are free and were not recently allocated by any of this user's processes.

    Ports are allocated round-robin across processes, so a port stays reserved before its node starts and while the node
    is down.

    All ports are below the ephemeral range. Otherwise, an outgoing connection could take a stopped node's port and
    prevent its restart, or a client that dials a stopped node could connect to itself.

    Raises:
        OSError: Not enough ports are free.
    """
    stop = read_first_ephemeral_port()
    if stop - LOWEST < 1000:
        raise OSError(f"the system gives all ports from {stop} on to outgoing connections: no room for a cluster")
    ports: list[int] = []
    with _turn() as file, ExitStack() as held:
        text = os.pread(file, DIGITS, 0)
        last = int(text) if text.isdigit() else LOWEST + secrets.randbelow(stop - LOWEST)
        for _ in range(LOWEST, stop):
            if len(ports) == count:
                break
            last = last + 1 if LOWEST <= last < stop - 1 else LOWEST
            listener = _bound(host, last)
            if listener is not None:
                held.enter_context(listener)
                ports.append(last)
        os.pwrite(file, f"{last:0{DIGITS}}".encode(), 0)
    if len(ports) < count:
        raise OSError(f"no {count} free ports on {host}")
    return ports


def are_free(ports: Sequence[int], host: str = "127.0.0.1") -> bool:
    """Return whether all of the ports can be bound."""
    with ExitStack() as held:
        for port in ports:
            listener = _bound(host, port)
            if listener is None:
                return False
            held.enter_context(listener)
    return True


@contextmanager
def _turn() -> Iterator[int]:
    """Open and lock the cursor file. If it is unavailable, use an empty temporary file instead."""
    try:
        file = os.open(own_folder() / LAST_GIVEN, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    except OSError:
        file, path = tempfile.mkstemp()
        os.unlink(path)
    try:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield file
    finally:
        os.close(file)


def _bound(host: str, port: int) -> socket.socket | None:
    listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        listener.bind((host, port))
        listener.listen(1)  # With SO_REUSEADDR, a conflict may not be reported until `listen`.
    except OSError:
        listener.close()
        return None
    return listener

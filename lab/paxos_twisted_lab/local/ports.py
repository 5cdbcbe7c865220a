"""Ports for nodes on this machine."""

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
"""Below are the ports of well-known programs."""

LAST_GIVEN: Final = "last-port"
"""The file in the user's own folder that says which port was given last."""

DIGITS: Final = 5
"""Of a port."""


def free_ports(count: int, host: str = "127.0.0.1") -> list[int]:
    """Return ports on which nobody listens now, and which this user's programs were not given lately.

    They are given in turn, whichever process asks: a port comes again after all others. So it stays its node's
    before that one listens, and while it is down.

    They lie below the ports that the system gives to outgoing connections. From among those a dead node's port could be
    taken by somebody's outgoing connection, and the node could not come back; or a client that dials a dead node could,
    by chance, be connected to itself.

    Raises:
        OSError: there are not that many.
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
    """Whether nobody listens on any of these ports now."""
    with ExitStack() as held:
        for port in ports:
            listener = _bound(host, port)
            if listener is None:
                return False
            held.enter_context(listener)
    return True


@contextmanager
def _turn() -> Iterator[int]:
    """LAST_GIVEN, open; others wait meanwhile. Who has no folder starts anywhere, and takes turns with nobody."""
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
        listener.listen(1)  # two sockets may share a port with SO_REUSEADDR until one of them listens
    except OSError:
        listener.close()
        return None
    return listener

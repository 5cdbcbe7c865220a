"""Where somebody listens: one type, one way to read it and one way to find it, for nodes, clients and tools."""

import ipaddress
import re
import socket
from collections.abc import Callable
from queue import Empty, SimpleQueue
from threading import Lock, Thread
from time import monotonic
from typing import Final, NamedTuple

from paxos_twisted.common.sanitize import shown

_LABEL = re.compile(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)")


class Address(NamedTuple):
    """Where a port listens."""

    host: str
    """A name or an IP address (IPv6 without brackets)."""
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_numeric(self) -> bool:
        """Whether it needs no name server."""
        return _is_ip(self.host, 4) or _is_ip(self.host, 6)

    @property
    def is_wildcard(self) -> bool:
        """Whether it means "every address of this machine": good to listen on, no place to connect to."""
        return self.place[0] in ("0.0.0.0", "::")

    @property
    def place(self) -> tuple[str, int]:
        """Equal for two spellings of one place."""
        host = "127.0.0.1" if self.host.lower() == "localhost" else self.host.lower()
        return (ipaddress.ip_address(host).compressed if self.is_numeric else host, self.port)


def parse_address(value: object) -> Address:
    """Read host:port; an IPv6 address stands in brackets.

    Raises:
        ValueError: with the sentence for people.
    """
    if not isinstance(value, str):
        raise ValueError(f"{shown(value)} is not an address; write host:port")
    if value.startswith("["):
        host, bracket, port = value[1:].rpartition("]")
        if not bracket or not _is_ip(host, 6):
            raise ValueError(f"{shown(value)} is not an IPv6 address in brackets; write [address]:port")
        port = port.removeprefix(":") if port.startswith(":") else ""
    else:
        host, _, port = value.rpartition(":") if ":" in value else (value, "", "")
        if ":" in host:
            raise ValueError(f"{shown(value)} has several colons; write host:port, or [address]:port for IPv6")
    if not port:
        raise ValueError(f"{shown(value)} has no port; write host:port")
    if not host:
        raise ValueError(f"{shown(value)} has no host; write host:port")
    if not _is_host(host) and not _is_ip(host, 6):
        raise ValueError(f"{shown(value)}: {shown(host)} is neither a host name nor an IP address")
    if not re.fullmatch("[0-9]{1,9}", port):
        raise ValueError(f"{shown(value)}: {shown(port)} is not a port number")
    if not 1 <= int(port) <= 65_535:
        raise ValueError(f"{shown(value)}: port {int(port)} is not in 1..65535")
    return Address(host, int(port))


def _is_host(host: str) -> bool:
    if re.fullmatch(r"[0-9.]+", host):  # digits and dots are an IPv4 address or nothing
        return _is_ip(host, 4)
    return len(host) <= 253 and all(_LABEL.fullmatch(label) for label in host.split("."))


def _is_ip(host: str, version: int) -> bool:
    try:
        socket.inet_pton(socket.AF_INET if version == 4 else socket.AF_INET6, host)
    except (OSError, ValueError):
        return False
    return True


REFUSED: Final = "connection refused"
"""What is said of a machine on which nobody listens at a port."""


class Unresolved(OSError):
    """Nobody knows, or says in time, which machine a name means. The text is for people."""


Found = list[str] | Unresolved
"""The IP addresses of a name, of both families, the best one first; or why there are none."""

KNOWN_S: Final = 5.0
"""So long an answer counts: a name server that is slower than somebody's patience is asked once, and not for ever."""

KNOWN_MAX: Final = 1000
"""Names that are remembered. Then all are forgotten."""

_known: Final[dict[str, tuple[float, list[str]]]] = {}
"""When it was told, and what."""
_waiting: Final[dict[str, list[Callable[[Found], object]]]] = {}
_lock: Final = Lock()


def look_up(host: str, tell: Callable[[Found], object]) -> None:
    """Find out what a name means, and tell it in a thread: a name server may take half a minute to say nothing.

    Whoever asks for the same name meanwhile waits for the same answer; whoever asks soon after gets it at once.
    """
    with _lock:
        told_at, known = _known.get(host, (0.0, []))
        is_known = bool(known) and monotonic() - told_at <= KNOWN_S
        if not is_known:
            _waiting.setdefault(host, []).append(tell)
        is_asked = len(_waiting.get(host, ())) > 1
    if is_known:
        tell(known)
    elif not is_asked:
        try:
            # A daemon: a process that ends does not wait for a name server.
            Thread(target=_look_up, args=(host,), name=f"look up {host}", daemon=True).start()
        except RuntimeError as error:  # this process may have no more threads
            _tell(host, Unresolved(f"{host} cannot be resolved: {error}"))


def _look_up(host: str) -> None:
    found: Found
    try:
        places = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        found = list(dict.fromkeys(str(place[4][0]) for place in places))
    except (OSError, UnicodeError) as error:
        found = Unresolved(f"{host} cannot be resolved: {getattr(error, 'strerror', None) or error}")
    _tell(host, found)


def _tell(host: str, found: Found) -> None:
    with _lock:
        waiting = _waiting.pop(host)
        if isinstance(found, list):
            if len(_known) >= KNOWN_MAX:
                _known.clear()
            _known[host] = monotonic(), found
    for tell in waiting:
        tell(found)


def resolve(host: str, timeout_s: float) -> list[str]:
    """The IP addresses of a name. For programs that may wait.

    Raises:
        Unresolved: there are none, or nobody has told them in time.
    """
    answer: SimpleQueue[Found] = SimpleQueue()
    look_up(host, answer.put)
    try:
        found = answer.get(timeout=max(timeout_s, 0))
    except Empty:
        found = Unresolved(f"{host} cannot be resolved: no name server has answered for {timeout_s:g} s")
    if isinstance(found, Unresolved):
        raise found
    return found


def connect(address: Address, timeout_s: float) -> socket.socket:
    """Connect to one of a name's addresses, trying them in turn. For programs that may wait.

    Raises:
        OSError: none of them took the connection in time.
    """
    until = monotonic() + timeout_s
    hosts = resolve(address.host, timeout_s)
    error: OSError = TimeoutError("timed out")
    for index, host in enumerate(hosts):
        share_s = (until - monotonic()) / (len(hosts) - index)
        if share_s > 0:
            try:
                connection = socket.create_connection((host, address.port), share_s)
            except OSError as failed:
                error = failed
            else:
                connection.settimeout(timeout_s)
                return connection
    raise error

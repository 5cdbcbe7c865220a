"""Parsing and resolution of the network addresses used by nodes, clients and tools."""

import ipaddress
import re
import socket
from collections.abc import Callable
from queue import Empty, SimpleQueue
from threading import Lock, Thread
from time import monotonic
from typing import Final, NamedTuple

from paxos_twisted.common.sanitize import quote_value

_DNS_LABEL = re.compile(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)")


class Address(NamedTuple):
    """A TCP endpoint."""

    host: str
    """Host name or IP address. IPv6 addresses have no brackets."""
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_numeric(self) -> bool:
        """Whether the host is an IP address and so needs no DNS lookup."""
        return _is_ip(self.host, 4) or _is_ip(self.host, 6)

    @property
    def is_wildcard(self) -> bool:
        """Whether this is a wildcard address, which is valid for listening but not for connecting."""
        return self.normalized[0] in ("0.0.0.0", "::")

    @property
    def normalized(self) -> tuple[str, int]:
        """The `(host, port)` pair in a form that compares equal across spellings."""
        host = "127.0.0.1" if self.host.lower() == "localhost" else self.host.lower()
        return (ipaddress.ip_address(host).compressed if self.is_numeric else host, self.port)


def parse_address(value: object) -> Address:
    """Parse `host:port` or `[ipv6-address]:port`.

    Raises:
        ValueError: The value is malformed. The message is suitable for end users.
    """
    if not isinstance(value, str):
        raise ValueError(f"{quote_value(value)} is not an address; expected host:port")
    if value.startswith("["):
        host, bracket, port = value[1:].rpartition("]")
        if not bracket or not _is_ip(host, 6):
            raise ValueError(f"{quote_value(value)} is not an IPv6 address in brackets; expected [address]:port")
        port = port.removeprefix(":") if port.startswith(":") else ""
    else:
        host, _, port = value.rpartition(":") if ":" in value else (value, "", "")
        if ":" in host:
            raise ValueError(f"{quote_value(value)} has several colons; expected host:port, or [address]:port for IPv6")
    if not port:
        raise ValueError(f"{quote_value(value)} has no port; expected host:port")
    if not host:
        raise ValueError(f"{quote_value(value)} has no host; expected host:port")
    if not _is_host(host) and not _is_ip(host, 6):
        raise ValueError(f"{quote_value(value)}: {quote_value(host)} is neither a host name nor an IP address")
    if not re.fullmatch("[0-9]{1,9}", port):
        raise ValueError(f"{quote_value(value)}: {quote_value(port)} is not a port number")
    if not 1 <= int(port) <= 65_535:
        raise ValueError(f"{quote_value(value)}: port {int(port)} must be between 1 and 65535")
    return Address(host, int(port))


def _is_host(host: str) -> bool:
    if re.fullmatch(r"[0-9.]+", host):  # Only an IPv4 address may consist of digits and dots.
        return _is_ip(host, 4)
    return len(host) <= 253 and all(_DNS_LABEL.fullmatch(label) for label in host.split("."))


def _is_ip(host: str, version: int) -> bool:
    try:
        socket.inet_pton(socket.AF_INET if version == 4 else socket.AF_INET6, host)
    except (OSError, ValueError):
        return False
    return True


class NameResolutionError(OSError):
    """A host name could not be resolved, or the lookup timed out."""


LookupResult = list[str] | NameResolutionError
"""IPv4 and IPv6 addresses in order of preference, or the error that ended the lookup."""

DNS_CACHE_TTL_S: Final = 5.0
"""Lifetime of a cached lookup. Caching lets a retry succeed when DNS is slower than the caller's timeout."""

DNS_CACHE_ENTRIES_MAX: Final = 1000
"""Maximum number of cached names. The cache is cleared when it is full."""

_cache: Final[dict[str, tuple[float, list[str]]]] = {}
"""Mapping of host name to `(monotonic time of the lookup, IP addresses)`."""
_pending_callbacks: Final[dict[str, list[Callable[[LookupResult], object]]]] = {}
_lock: Final = Lock()


def resolve_async(host: str, callback: Callable[[LookupResult], object]) -> None:
    """Resolve `host` without blocking and pass the result to `callback`.

    Concurrent lookups of the same name share one query. The callback runs immediately on a cache hit, and otherwise in
    a background thread.
    """
    with _lock:
        resolved_at, cached = _cache.get(host, (0.0, []))
        is_cached = bool(cached) and monotonic() - resolved_at <= DNS_CACHE_TTL_S
        if not is_cached:
            _pending_callbacks.setdefault(host, []).append(callback)
        is_in_flight = len(_pending_callbacks.get(host, ())) > 1
    if is_cached:
        callback(cached)
    elif not is_in_flight:
        try:
            # Use a daemon thread so that a slow lookup cannot delay process exit.
            Thread(target=_run_lookup, args=(host,), name=f"resolve {host}", daemon=True).start()
        except RuntimeError as error:  # The process has reached its thread limit.
            _complete_lookup(host, NameResolutionError(f"{host} cannot be resolved: {error}"))


def _run_lookup(host: str) -> None:
    result: LookupResult
    try:
        infos = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        result = list(dict.fromkeys(str(info[4][0]) for info in infos))
    except (OSError, UnicodeError) as error:
        result = NameResolutionError(f"{host} cannot be resolved: {getattr(error, 'strerror', None) or error}")
    _complete_lookup(host, result)


def _complete_lookup(host: str, result: LookupResult) -> None:
    with _lock:
        callbacks = _pending_callbacks.pop(host)
        if isinstance(result, list):
            if len(_cache) >= DNS_CACHE_ENTRIES_MAX:
                _cache.clear()
            _cache[host] = monotonic(), result
    for callback in callbacks:
        callback(result)


def resolve(host: str, timeout_s: float) -> list[str]:
    """Return the IP addresses of `host`, blocking for at most `timeout_s`.

    Raises:
        NameResolutionError: The lookup failed or timed out.
    """
    results: SimpleQueue[LookupResult] = SimpleQueue()
    resolve_async(host, results.put)
    try:
        result = results.get(timeout=max(timeout_s, 0))
    except Empty:
        result = NameResolutionError(f"{host} cannot be resolved: DNS lookup timed out after {timeout_s:g} s")
    if isinstance(result, NameResolutionError):
        raise result
    return result


def connect(address: Address, timeout_s: float) -> socket.socket:
    """Open a blocking connection, trying each IP address of the host in turn.

    Raises:
        OSError: No address accepted the connection within `timeout_s`.
    """
    deadline = monotonic() + timeout_s
    hosts = resolve(address.host, timeout_s)
    error: OSError = TimeoutError("timed out")
    for index, host in enumerate(hosts):
        attempt_timeout_s = (deadline - monotonic()) / (len(hosts) - index)
        if attempt_timeout_s > 0:
            try:
                connection = socket.create_connection((host, address.port), attempt_timeout_s)
            except OSError as attempt_error:
                error = attempt_error
            else:
                connection.settimeout(timeout_s)
                return connection
    raise error

"""Host name resolution with timeouts and a short-lived cache."""

import os
import socket
from collections.abc import Callable
from queue import Empty, SimpleQueue
from threading import Lock, Thread
from time import monotonic
from typing import Final

from paxos_twisted.common.address import Address


class NameResolutionError(OSError):
    """A host name could not be resolved, or the lookup timed out."""


LookupResult = list[str] | NameResolutionError
"""IPv4 and IPv6 addresses in order of preference, or the error that ended the lookup."""

DNS_CACHE_TTL_S: Final = 5.0
"""Age at which a cached lookup is refreshed. It is used until that succeeds, so a DNS outage is harmless (RFC 8767)."""

LOOKUP_TIMEOUT_S: Final = 15.0
"""Time limit for a blocking lookup. The system's resolver waits five seconds before it tries its next server."""

DNS_CACHE_ENTRIES_MAX: Final = 1000
"""Maximum number of cached names. The cache is cleared when it is full."""

_cache: Final[dict[str, tuple[float, list[str]]]] = {}
"""Mapping of host name to `(monotonic time of the lookup, IP addresses)`."""
_pending_callbacks: Final[dict[str, list[Callable[[LookupResult], object]]]] = {}
_lock = Lock()


def _reset_after_fork() -> None:
    """Forget the lookups in progress, whose threads do not exist in the child."""
    global _lock
    _lock = Lock()
    _pending_callbacks.clear()


os.register_at_fork(after_in_child=_reset_after_fork)


def resolve_async(host: str, callback: Callable[[LookupResult], object]) -> None:
    """Resolve `host` without blocking and pass the result to `callback`.

    Concurrent lookups of the same name share one query. The callback runs immediately if the name has ever been
    resolved, and otherwise in a background thread.
    """
    with _lock:
        resolved_at, cached = _cache.get(host, (0.0, []))
        is_due = host not in _pending_callbacks and (not cached or monotonic() - resolved_at > DNS_CACHE_TTL_S)
        if is_due:
            _pending_callbacks[host] = []
        if not cached:
            _pending_callbacks[host].append(callback)
    if cached:
        callback(cached)
    if is_due:
        try:
            # Use a daemon thread so that a slow lookup cannot delay process exit.
            Thread(target=_run_lookup, args=(host,), name=f"resolve {host}", daemon=True).start()
        except RuntimeError as error:  # The process has reached its thread limit.
            _complete_lookup(host, NameResolutionError(f"{host} cannot be resolved: {error}"))


def _run_lookup(host: str) -> None:
    _complete_lookup(host, look_up(host))


def look_up(host: str) -> LookupResult:
    """Resolve `host` in the calling thread, without a cache or a timeout."""
    try:
        infos = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        return NameResolutionError(f"{host} cannot be resolved: {getattr(error, 'strerror', None) or error}")
    ips = dict.fromkeys(str(info[4][0]) for info in infos)
    # systemd-resolved includes link-local IPv6 addresses for the host's own name. They are usable only together with
    # an interface, so binding one would fail, and the node would not start.
    usable_ips = [ip for ip in ips if not ip.startswith("fe80:")]
    return usable_ips or NameResolutionError(f"{host} cannot be resolved: it has only link-local addresses")


def _complete_lookup(host: str, result: LookupResult) -> None:
    with _lock:
        callbacks = _pending_callbacks.pop(host)
        if isinstance(result, list):
            if len(_cache) >= DNS_CACHE_ENTRIES_MAX:
                _cache.clear()
            _cache[host] = monotonic(), result
    for callback in callbacks:
        callback(result)


def resolve(host: str, timeout_s: float = LOOKUP_TIMEOUT_S) -> list[str]:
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

    The socket's timeout is `timeout_s` plus two round trips, as measured while connecting.

    Raises:
        OSError: No address accepted the connection within `timeout_s`, which does not include the lookup.
    """
    hosts = resolve(address.host)
    deadline = monotonic() + timeout_s
    error: OSError = TimeoutError("timed out")
    for index, host in enumerate(hosts):
        attempt_timeout_s = (deadline - monotonic()) / (len(hosts) - index)
        if attempt_timeout_s > 0:
            try:
                started_s = monotonic()
                connection = socket.create_connection((host, address.port), attempt_timeout_s)
            except OSError as attempt_error:
                error = attempt_error
            else:
                connection.settimeout(timeout_s + 2 * (monotonic() - started_s))
                return connection
    raise error

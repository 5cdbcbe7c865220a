"""The interfaces between the client core and the adapters that perform its I/O."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from random import Random
from typing import Any, NamedTuple, Protocol

from paxos_twisted.common.address import Address
from paxos_twisted.common.principal import Principal


class Timer(Protocol):
    """A scheduled call."""

    def cancel(self) -> None:
        """Cancel a call that has neither run nor been canceled."""
        ...


class Transport(Protocol):
    """A single-use byte stream to a node, including name resolution and TLS."""

    @property
    def principal(self) -> Principal | None:
        """The subject of the node's verified certificate, or None."""
        ...

    def connect(self) -> None:
        """Start connecting."""
        ...

    def write(self, data: bytes) -> None:
        """Send data without blocking. With TLS, it is buffered until the node has been verified."""
        ...

    def close(self) -> None:
        """Stop connecting, or close the connection in an orderly way within a bounded time."""
        ...

    def abort(self) -> None:
        """Stop connecting, or close the connection and discard buffered data."""
        ...


class TransportObserver(Protocol):
    """The receiver of a transport's events."""

    def on_connected(self) -> None:
        """Handle an established TCP connection."""
        ...

    def on_data(self, data: bytes) -> None:
        """Handle decrypted input."""
        ...

    def on_pause(self) -> None:
        """Stop writing, because the write buffer is full."""
        ...

    def on_resume(self) -> None:
        """Resume writing, because the write buffer has drained."""
        ...

    def on_disconnected(self, error: str = "", *, is_tls_error: bool = False) -> None:
        """Handle the end of the transport, also after `close` or `abort`. `error` is empty for an orderly close."""
        ...


class ClientIdentity(Protocol):
    """The part of `paxos_twisted.security.identity.Identity` that the core uses."""

    @property
    def token(self) -> str:
        """The authentication token, or "" for a user with a certificate."""
        ...

    @property
    def fallback_tokens(self) -> Sequence[str]:
        """The tokens to try if a node rejects `token`."""
        ...

    @property
    def credentials(self) -> Any:
        """The current credentials."""
        ...

    def explain_rejection(self, reason: str) -> str:
        """Add the name of the credential to a node's reason for rejecting it."""
        ...

    def record_revocations(self, nodes: Iterable[int], reporter: str) -> None:
        """Record that the node `reporter` reports the certificates of `nodes` as revoked."""
        ...


def _propagate(error: Exception) -> None:
    raise error


class PoolIO(NamedTuple):
    """A pool's sources of time, randomness and connections."""

    call_later: Callable[..., Timer]
    """Schedules a call, given (delay in seconds, function, *arguments)."""
    create_transport: Callable[[Address, Any, TransportObserver], Transport]
    """Creates an unconnected transport, given (address, the pool's identity, observer)."""
    now_ns: Callable[[], int]
    """A monotonic clock in nanoseconds."""
    rng: Random
    """The source of client IDs and jitter."""
    report_error: Callable[[Exception], None] = _propagate
    """Receives the exceptions that callbacks raise. If it raises, the pool must be discarded."""
    loss: float = 0.0
    """The fraction of messages to drop in each direction."""
    runs_while_idle: bool = True
    """Whether timers and sockets are served between requests, which standby connections require."""
    tunnel: Mapping[Address, Address] = {}
    """The local address through which to reach each tunneled address, including the target of a redirect."""
    lease_clock_ns: Callable[[], int] | None = None
    """A monotonic clock that also counts a system suspend, if `now_ns` does not."""

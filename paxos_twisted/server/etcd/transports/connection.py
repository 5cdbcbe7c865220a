"""A TCP connection to the etcd port: input scheduling, backpressure and the node's connection limits."""

from collections.abc import Callable, Collection
from typing import Any, Final, Protocol

from twisted.internet import protocol
from twisted.internet.interfaces import IDelayedCall, IPushProducer
from twisted.python.failure import Failure
from zope.interface import implementer

from paxos_twisted.common.limits import CLIENT_TCP_USER_TIMEOUT_S, HANDSHAKE_TIMEOUT_S, LINGER_S
from paxos_twisted.common.principal import Principal
from paxos_twisted.security.tls_contexts import TlsError
from paxos_twisted.server.etcd.calls import Call
from paxos_twisted.server.etcd.scheduler import StepScheduler
from paxos_twisted.server.net.connection_limits import MEMORY_CHECK_INTERVAL_BYTES, ConnectionLru
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.framing import format_peer_address, set_dead_peer_timeout
from paxos_twisted.transport.handshake_scheduler import Step

INPUT_STEP_BYTES: Final = 4096
"""Input that is parsed in one step. It can hold a few hundred frames."""

UNAUTHENTICATED_INPUT_STEP_BYTES: Final = 256
"""The same before authentication. A few compressed headers can take a millisecond."""

BACKLOG_BYTES_MAX: Final = 32 * 1024
"""Unparsed input at which the connection stops reading."""

UNAUTHENTICATED_BYTES_MAX: Final = 64 * 1024
"""Total input that is parsed before a connection must have authenticated."""

UNAUTHENTICATED_TIMEOUT_S: Final = 60.0
"""Time to authenticate after the first bytes. It is long because gRPC clients connect before they have a call."""

HTTP2_PREFIX: Final = b"PRI"


class HttpSession(Protocol):
    """The HTTP/1 or HTTP/2 state of a connection."""

    @property
    def buffered_bytes(self) -> int:
        """The memory used by open calls, incomplete input and unsent output."""

    @property
    def unsent_bytes(self) -> int:
        """The size of the responses that have not been passed to the transport."""

    @property
    def calls(self) -> Collection[Call]:
        """The calls that are open or have unsent output."""

    def process_input(self) -> bool:
        """Do one step of work on `EtcdConnection.read_input`, and return whether another step could make progress."""

    def write_pending(self) -> None:
        """Write pending output to the connection."""

    def drain(self) -> None:
        """Ask the client to start no further calls on this connection."""

    def finish(self) -> None:
        """Fail the open calls and write the final output."""

    def discard(self) -> None:
        """Release the buffers and ignore further output, without calling the handlers."""

    def on_connection_lost(self) -> None:
        """Cancel the open calls."""


@implementer(IPushProducer)
class EtcdConnection(protocol.Protocol):
    """A client connection. Implements `Caller` for the handlers and `Connection` for the limiter.

    Args:
        connections: The node's connection registry.
        scheduler: The port's scheduler.
        open_session: Called with the connection and whether it uses HTTP/2, when its first bytes arrive.
        on_closed: Called after a connection that has a session is lost.
    """

    transport: Any

    def __init__(
        self,
        connections: ConnectionRegistry,
        scheduler: StepScheduler,
        open_session: Callable[[EtcdConnection, bool], HttpSession],
        on_closed: Callable[[EtcdConnection], None],
    ) -> None:
        self.address = "?"
        self.principal: Principal | None = None
        self.context: Any = None
        self.handler_bytes = 0
        self.pool: ConnectionLru | None = None
        self.user_id = 0
        self.is_authenticated = False
        self.synchronizing_calls = 0
        self.is_open = False
        self.is_blocked = False
        """Whether the transport's buffer is full, in which case no input is parsed."""
        self.session: HttpSession | None = None
        self.backlog = bytearray()
        """The input that has not been parsed."""
        self._connections = connections
        self._limiter = connections.limiter
        self._scheduler = scheduler
        self._open_session = open_session
        self._on_closed = on_closed
        self._parsed_bytes = 0
        self._is_reading = True
        self._is_write_scheduled = False
        self._timer: IDelayedCall | None = None

    @property
    def buffered_bytes(self) -> int:
        session_bytes = self.session.buffered_bytes if self.session else 0
        return len(self.backlog) + session_bytes + self.handler_bytes + getattr(self.transport, "unsent_bytes", 0)

    @property
    def unsent_bytes(self) -> int:
        """The size of the output that is waiting for the client to read."""
        if self.session is None or not self.is_open:
            return 0
        return self.session.unsent_bytes + getattr(self.transport, "unsent_bytes", 0)

    def set_authenticated(self, user_id: int) -> None:
        """Move the connection to the pool of its first user, and lift the limits for unauthenticated clients."""
        if self.is_authenticated or not self.is_open:
            return
        self.is_authenticated = True
        self._cancel_timer()
        self._limiter.admit_client(self, user_id, is_verified=self.principal is not None)
        self.transport.set_authenticated()

    def mark_active(self) -> None:
        """Make this the last connection that a full pool evicts."""
        if self.is_authenticated and self.pool is not None:
            self.pool.move_to_end(self)

    def count_allocation(self, size: int) -> None:
        """Report growth of `buffered_bytes`. This may evict any connection, including this one."""
        limiter = self._limiter
        limiter.bytes_since_check += size
        if limiter.bytes_since_check >= MEMORY_CHECK_INTERVAL_BYTES:
            limiter.enforce_memory_limit()

    # Input

    @property
    def _needs_credentials(self) -> bool:
        return not self.is_authenticated and self.principal is not None

    def read_input(self) -> bytes:
        """Remove and return the input for one step, which may be empty."""
        size = UNAUTHENTICATED_INPUT_STEP_BYTES if self._needs_credentials else INPUT_STEP_BYTES
        data = bytes(self.backlog[:size])
        del self.backlog[:size]
        self._parsed_bytes += len(data)
        if not (self._is_reading or self.backlog):
            self._is_reading = True
            self.transport.resumeProducing()
        return data

    def resume_input(self) -> None:
        """Continue parsing after the session has declined input."""
        self.run_later(self._process_unauthenticated_input if self._needs_credentials else self._process_input)

    def run_later(self, step: Step) -> None:
        """Queue a step on behalf of this client, as part of its handshake if it has not authenticated."""
        if self._needs_credentials:
            self.transport.run_before_authentication(step)
        else:
            self._scheduler.run_later(step)

    def _process_unauthenticated_input(self) -> bool:
        if self._needs_credentials:
            return self._process_input()
        self.resume_input()
        return False

    def _process_input(self) -> bool:
        if self.is_blocked or not self.is_open or self.session is None:
            return False
        if not self.is_authenticated and self._parsed_bytes >= UNAUTHENTICATED_BYTES_MAX:
            if not self.synchronizing_calls:  # Their credentials may prove valid.
                self.reject("frame", f"more than {UNAUTHENTICATED_BYTES_MAX} bytes without an authenticated call")
            return False
        try:
            return self.session.process_input()
        except Exception:
            self.abort()
            raise

    # Output

    def schedule_write(self) -> None:
        """Have the session's output written at the end of this turn."""
        if not self._is_write_scheduled:
            self._is_write_scheduled = True
            self._connections.turn.schedule_write(self)

    def write_pending(self) -> None:
        self._is_write_scheduled = False
        if self.is_open and self.session is not None:
            self.session.write_pending()

    # Closing

    def reject(self, reason: str, detail: str) -> None:
        """Count and log a client's error, and close the connection."""
        if self.is_open:
            self._connections.record_rejection("client", reason, f"{self.address} (etcd API): {detail}")
            self.finish()

    def evict(self, detail: str) -> None:
        """Count and log that the connection uses memory that others need, and abort it."""
        self._connections.record_rejection("client", "memory", f"evicted {self.address} (etcd API): {detail}")
        self.abort()

    def finish(self) -> None:
        """Fail the open calls and close gracefully, like `FrameConnection.finish`."""
        if not self.is_open:
            return
        self.is_open = False
        if self.session is not None:
            self.session.finish()
        self._discard_buffers()
        self._limiter.mark_closing(self)
        self.transport.unregisterProducer()
        self.transport.resumeProducing()
        self.transport.loseWriteConnection()
        self._set_timer(LINGER_S, self._end_linger)

    def finish_when_sent(self) -> None:
        """Call `finish` once the kernel has all output, however slowly an authenticated client reads."""
        if self.is_authenticated and self.unsent_bytes:
            self._set_timer(LINGER_S / 10, self.finish_when_sent)
        else:
            self.finish()

    def _end_linger(self) -> None:
        """Close the socket. A reset would discard the end of a response that is still in the kernel's buffer."""
        if self.is_authenticated:
            self.transport.loseConnection()
            self._set_timer(LINGER_S, self.transport.abortConnection)
        else:
            self.transport.abortConnection()

    def abort(self) -> None:
        """Close immediately. The handlers are notified in a later turn."""
        self._discard_buffers()
        self.transport.abortConnection()

    def _discard_buffers(self) -> None:
        self.is_open = False
        self.backlog.clear()
        if self.session is not None:
            self.session.discard()

    def _set_timer(self, delay_s: float, callback: Callable[..., None], *args: str) -> None:
        self._cancel_timer()
        self._timer = self._connections.clock.callLater(delay_s, callback, *args)

    def _cancel_timer(self) -> None:
        timer, self._timer = self._timer, None
        if timer is not None and timer.active():
            timer.cancel()

    # Called by Twisted

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)
        self.transport.setTcpKeepAlive(True)
        self.transport.registerProducer(self, True)
        set_dead_peer_timeout(self, CLIENT_TCP_USER_TIMEOUT_S)
        self.address = format_peer_address(self.transport)
        self.is_open = True
        self._connections.add(self)
        self._limiter.admit_unauthenticated(self)
        self._set_timer(HANDSHAKE_TIMEOUT_S, self.reject, "timeout", f"no data within {HANDSHAKE_TIMEOUT_S:g} s")

    def dataReceived(self, data: bytes) -> None:
        if not self.is_open:
            return
        self.backlog += data
        if self.session is None:
            if len(self.backlog) < len(HTTP2_PREFIX):
                return
            self.principal = getattr(self.transport, "principal", None)
            self._set_timer(UNAUTHENTICATED_TIMEOUT_S, self.finish)
            self.session = self._open_session(self, self.backlog.startswith(HTTP2_PREFIX))
        self.mark_active()
        self.count_allocation(len(data))
        if self._needs_credentials:
            self.resume_input()
        else:
            self._scheduler.run_soon(self._process_input)
        if len(self.backlog) >= BACKLOG_BYTES_MAX:
            self._is_reading = False
            self.transport.pauseProducing()

    def connectionLost(self, reason: Failure | None = None) -> None:
        self._discard_buffers()
        self._cancel_timer()
        if reason is not None and isinstance(reason.value, TlsError):
            self._connections.record_rejection("client", "certificate", f"{self.address} (etcd API): {reason.value}")
        session, self.session = self.session, None
        try:
            if session is not None:
                session.on_connection_lost()
                self._on_closed(self)
        finally:
            self._connections.remove(self)

    def pauseProducing(self) -> None:
        self.is_blocked = True

    def resumeProducing(self) -> None:
        self.is_blocked = False
        self.schedule_write()
        self.resume_input()

    def stopProducing(self) -> None:
        """Do nothing, because `connectionLost` follows and cleans up."""

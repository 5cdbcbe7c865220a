"""A transport on non-blocking standard library sockets, for the blocking and asyncio adapters."""

import _thread
import errno
import socket
import ssl
import sys
from collections.abc import Callable
from typing import Any, Final, Protocol

from paxos_twisted.common.address import Address
from paxos_twisted.common.address_race import AddressRace
from paxos_twisted.common.principal import AuthenticationError, Principal
from paxos_twisted.common.resolver import LookupResult, look_up, resolve_async
from paxos_twisted.common.socket_errors import describe_connect_errno
from paxos_twisted.security.certificates import Certificate
from paxos_twisted.security.identity import Identity
from paxos_twisted.security.tls_contexts import describe_tls_error
from paxos_twisted_client.core.interfaces import Timer, TransportObserver

BUFFER_BYTES: Final = 64 * 1024
"""The size of one read, and the amount of unsent data above which the writer is paused."""

TLS_RECORD_BYTES_MAX: Final = 16 * 1024

LOOKUP_POLL_INTERVAL_S: Final = 0.002
"""Interval between checks for the result of a DNS lookup, which arrives in another thread."""

_SEND_FLAGS: Final = int(getattr(socket, "MSG_NOSIGNAL", 0))  # The program may have restored the default for SIGPIPE.


class EventLoop(Protocol):
    """The subset of asyncio's event loop that a `SocketTransport` uses."""

    def call_later(self, delay_s: float, function: Callable[[], object], /) -> Timer: ...
    def add_reader(self, sock: socket.socket, function: Callable[[], Any], /) -> None: ...
    def add_writer(self, sock: socket.socket, function: Callable[[], Any], /) -> None: ...
    def remove_reader(self, sock: socket.socket, /) -> object: ...
    def remove_writer(self, sock: socket.socket, /) -> object: ...


def _get_errno(error: OSError) -> int:
    """Return the code of a failed system call. Reraise other errors, such as a signal handler's `TimeoutError`."""
    if error.errno is None:
        raise error
    return error.errno


class Dialer:
    """A connection attempt that resolves a host name and races its addresses (Happy Eyeballs, RFC 8305).

    `on_done` receives the connected socket or an error message, never from within the constructor.
    """

    def __init__(self, loop: EventLoop, address: Address, on_done: Callable[[socket.socket | str], None]) -> None:
        self._loop = loop
        self._port = address.port
        self._on_done = on_done
        self._lookup: list[LookupResult] = []
        self._race = AddressRace[int](loop.call_later, self._start_attempt, self._on_all_failed)
        self._attempts: list[socket.socket] = []
        self._timer = loop.call_later(0, self._check_lookup)
        if address.is_numeric:
            self._lookup.append([address.host])
        elif not self._start_lookup(address.host):
            self._lookup.append(look_up(address.host))

    def cancel(self) -> None:
        """Abandon all pending attempts."""
        self._timer.cancel()
        self._race.stop()
        while self._attempts:
            sock = self._attempts.pop()
            self._loop.remove_writer(sock)
            sock.close()

    def _start_lookup(self, host: str) -> bool:
        """Start a background lookup, or return False if threads are unavailable, as during interpreter exit."""
        if sys.is_finalizing():
            return False
        try:
            # Signal handlers run only in the main thread, so they cannot interrupt an update of the resolver's state.
            _thread.start_new_thread(resolve_async, (host, self._lookup.append))
        except RuntimeError as error:
            if "thread" not in str(error):
                raise
            return False
        return True

    def _check_lookup(self) -> None:
        if not self._lookup:
            self._timer = self._loop.call_later(LOOKUP_POLL_INTERVAL_S, self._check_lookup)
        elif isinstance(result := self._lookup[0], list):
            self._race.start(result)
        else:
            self._on_done(str(result))

    def _start_attempt(self, host: str) -> None:
        try:
            sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
        except OSError as error:
            self._race.on_failed(_get_errno(error))
            return
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        code = sock.connect_ex((host, self._port))
        if code in (0, errno.EINPROGRESS, errno.EINTR):
            self._attempts.append(sock)
            self._loop.add_writer(sock, lambda: self._on_writable(sock))
        else:
            sock.close()
            self._race.on_failed(code)

    def _on_writable(self, sock: socket.socket) -> None:
        self._attempts.remove(sock)
        self._loop.remove_writer(sock)
        if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            sock.close()
            self._race.on_failed(code)
        else:
            self.cancel()
            self._on_done(sock)

    def _on_all_failed(self, codes: list[int]) -> None:
        # A refusal is more informative than a missing IPv6 route.
        self._on_done(describe_connect_errno(errno.ECONNREFUSED if errno.ECONNREFUSED in codes else codes[-1]))


class SocketTransport:
    """A `Transport` on a TCP socket, with TLS if it has an identity.

    TLS runs on memory buffers. This takes fewer system calls than `ssl.SSLSocket`, and is unaffected by gevent.
    """

    def __init__(
        self, loop: EventLoop, address: Address, identity: Identity | None, observer: TransportObserver
    ) -> None:
        self.principal: Principal | None = None
        self._loop = loop
        self._address = address
        self._identity = identity
        self._observer = observer
        self._dialer: Dialer | None = None
        self._socket: socket.socket | None = None
        self._tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._early_data = b""  # Plaintext that waits for the verification of the node.
        self._unsent = bytearray()
        self._is_paused = False

    def connect(self) -> None:
        self._dialer = Dialer(self._loop, self._address, self._on_dialed)

    def write(self, data: bytes) -> None:
        if self._tls is None:
            self._send(data)
        elif self.principal is None:
            self._early_data += data
        else:
            self._tls.write(data)
            self._send(self._outgoing.read())

    def close(self) -> None:
        """Close the socket immediately. Frames reveal truncation, so TLS needs no close_notify."""
        self._disconnect()

    abort = close

    def _on_dialed(self, result: socket.socket | str) -> None:
        self._dialer = None
        if isinstance(result, str):
            self._disconnect(result)
            return
        self._socket = result
        self._loop.add_reader(result, self._on_readable)
        if self._identity is not None:
            self._tls = self._identity.credentials.client_context.wrap_bio(self._incoming, self._outgoing)
        self._observer.on_connected()
        if self._tls is not None:
            self._decrypt(self._tls, b"")

    def _on_readable(self) -> None:
        assert self._socket is not None
        try:
            data = self._socket.recv(BUFFER_BYTES)
        except OSError as error:
            if _get_errno(error) != errno.EAGAIN:
                self._disconnect("connection lost")
            return
        if not data:
            self._disconnect()
        elif self._tls is None:
            self._observer.on_data(data)
        else:
            self._decrypt(self._tls, data)

    def _decrypt(self, tls: ssl.SSLObject, data: bytes) -> None:
        """Advance the handshake, and deliver all complete records in one call."""
        incoming = self._incoming
        plaintext = b""
        incoming.write(data)
        failure = None  # An empty string stands for an orderly close.
        try:
            if self.principal is None:
                self._handshake(tls)
            while incoming.pending:
                if not (record := tls.read(TLS_RECORD_BYTES_MAX)):
                    failure = ""
                    break
                plaintext += record
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            failure = describe_tls_error(error.reason or "unknown error", is_established=self.principal is not None)
        except AuthenticationError as error:
            failure = str(error)
        if self._outgoing.pending:
            self._send(self._outgoing.read())
        if failure is not None:
            self._close_socket()  # The observer may respond to the remaining data.
        if plaintext:
            self._observer.on_data(plaintext)
        if failure is not None:
            self._disconnect(failure, is_tls_error=bool(failure))

    def _handshake(self, tls: ssl.SSLObject) -> None:
        assert self._identity is not None
        tls.do_handshake()
        self.principal = self._identity.verify_node(Certificate.from_ssl(tls), None)
        tls.write(self._early_data)
        self._early_data = b""

    def _send(self, data: bytes) -> None:
        if self._socket is None:
            return
        if not self._unsent:
            data = data[self._try_send(self._socket, data) :]
            if not data:
                return
            self._loop.add_writer(self._socket, self._on_writable)
        self._unsent += data
        if len(self._unsent) > BUFFER_BYTES and not self._is_paused:
            self._is_paused = True
            self._observer.on_pause()

    def _try_send(self, sock: socket.socket, data: bytes | bytearray) -> int:
        """Return the number of bytes sent. If the connection is broken, count all as sent; the next read fails."""
        try:
            return sock.send(data, _SEND_FLAGS)
        except OSError as error:
            return 0 if _get_errno(error) in (errno.EAGAIN, errno.ENOBUFS, errno.ENOMEM) else len(data)

    def _on_writable(self) -> None:
        assert self._socket is not None
        del self._unsent[: self._try_send(self._socket, self._unsent)]
        if not self._unsent:
            self._loop.remove_writer(self._socket)
            if self._is_paused:
                self._is_paused = False
                self._observer.on_resume()

    def _close_socket(self) -> None:
        if self._socket is not None:
            self._loop.remove_reader(self._socket)
            self._loop.remove_writer(self._socket)
            self._socket.close()
        self._socket = self._tls = None

    def _disconnect(self, error: str = "", *, is_tls_error: bool = False) -> None:
        if self._dialer is not None:
            self._dialer.cancel()
        self._close_socket()
        self._observer.on_disconnected(error, is_tls_error=is_tls_error)

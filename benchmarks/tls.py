"""TLS for the load generator, through direct OpenSSL calls because compiled code cannot use `ssl`.

The generator presents a client certificate but does not verify the server. It connects only to nodes that it started on
the loopback interface.
"""

import ctypes
import os
import select
import socket
import ssl
from ctypes import c_char_p, c_int, c_void_p
from functools import cache
from pathlib import Path
from typing import Any, Final

from benchmarks.compiled import declare_c_function

# Load the OpenSSL library that Python is linked against.
_openssl = ctypes.CDLL(getattr(ssl._ssl, "__file__", None))  # type: ignore[attr-defined]

ssl_read: Final = declare_c_function(_openssl.SSL_read, c_int, c_void_p, c_void_p, c_int)
ssl_write: Final = declare_c_function(_openssl.SSL_write, c_int, c_void_p, c_void_p, c_int)
ssl_error: Final = declare_c_function(_openssl.SSL_get_error, c_int, c_void_p, c_int)
WANT_READ: Final = int(ssl.SSL_ERROR_WANT_READ)
PEM: Final = 1


@cache
def _create_context(certificate: Path) -> int:
    method = declare_c_function(_openssl.TLS_client_method, c_void_p)()
    context: int = declare_c_function(_openssl.SSL_CTX_new, c_void_p, c_void_p)(method)
    for configure, *arguments in (
        (_openssl.SSL_CTX_use_certificate_file, os.fsencode(certificate), PEM),
        (_openssl.SSL_CTX_use_PrivateKey_file, os.fsencode(certificate.with_suffix(".key")), PEM),
        (_openssl.SSL_CTX_set_alpn_protos, b"\x02h2", 3),  # etcd requires ALPN, and Paxos-Twisted ignores it.
    ):
        declare_c_function(configure, c_int, c_void_p, c_char_p, c_int)(context, *arguments)
    return context


class EncryptedSocket(socket.socket):
    """A TLS socket that takes over a connected socket and performs the handshake on construction.

    Raises:
        OSError: The connection failed or timed out.
    """

    def __init__(self, plain: socket.socket, certificate: Path) -> None:
        timeout_s = plain.gettimeout()
        super().__init__(fileno=plain.detach())
        self.settimeout(timeout_s)
        self.tls: int = declare_c_function(_openssl.SSL_new, c_void_p, c_void_p)(_create_context(certificate))
        """The OpenSSL `SSL *` handle, for `ssl_read` and `ssl_write`."""
        declare_c_function(_openssl.SSL_set_fd, c_int, c_void_p, c_int)(self.tls, self.fileno())
        try:
            self._call_blocking(declare_c_function(_openssl.SSL_connect, c_int, c_void_p))
        except OSError:
            self.close()
            raise

    def sendall(self, data: Any, flags: int = 0) -> None:
        """Send `data`, which must fit in the socket's send buffer."""
        if data:
            self._call_blocking(ssl_write, data, len(data))

    def recv(self, size: int, flags: int = 0) -> bytes:
        """Return up to `size` bytes of the next TLS record."""
        buffer = ctypes.create_string_buffer(size)
        return ctypes.string_at(buffer, self._call_blocking(ssl_read, buffer, size))

    def close(self) -> None:
        """Close the socket without sending a TLS close_notify alert."""
        declare_c_function(_openssl.SSL_free, None, c_void_p)(self.tls)
        self.tls = 0
        super().close()

    def _call_blocking(self, call: Any, *arguments: Any) -> int:
        poller = select.poll()
        poller.register(self, select.POLLIN)
        _openssl.ERR_clear_error()
        while (count := int(call(self.tls, *arguments))) <= 0:
            if ssl_error(self.tls, count) != WANT_READ or not poller.poll((self.gettimeout() or 0) * 1e3):
                raise ConnectionError("TLS connection failed")
        return count

"""TLS for the load generator. The compiled loop cannot call Python's `ssl`, so it calls OpenSSL itself.

The generator shows its certificate and checks none: it speaks to nodes that it has started, on loopback.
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

from benchmarks.compiled import c_function

_openssl = ctypes.CDLL(getattr(ssl._ssl, "__file__", None))  # type: ignore[attr-defined]  # the one that Python uses

ssl_read: Final = c_function(_openssl.SSL_read, c_int, c_void_p, c_void_p, c_int)
ssl_write: Final = c_function(_openssl.SSL_write, c_int, c_void_p, c_void_p, c_int)
ssl_error: Final = c_function(_openssl.SSL_get_error, c_int, c_void_p, c_int)
WANT_READ: Final = int(ssl.SSL_ERROR_WANT_READ)
PEM: Final = 1


@cache
def _context(certificate: Path) -> int:
    method = c_function(_openssl.TLS_client_method, c_void_p)()
    context: int = c_function(_openssl.SSL_CTX_new, c_void_p, c_void_p)(method)
    for use, *arguments in (
        (_openssl.SSL_CTX_use_certificate_file, os.fsencode(certificate), PEM),
        (_openssl.SSL_CTX_use_PrivateKey_file, os.fsencode(certificate.with_suffix(".key")), PEM),
        (_openssl.SSL_CTX_set_alpn_protos, b"\x02h2", 3),  # etcd wants to hear it; our nodes do not look
    ):
        c_function(use, c_int, c_void_p, c_char_p, c_int)(context, *arguments)
    return context


class EncryptedSocket(socket.socket):
    """Takes the place of a connected socket, and shakes hands.

    Raises:
        OSError: the connection has failed, or the other side was silent for longer than the socket's timeout.
    """

    def __init__(self, plain: socket.socket, certificate: Path) -> None:
        timeout_s = plain.gettimeout()
        super().__init__(fileno=plain.detach())
        self.settimeout(timeout_s)
        self.tls: int = c_function(_openssl.SSL_new, c_void_p, c_void_p)(_context(certificate))
        """For `ssl_read` and `ssl_write`."""
        c_function(_openssl.SSL_set_fd, c_int, c_void_p, c_int)(self.tls, self.fileno())
        self._until_done(c_function(_openssl.SSL_connect, c_int, c_void_p))

    def sendall(self, data: Any, flags: int = 0) -> None:
        """Send a few bytes."""
        if data:
            self._until_done(ssl_write, data, len(data))

    def recv(self, size: int, flags: int = 0) -> bytes:
        """What the next record holds."""
        buffer = ctypes.create_string_buffer(size)
        return ctypes.string_at(buffer, self._until_done(ssl_read, buffer, size))

    def close(self) -> None:
        """Close without a word."""
        c_function(_openssl.SSL_free, None, c_void_p)(self.tls)
        self.tls = 0
        super().close()

    def _until_done(self, call: Any, *arguments: Any) -> int:
        readable = select.poll()
        readable.register(self, select.POLLIN)
        _openssl.ERR_clear_error()
        while (count := int(call(self.tls, *arguments))) <= 0:
            if ssl_error(self.tls, count) != WANT_READ or not readable.poll((self.gettimeout() or 0) * 1e3):
                raise ConnectionError("the encrypted connection has failed")
        return count

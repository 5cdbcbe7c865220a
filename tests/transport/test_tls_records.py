"""Tests of the TLS server's resource limits against records that no TLS library would send."""

import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA384
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from paxos_twisted.common.limits import HTTP_BODY_BYTES_MAX
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.security.identity import Identity
from paxos_twisted.security.tls_contexts import load_credentials
from paxos_twisted.transport.tls import OptionalTlsServerFactory, TlsServerFactory
from tests.transport.test_tls import MemoryTransport, make_protocol

HANDSHAKE, APPLICATION_DATA = b"\x16", b"\x17"
KEY_UPDATE = b"\x18\0\0\1\0"
TOO_MANY_RECORDS = "the peer sent too many empty or tiny TLS records"


class RawConnection:
    """A connection whose client has no certificate and encrypts its own records [RFC 8446, sections 5.2 and 7]."""

    def __init__(self, directory: Path, port_type: type[TlsServerFactory] = TlsServerFactory) -> None:
        issue_certificates(directory, "demo", {1: []})
        self.application, factory = make_protocol()
        port = port_type(factory, Identity(directory / "node-1.crt"))
        self.server: Any = port.buildProtocol(None)
        self.transport = MemoryTransport()
        self.server.makeConnection(self.transport)
        context, key_log = load_credentials(directory / "ca.crt").client_context, directory / "keys"
        context.keylog_filename = str(key_log)
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = context.wrap_bio(incoming, outgoing)
        for _ in range(2):
            incoming.write(self.transport.pending)
            with suppress(ssl.SSLWantReadError):
                client.do_handshake()
            self.server.dataReceived(outgoing.read())
        assert client.cipher() == ("TLS_AES_256_GCM_SHA384", "TLSv1.3", 256)
        self._secret = bytes.fromhex(key_log.read_text().partition("CLIENT_TRAFFIC_SECRET_0")[2].split()[1])
        self._sequence = 0

    def _derive(self, label: bytes, size: int) -> bytes:
        return HKDFExpand(SHA384(), size, b"\0%c%ctls13 %s\0" % (size, 6 + len(label), label)).derive(self._secret)

    def encrypt(self, content: bytes, content_type: bytes = APPLICATION_DATA) -> bytes:
        header = b"\x17\3\3" + (len(content) + 17).to_bytes(2)
        nonce = (int.from_bytes(self._derive(b"iv", 12)) ^ self._sequence).to_bytes(12)
        record = header + AESGCM(self._derive(b"key", 32)).encrypt(nonce, content + content_type, header)
        self._sequence += 1
        if content == KEY_UPDATE:
            self._secret, self._sequence = self._derive(b"traffic upd", 48), 0
        return record

    def read_close_reason(self) -> str:
        if self.transport.is_closing:
            self.server.connectionLost(Failure(ConnectionDone()))
        return self.application.close_reason


@pytest.mark.parametrize("size", range(1, len(KEY_UPDATE) + 1))
def test_output_does_not_accumulate_behind_an_incomplete_key_update(tmp_path: Path, size: int) -> None:
    connection = RawConnection(tmp_path)
    connection.server.dataReceived(connection.encrypt(KEY_UPDATE[:size], HANDSHAKE))
    connection.server.write(bytes(100_000))
    is_sent = len(connection.transport.pending) > 100_000
    assert connection.read_close_reason() == ("" if is_sent else "the peer sent an incomplete TLS handshake message")
    assert is_sent or size < len(KEY_UPDATE)


def test_incomplete_record_does_not_block_output(tmp_path: Path) -> None:
    connection = RawConnection(tmp_path)
    connection.server.dataReceived(connection.encrypt(KEY_UPDATE, HANDSHAKE)[:-1])
    for data in b"", bytes(100_000):
        connection.server.write(data)
    assert len(connection.transport.pending) > 100_000
    assert connection.read_close_reason() == ""


@pytest.mark.parametrize("record", [(KEY_UPDATE, HANDSHAKE), (b".", APPLICATION_DATA)], ids=["key update", "one byte"])
@pytest.mark.parametrize("close_reason", [TOO_MANY_RECORDS, ""], ids=["unauthenticated", "authenticated"])
def test_record_flood_requires_authentication(tmp_path: Path, record: tuple[bytes, bytes], close_reason: str) -> None:
    connection = RawConnection(tmp_path)
    connection.server.write(b"a reply, which may be a rejection")
    if not close_reason:
        connection.server.set_authenticated()
    flood = b"".join(connection.encrypt(*record) for _ in range(1100))
    connection.server.dataReceived(flood + connection.encrypt(b"end"))
    assert connection.read_close_reason() == close_reason
    assert connection.application.received.endswith(b"end") is (not close_reason)


@pytest.mark.parametrize("read_bytes", [1000, 65_536])
@pytest.mark.parametrize("record_bytes", [1024, 16_384])
def test_largest_http_request_needs_no_certificate(tmp_path: Path, record_bytes: int, read_bytes: int) -> None:
    connection, size = RawConnection(tmp_path, OptionalTlsServerFactory), 2 * HTTP_BODY_BYTES_MAX
    data = b"".join(connection.encrypt(bytes(record_bytes)) for _ in range(size // record_bytes))
    for offset in range(0, len(data), read_bytes):
        connection.server.dataReceived(data[offset : offset + read_bytes])
    assert (len(connection.application.received), connection.read_close_reason()) == (size, "")

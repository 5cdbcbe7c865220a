"""Tests for the TLS layer, its resource limits, and certificate loading."""

import datetime as dt
import gc
import os
import ssl
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from cryptography.hazmat.primitives import serialization
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Factory, Protocol
from twisted.python.failure import Failure

from paxos_twisted.common.types import NodeId
from paxos_twisted.security import ca, identity
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.security.certificates import Certificate, IdentityError
from paxos_twisted.security.identity import Identity, get_node_cert_path, load_client_identity
from paxos_twisted.security.tls_contexts import TlsError, load_credentials
from paxos_twisted.server.net.handshake import LocalNode
from paxos_twisted.transport.tls import (
    AlpnServerFactory,
    OptionalTlsServerFactory,
    TlsClientFactory,
    TlsServerFactory,
)

PLAINTEXT_REJECTION = b"\0 encrypted only"
SECRET = b"for a node of this cluster"


class RecordingProtocol(Protocol):
    """A protocol that optionally writes on connect, and records its input and close reason."""

    def __init__(self, initial_data: bytes = b"") -> None:
        self.initial_data = initial_data
        self.received = b""
        self.close_reason = ""

    def connectionMade(self) -> None:
        assert self.transport is not None
        if self.initial_data:
            self.transport.write(self.initial_data)

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: Failure | None = None) -> None:
        assert reason is not None
        self.close_reason = str(reason.value) if isinstance(reason.value, TlsError) else "closed"


class MemoryTransport:
    """A transport that buffers writes until `Loopback` delivers them."""

    def __init__(self) -> None:
        self.pending = b""
        self.sent = b""
        self.is_closing = self.disconnecting = False
        self.is_paused = False

    def write(self, data: bytes) -> None:
        self.pending += data

    def loseConnection(self) -> None:
        self.is_closing = True

    loseWriteConnection = abortConnection = loseConnection

    def set_authenticated(self) -> None:
        pass

    def set_read_size(self, size: int | None) -> None:
        self.read_size = size

    def pauseProducing(self) -> None:
        self.is_paused = True

    def resumeProducing(self) -> None:
        self.is_paused = False


class Loopback:
    """An in-memory connection between two protocols that records the bytes on the wire."""

    def __init__(self, dial_factory: Factory[Any], listen_factory: Factory[Any]) -> None:
        self.protocols = [dial_factory.buildProtocol(None), listen_factory.buildProtocol(None)]
        self.transports = [MemoryTransport(), MemoryTransport()]
        for protocol, transport in zip(self.protocols, self.transports, strict=True):
            protocol.makeConnection(transport)
        self.pump()

    def pump(self) -> None:
        """Deliver data in both directions until none is pending."""
        while any(transport.pending for transport in self.transports):
            for transport, other in zip(self.transports, reversed(self.protocols), strict=True):
                data, transport.pending = transport.pending, b""
                transport.sent += data
                if data:
                    other.dataReceived(data)
        if any(transport.is_closing for transport in self.transports):
            for protocol in self.protocols:
                protocol.connectionLost(Failure(ConnectionDone()))


def make_protocol(initial_data: bytes = b"") -> tuple[RecordingProtocol, Factory[Any]]:
    protocol = RecordingProtocol(initial_data)
    return protocol, Factory.forProtocol(lambda: protocol)


@pytest.fixture(scope="module")
def certs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("certs")
    issue_certificates(directory, "demo", {1: ["127.0.0.1"], 2: ["node2.example"]}, ["operator", "ann", "2"])
    return directory


@pytest.fixture(scope="module")
def other_certs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("others")
    issue_certificates(directory, "demo", {1: ["127.0.0.1"]})
    return directory


def connect_tls(
    client_cert: Path, server_cert: Path, node: int | None = None
) -> tuple[RecordingProtocol, RecordingProtocol, Loopback]:
    client, client_factory = make_protocol(SECRET)
    server, server_factory = make_protocol()
    dial_factory = TlsClientFactory(client_factory, Identity(client_cert), node)
    return (
        client,
        server,
        Loopback(
            dial_factory,
            TlsServerFactory(server_factory, Identity(server_cert), PLAINTEXT_REJECTION),
        ),
    )


def test_mutually_authenticated_peers_exchange_encrypted_data(certs: Path) -> None:
    client, server, connection = connect_tls(certs / "ann.crt", certs / "node-1.crt")
    assert server.received == SECRET
    assert SECRET not in connection.transports[0].sent
    assert [str(protocol.principal) for protocol in connection.protocols] == ["node 1", "user ann"]
    large_payload = os.urandom(100_000)
    assert server.transport is not None
    server.transport.write(large_payload)
    connection.protocols[0].dataReceived(connection.transports[1].pending)
    assert client.received == large_payload


@pytest.mark.parametrize(
    ("server_name", "expected_node", "message"),
    [
        pytest.param("node-1", 2, "the certificate identifies node 1, not node 2", id="wrong node"),
        pytest.param("ann", None, "the certificate identifies user ann, not a node", id="user instead of any node"),
        pytest.param("ann", 1, "the certificate identifies user ann, not node 1", id="user instead of expected node"),
    ],
)
def test_no_data_is_sent_to_wrong_server(
    certs: Path, server_name: str, expected_node: int | None, message: str
) -> None:
    client, server, _ = connect_tls(certs / "node-2.crt", certs / f"{server_name}.crt", expected_node)
    assert client.close_reason == message
    assert (server.received, client.received) == (b"", b"")


def test_revocation_during_handshake_is_enforced(certs: Path) -> None:
    ann, (client, client_factory), (server, server_factory) = (
        Identity(certs / "ann.crt"),
        make_protocol(SECRET),
        make_protocol(),
    )
    listen_factory = TlsServerFactory(server_factory, Identity(certs / "node-1.crt"))
    with patch.object(Loopback, "pump"):
        connection = Loopback(TlsClientFactory(client_factory, ann), listen_factory)
    for reporter in "2", "3":
        ann.record_revocations([1], reporter)
    connection.pump()
    assert (client.close_reason, server.received) == ("the certificate of node 1 has been revoked", b"")


def test_unreadable_certificate_is_rejected(certs: Path) -> None:
    with patch.object(Loopback, "pump"):
        client, server, connection = connect_tls(certs / "ann.crt", certs / "node-1.crt")
    with patch.object(Certificate, "from_ssl", side_effect=UnicodeError):
        connection.pump()
    assert (client.close_reason, server.received) == ("the certificate identifies neither a node nor a user", b"")


def test_failure_during_verification_does_not_skip_it(certs: Path) -> None:
    """Twisted keeps the connection open if a postponed handshake step raises an exception."""
    with patch.object(Loopback, "pump"):
        _, server, connection = connect_tls(certs / "ann.crt", certs / "node-1.crt")
    with patch.object(TlsServerFactory, "verify", side_effect=MemoryError):
        for _ in range(2):
            connection.protocols[0].write(SECRET)
            with suppress(MemoryError):
                connection.pump()
    assert server.received == b""


def shake_hands(context: ssl.SSLContext, port: Any, session: ssl.SSLSession | None = None) -> ssl.SSLObject:
    """Connect a standard library client to a server factory in memory."""
    incoming, outgoing, transport = ssl.MemoryBIO(), ssl.MemoryBIO(), MemoryTransport()
    client, server = context.wrap_bio(incoming, outgoing, session=session), port.buildProtocol(None)
    server.makeConnection(transport)
    for _ in range(3):
        with suppress(ssl.SSLWantReadError):
            client.read()
        server.dataReceived(outgoing.read())
        incoming.write(transport.pending)
        transport.pending = b""
    return client


def make_port(certs: Path) -> TlsServerFactory:
    return TlsServerFactory(Factory.forProtocol(Protocol), Identity(certs / "node-1.crt"))


def test_sessions_are_not_resumed(tmp_path: Path) -> None:
    issue_certificates(tmp_path, "demo", {1: []})
    context, port = load_credentials(tmp_path / "operator.crt").client_context, make_port(tmp_path)
    second = shake_hands(context, port, shake_hands(context, port).session)
    assert (second.version(), second.session_reused) == ("TLSv1.3", False)


def test_tls_1_2_is_rejected(certs: Path) -> None:
    context = load_credentials(certs / "ann.crt").client_context
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
        shake_hands(context, make_port(certs))


def test_alpn_is_confined_to_its_port(certs: Path) -> None:
    context = load_credentials(certs / "ann.crt").client_context
    context.set_alpn_protocols(["h2"])
    arguments = Factory.forProtocol(Protocol), Identity(certs / "node-1.crt")
    ports = AlpnServerFactory(*arguments, ["h2"]), OptionalTlsServerFactory(*arguments)
    assert [shake_hands(context, port).selected_alpn_protocol() for port in ports] == ["h2", None]


def test_client_certificate_from_another_ca_is_rejected(tmp_path: Path, other_certs: Path) -> None:
    issue_certificates(tmp_path, "demo", {1: []})
    context = load_credentials(other_certs / "operator.crt").client_context
    context.verify_mode = ssl.CERT_NONE
    with pytest.raises(ssl.SSLError, match="ALERT"):
        shake_hands(context, make_port(tmp_path))


def test_port_serves_the_last_valid_certificate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(identity, "RELOAD_INTERVAL_S", 0)
    issue_certificates(tmp_path, "demo", {1: []})
    context, port = load_credentials(tmp_path / "ca.crt").client_context, make_port(tmp_path)
    original = shake_hands(context, port).getpeercert()
    issue_certificates(tmp_path, "demo", {1: []}, force=True)
    renewed = shake_hands(context, port).getpeercert()
    (tmp_path / "node-1.key").write_text("half a k")
    assert original != renewed == shake_hands(context, port).getpeercert()


def test_credentials_do_not_print_the_key(certs: Path) -> None:
    assert "PRIVATE KEY" not in repr(load_credentials(certs / "ann.crt"))


@pytest.mark.parametrize(
    ("kind", "local_days", "cluster_days", "is_accepted"),
    [
        ("user", 400, 0, True),
        ("user", 0, 400, False),
        ("node", 400, 0, True),
        ("node", 0, 400, True),
        ("node", 400, 400, False),
    ],
)
def test_expiry_follows_cluster_time(
    certs: Path, kind: str, local_days: int, cluster_days: int, is_accepted: bool
) -> None:
    node, now_s, principal = Identity(certs / "node-1.crt"), time.time(), None
    certificate = Certificate((f"spiffe://{node.credentials.principal.cluster}/{kind}/2",), 1, now_s + 86_400)
    node.record_cluster_time(int(now_s + cluster_days * 86_400) * 1000)
    with patch.object(time, "time", lambda: now_s + local_days * 86_400), suppress(identity.AuthenticationError):
        principal = node.verify(certificate)
    assert (principal is not None) is is_accepted


def test_same_cluster_name_with_different_ca_is_rejected(certs: Path, other_certs: Path) -> None:
    client, server, _ = connect_tls(certs / "ann.crt", other_certs / "node-1.crt")
    assert (
        client.close_reason
        == "the remote certificate has an unknown CA: it belongs to another cluster, or ca.crt is outdated"
    )
    assert server.close_reason.startswith("the remote end rejected our certificate")
    assert server.received == b""


def test_same_ca_with_different_cluster_is_rejected(certs: Path) -> None:
    certificate = Certificate(("spiffe://other/node/1",), 1, time.time() + 86_400)
    with pytest.raises(identity.AuthenticationError, match="the certificate belongs to cluster other, not to demo-"):
        Identity(certs / "ann.crt").verify(certificate)


@pytest.mark.parametrize(
    ("name", "days_ago", "is_accepted"),
    [("old", 1, False), ("node-1", 29, True), ("node-1", 31, False)],
    ids=["user", "node within grace period", "node after grace period"],
)
def test_expired_certificates(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, days_ago: int, is_accepted: bool
) -> None:
    issue_certificates(tmp_path, "demo", {2: []})
    monkeypatch.setattr(ca, "CLOCK_SKEW_ALLOWANCE", dt.timedelta(days=100))
    assert issue_certificates(tmp_path, "demo", {1: []}, ["old"], days=-days_ago) == ["node-1", "old"]
    client, server, _ = connect_tls(tmp_path / f"{name}.crt", tmp_path / "node-2.crt")
    assert (server.received == SECRET) is is_accepted
    if not is_accepted:
        assert server.close_reason.encode() in client.received
        assert "expired on" in server.close_reason
        assert "paxosctl cert renew" in server.close_reason
    assert "expired on" in load_credentials(tmp_path / f"{name}.crt").expiry_warning


def test_peer_hello_must_match_certificate(certs: Path) -> None:
    receiver, sender = (
        LocalNode(
            node=NodeId(node), members=(NodeId(1), NodeId(2)), cluster="demo", application="kv", settings={},
            identity=Identity(get_node_cert_path(certs, node)),
        )
        for node in (1, 2)
    )  # fmt: skip
    hello = sender.make_peer_hello(receiver.node)
    for name, text in (
        ("node-2", ""),
        ("node-1", "certificate mismatch: node 1 claims to be node 2"),
        ("ann", "certificate mismatch: user ann claims to be"),
        ("2", "certificate mismatch: user 2 claims to be node 2"),
    ):
        rejection = receiver.check_peer(hello, load_credentials(certs / f"{name}.crt").principal)
        assert (rejection.text if rejection else "").startswith(text), name
        assert bool(rejection) is bool(text)


def test_plaintext_client_gets_plaintext_rejection(certs: Path) -> None:
    client, client_factory = make_protocol(b"\0\0\0\1hello")
    server, server_factory = make_protocol()
    Loopback(
        client_factory,
        TlsServerFactory(server_factory, Identity(certs / "node-1.crt"), PLAINTEXT_REJECTION),
    )
    assert (client.received, server.received) == (PLAINTEXT_REJECTION, b"")
    assert server.close_reason == "the peer sent plaintext, but this node requires TLS (security: tls)"


def test_tls_client_reports_plaintext_server(certs: Path) -> None:
    client, client_factory = make_protocol(SECRET)
    _, server_factory = make_protocol(b"\0\0\0\1no frame")
    Loopback(TlsClientFactory(client_factory, Identity(certs / "ann.crt")), server_factory)
    assert (
        client.close_reason
        == "the remote end does not use TLS; it is another program, or its cluster.yml has security: plaintext"
    )


def test_optional_tls_port_accepts_both_modes(certs: Path) -> None:
    for wrap, principal in (
        (lambda factory: factory, "None"),
        (lambda factory: TlsClientFactory(factory, Identity(certs / "ann.crt")), "user ann"),
    ):
        _, client_factory = make_protocol(b"GET /metrics")
        server, server_factory = make_protocol(b"")
        connection = Loopback(
            wrap(client_factory),
            OptionalTlsServerFactory(server_factory, Identity(certs / "node-1.crt")),
        )
        assert server.received == b"GET /metrics"
        assert str(connection.protocols[1].principal) == principal


def test_tls_1_2_sessions_are_not_kept(certs: Path) -> None:
    context = load_credentials(certs / "ann.crt").client_context
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2
    port = AlpnServerFactory(Factory.forProtocol(Protocol), Identity(certs / "node-1.crt"), ["h2"])
    first = shake_hands(context, port)
    second = shake_hands(context, port, first.session)
    assert (second.version(), second.session_reused) == ("TLSv1.2", False)


def test_half_close_flushes_output_and_discards_input(certs: Path) -> None:
    client, server, connection = connect_tls(certs / "ann.crt", certs / "node-1.crt")
    client_tls, server_tls = connection.protocols
    server_tls.write(b"final data")
    server_tls.loseWriteConnection()
    server_tls.write(b"too late")
    client_tls.dataReceived(connection.transports[1].pending)
    assert client.received == b"final data"
    client_tls.write(b", still coming")
    server_tls.dataReceived(connection.transports[0].pending)
    assert server.received == SECRET


def test_close_notify_closes_the_connection(certs: Path) -> None:
    _, _, connection = connect_tls(certs / "ann.crt", certs / "node-1.crt")
    client_tls, server_tls = connection.protocols
    client_tls.loseWriteConnection()
    server_tls.dataReceived(connection.transports[0].pending + bytes(1 << 20))
    assert connection.transports[1].is_closing


def test_fragmented_small_records_are_delivered(certs: Path) -> None:
    _, server, connection = connect_tls(certs / "ann.crt", certs / "node-1.crt")
    connection.protocols[1].set_authenticated()
    for _ in range(3000):
        connection.protocols[0].write(b".")
    data = connection.transports[0].pending
    for offset in range(0, len(data), 7):
        connection.protocols[1].dataReceived(data[offset : offset + 7])
    assert (server.received, server.close_reason) == (SECRET + 3000 * b".", "")


def test_memory_bios_stay_small(certs: Path) -> None:
    """Check the BIOs, which never shrink and are not covered by the memory budget."""
    _, server, connection = connect_tls(certs / "ann.crt", certs / "node-1.crt")
    sender, receiver = connection.protocols
    receiver.set_authenticated()
    sizes: list[int] = []

    def measure(method: Callable[..., Any]) -> Callable[..., Any]:
        def wrapper(*args: Any) -> Any:
            sizes.append(receiver._incoming.pending)
            result = method(*args)
            sizes.append(sender._outgoing.pending)
            return result

        return wrapper

    sender._session.write, receiver._session.read = measure(sender._session.write), measure(receiver._session.read)
    sender.write(bytes(1 << 20))
    connection.pump()
    assert server.received == SECRET + bytes(1 << 20)
    assert max(sizes) < 32_768


def test_corrupt_record_closes_the_connection(certs: Path) -> None:
    _, server, connection = connect_tls(certs / "ann.crt", certs / "node-1.crt")
    connection.transports[0].write(b"\x17\3\3\0\x20" + bytes(32))
    connection.pump()
    assert server.received == SECRET
    assert server.close_reason.startswith("the TLS connection failed")


def test_corrupt_record_in_the_last_read_of_the_handshake_closes_the_connection(certs: Path) -> None:
    with patch.object(Loopback, "pump"):
        _, server, connection = connect_tls(certs / "ann.crt", certs / "node-1.crt")
    for transport, receiver in zip(connection.transports, reversed(connection.protocols), strict=True):
        receiver.dataReceived(transport.pending)
        transport.pending = b""
    connection.transports[0].write(b"\x17\3\3\0\x20" + bytes(32))
    connection.pump()
    assert server.close_reason.startswith("the TLS connection failed")


# Certificate files


def test_certificates_are_reloaded_without_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(identity, "RELOAD_INTERVAL_S", 0)
    issue_certificates(tmp_path, "demo", {1: []})
    warnings: list[str] = []
    local_identity = Identity(get_node_cert_path(tmp_path, 1), warnings.append)
    before = local_identity.credentials
    assert local_identity.credentials is before
    issue_certificates(tmp_path, "demo", {1: []}, force=True)
    assert local_identity.credentials is not before
    (tmp_path / "node-1.crt").write_text("half a certifi")
    retained = local_identity.credentials
    assert local_identity.credentials is retained
    issue_certificates(tmp_path, "demo", {1: []}, force=True, days=20)
    assert [local_identity.credentials.principal.uri, local_identity.credentials.principal.uri] == [
        before.principal.uri
    ] * 2
    error, warning = warnings
    assert warning.startswith(f"{tmp_path}/node-1.crt expires on "), "expected a single expiry warning"
    assert error.startswith(f"ignoring new credentials: {tmp_path}/node-1.crt")


def test_new_key_is_loaded_after_mode_is_fixed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(identity, "RELOAD_INTERVAL_S", 0)
    issue_certificates(tmp_path, "demo", {})
    local_identity = Identity(tmp_path / "operator.crt")
    before = local_identity.credentials
    issue_certificates(tmp_path, "demo", {}, force=True)
    make_key_world_readable(tmp_path)
    assert local_identity.credentials is before
    (tmp_path / "operator.key").chmod(0o600)
    assert local_identity.credentials is not before


def swap_node_certificate(directory: Path) -> None:
    for suffix in "crt", "key":
        (directory / f"node-2.{suffix}").replace(directory / f"node-1.{suffix}")


def encrypt_key(directory: Path) -> None:
    file = directory / "node-1.key"
    key_format = (
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"a"),
    )
    file.write_bytes(serialization.load_pem_private_key(file.read_bytes(), None).private_bytes(*key_format))


def issue_expired(directory: Path) -> None:
    with patch.object(ca, "CLOCK_SKEW_ALLOWANCE", dt.timedelta(days=100)):
        issue_certificates(directory, "demo", {1: []}, force=True, days=-31)


@pytest.mark.parametrize("corrupt", [swap_node_certificate, encrypt_key, issue_expired])
def test_unusable_new_certificate_is_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, corrupt: Callable[[Path], None]
) -> None:
    monkeypatch.setattr(identity, "RELOAD_INTERVAL_S", 0)
    issue_certificates(tmp_path, "demo", {1: [], 2: []})
    warnings: list[str] = []
    local_identity = Identity(get_node_cert_path(tmp_path, 1), warnings.append)
    before = local_identity.credentials
    corrupt(tmp_path)
    assert local_identity.credentials is before
    assert warnings[0].startswith(f"ignoring new credentials: {tmp_path}/node-1.")


def make_key_world_readable(directory: Path) -> None:
    (directory / "operator.key").chmod(0o644)


def remove_ca(directory: Path) -> None:
    (directory / "ca.crt").unlink()


def swap_key(directory: Path) -> None:
    (directory / "node-1.key").replace(directory / "operator.key")


def replace_ca(directory: Path) -> None:
    issue_certificates(directory / "other", "demo", {})
    (directory / "other/ca.crt").replace(directory / "ca.crt")


@pytest.mark.parametrize(
    ("corrupt", "message"),
    [
        (make_key_world_readable, "operator.key is accessible to other users (mode 0644); run: chmod 600 "),
        (remove_ca, "ca.crt does not exist; run `paxosctl cert issue`"),
        (swap_key, "operator.key does not match "),
        (replace_ca, "operator.crt was not signed by "),
    ],
    ids=lambda value: value.__name__.replace("_", " ") if callable(value) else "",
)
def test_unusable_identity_raises(tmp_path: Path, corrupt: Callable[[Path], None], message: str) -> None:
    issue_certificates(tmp_path, "demo", {1: []})
    corrupt(tmp_path)
    with pytest.raises(IdentityError) as exc_info:
        load_credentials(tmp_path / "operator.crt")
    assert message in str(exc_info.value)


def test_token_identity_rejects_non_ca_certificate(tmp_path: Path) -> None:
    issue_certificates(tmp_path, "demo", {1: []})
    (tmp_path / "node-1.crt").replace(tmp_path / "ca.crt")
    with pytest.raises(IdentityError, match="is not a CA certificate"):
        identity.make_token_identity(tmp_path, "ann:secret")


def test_revocation_list_tolerates_missing_newline(tmp_path: Path) -> None:
    issue_certificates(tmp_path, "demo", {})
    (tmp_path / "ca.revoked").write_text("node-4node-5\n")
    assert load_credentials(tmp_path / "ca.crt").revoked == {"4", "5"}


@pytest.mark.parametrize("contents", [bytes(7), "node-4\n".encode("utf-16"), b"node-", b"4\n"])
def test_corrupt_revocation_list_raises(tmp_path: Path, contents: bytes) -> None:
    issue_certificates(tmp_path, "demo", {})
    (tmp_path / "ca.revoked").write_bytes(contents)
    with pytest.raises(IdentityError, match=r"ca\.revoked:1: "):
        load_credentials(tmp_path / "ca.crt")


def test_default_identity_selection(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PAXOS_IDENTITY", raising=False)
    issue_certificates(tmp_path, "demo", {1: []}, ["ann", "ben"])
    with pytest.raises(IdentityError, match=r"contains ann.crt, ben.crt; select one, for example with PAXOS_IDENTITY="):
        load_client_identity(tmp_path)
    assert str(load_client_identity(tmp_path, str(tmp_path / "ben.crt")).credentials.principal) == "user ben"
    (tmp_path / "ben.key").unlink()
    assert str(load_client_identity(tmp_path).credentials.principal) == "user ann"
    (tmp_path / "ann.key").unlink()
    assert str(load_client_identity(tmp_path).credentials.principal) == "node 1", "the node certificate is the fallback"
    (tmp_path / "node-1.key").unlink()
    with pytest.raises(IdentityError, match="contains no certificate with a readable key"):
        load_client_identity(tmp_path)


def test_only_missing_or_expiring_certificates_are_issued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert issue_certificates(tmp_path, "demo", {1: []}) == ["ca", "node-1", "operator"]
    assert issue_certificates(tmp_path, "demo", {1: [], 2: []}, ["ann"]) == ["node-2", "ann"]
    monkeypatch.setattr(ca, "RENEWAL_THRESHOLD_DAYS", 400)
    assert issue_certificates(tmp_path, "demo", {1: []}) == ["node-1", "ann", "operator"]
    (tmp_path / "ca.key").unlink()
    with pytest.raises(IdentityError, match="issue certificates on the host that has the CA key"):
        issue_certificates(tmp_path, "demo", {1: []})


@pytest.mark.parametrize("last_input", [b"", b"\x17\3\3\0\x20" + bytes(32)], ids=["end of file", "corrupt record"])
def test_close_breaks_reference_cycle(certs: Path, last_input: bytes) -> None:
    client, _, connection = connect_tls(certs / "ann.crt", certs / "node-1.crt")
    protocol = connection.protocols.pop(0)
    openssl_connection = weakref.ref(protocol._session)
    gc.disable()
    try:
        protocol.dataReceived(last_input)
        protocol.connectionLost(Failure(ConnectionDone()))
        assert (openssl_connection(), protocol.wrappedProtocol) == (None, None)
    finally:
        gc.enable()
    assert (client.close_reason == "closed") is (not last_input)

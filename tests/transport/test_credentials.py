"""Tests for third-party CAs and the rotation of credentials."""

import datetime as dt
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from paxos_twisted.security import identity
from paxos_twisted.security.ca import issue_certificates, list_certificates
from paxos_twisted.security.certificates import IdentityError
from paxos_twisted.security.identity import Identity, load_client_identity
from paxos_twisted.security.tls_contexts import load_credentials
from paxos_twisted.transport.tls import TlsClientFactory, TlsServerFactory
from tests.transport.test_tls import SECRET, Loopback, make_protocol

PEM = serialization.Encoding.PEM


class Authority:
    """A CA as another tool would create it, without a SPIFFE URI and with its own kind of key identifier."""

    def __init__(
        self, name: str, key: Any = None, parent: Authority | None = None, *, days: int = 900, extension: Any = None
    ) -> None:
        self.key: Any = key or ec.generate_private_key(ec.SECP384R1())
        self.name = x509.Name.from_rfc4514_string(f"CN={name}")
        issuer, now = parent or self, dt.datetime.now(dt.UTC)
        builder = x509.CertificateBuilder(
            issuer.name, self.name, self.key.public_key(), x509.random_serial_number(), now, now + dt.timedelta(days)
        )
        for value in filter(
            None, (x509.BasicConstraints(True, None), x509.SubjectKeyIdentifier(name.encode()), extension)
        ):
            builder = builder.add_extension(value, False)
        algorithm = None if isinstance(issuer.key, ed25519.Ed25519PrivateKey) else hashes.SHA256()
        self.pem = builder.sign(issuer.key, algorithm).public_bytes(PEM)

    def install(self, directory: Path, *bundle: Authority, passphrase: bytes = b"") -> None:
        encryption = serialization.BestAvailableEncryption(passphrase) if passphrase else serialization.NoEncryption()
        directory.mkdir(exist_ok=True)
        (directory / "ca.crt").write_bytes(b"".join(authority.pem for authority in bundle or (self,)))
        (directory / "ca.key").write_bytes(self.key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, encryption))


def can_connect(client: Identity, server: Identity) -> bool:
    (_, client_factory), (receiver, server_factory) = make_protocol(SECRET), make_protocol()
    Loopback(
        TlsClientFactory(client_factory, client),
        TlsServerFactory(server_factory, server),
    )
    return receiver.received == SECRET


def write_token(directory: Path, text: str) -> Path:
    temporary = directory / "new"
    temporary.touch(0o600)
    temporary.write_text(text)
    return temporary.replace(directory / "app.token")


@pytest.mark.parametrize("kind", ["rsa", "ec", "ed25519", "intermediate", "chain", "reversed chain"])
def test_own_ca_replaces_generated_one(tmp_path: Path, kind: str) -> None:
    issue_certificates(tmp_path, "demo", {1: []})
    root = Authority("root")
    if kind == "rsa":
        Authority("own", rsa.generate_private_key(65537, 2048)).install(tmp_path)
    elif kind == "ed25519":
        Authority("own", ed25519.Ed25519PrivateKey.generate()).install(tmp_path)
    elif kind == "ec":
        root.install(tmp_path)
    else:
        own = Authority("own", parent=root)
        own.install(tmp_path, *{"intermediate": [own], "chain": [own, root], "reversed chain": [root, own]}[kind])
    assert issue_certificates(tmp_path, "demo", {1: []}) == ["node-1", "operator"]
    assert issue_certificates(tmp_path, "demo", {1: []}) == []
    assert [certificate.name for certificate in list_certificates(tmp_path)] == ["ca", "node-1", "operator"]
    for file in tmp_path / "operator.crt", write_token(tmp_path, "app:a"):
        assert can_connect(Identity(file), Identity(tmp_path / "node-1.crt"))


def test_sibling_of_intermediate_ca_is_not_trusted(tmp_path: Path) -> None:
    root = Authority("root")
    own, sibling = Authority("own", parent=root), Authority("sibling", parent=root)
    sibling.install(tmp_path)
    issue_certificates(tmp_path, "demo", {})
    file = tmp_path / "operator.crt"
    file.write_bytes(file.read_bytes() + sibling.pem)
    root.install(tmp_path)
    load_credentials(file)
    own.install(tmp_path, own, root)
    with pytest.raises(IdentityError, match="was not signed by"):
        load_credentials(file)


def test_unusable_ca_is_explained_and_changes_nothing(tmp_path: Path) -> None:
    def check(message: str) -> None:
        before = {file: file.read_bytes() for file in tmp_path.iterdir()}
        with pytest.raises(IdentityError, match=message):
            issue_certificates(tmp_path, "demo", {1: []})
        assert {file: file.read_bytes() for file in tmp_path.iterdir()} == before

    issue_certificates(tmp_path, "demo", {1: []})
    Authority("own").install(tmp_path, passphrase=b"secret")
    check("ca.key has a passphrase")
    Authority("own").install(tmp_path, Authority("other"))
    check("ca.key does not match CN=other")
    Authority("own", extension=x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])).install(tmp_path)
    check("cannot issue usable certificates .*purpose")
    Authority("own", extension=x509.NameConstraints([x509.DNSName("example.com")], None)).install(tmp_path)
    check("permitted subtree violation")
    (tmp_path / "ca.crt").unlink()
    check("ca.crt does not exist")


@pytest.mark.stage("checks")
def test_ca_is_replaced_one_host_at_a_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(identity, "RELOAD_INTERVAL_S", 0)
    old, new = Authority("old"), Authority("new")
    for host in "client", "server", "forgotten":
        old.install(tmp_path / host)
        issue_certificates(tmp_path / host, "demo", {1: []})
    client, server = Identity(tmp_path / "client/operator.crt"), Identity(tmp_path / "server/node-1.crt")
    for bundle in [old, new], [new, old], [new]:
        for host in "client", "server":
            bundle[0].install(tmp_path / host, *bundle)
            issue_certificates(tmp_path / host, "demo", {1: []}, force=True)
            assert can_connect(client, server)
    old.install(tmp_path / "forgotten", old, new)
    assert not can_connect(Identity(tmp_path / "forgotten/operator.crt"), server)


def test_token_file_is_reloaded_unless_unusable(tmp_path: Path) -> None:
    issue_certificates(tmp_path, "demo", {})
    client = load_client_identity(tmp_path, str(write_token(tmp_path, "app:old\n")))
    for text in "", "bob:secret", "app:two\nlines":
        write_token(tmp_path, text)
        assert client.token == "app:old"
        assert "app.token does not contain a token" in client.explain_rejection("revoked")
    file = write_token(tmp_path, "app:new\n")
    assert client.token == "app:new"
    assert client.explain_rejection("revoked") == f"revoked (using {file})"


@pytest.mark.parametrize(("ca_days", "days", "name"), [(900, 5, "operator"), (5, 365, "ca")])
def test_expiring_file_is_logged_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, ca_days: int, days: int, name: str
) -> None:
    Authority("own", days=ca_days).install(tmp_path)
    issue_certificates(tmp_path, "demo", {}, days=days)
    for _ in range(2):
        assert load_client_identity(tmp_path).user == "operator"
    (message,) = caplog.messages
    assert message.startswith(f"{tmp_path}/{name}.crt expires on ")


def test_certificate_is_reissued_if_it_lacks_a_host_name(tmp_path: Path) -> None:
    issue_certificates(tmp_path, "demo", {1: ["10.0.0.1", "0::1"], 2: ["10.0.0.2", "db.example"]})
    assert issue_certificates(tmp_path, "demo", {1: ["0::1"], 2: ["db.example"]}) == []
    assert issue_certificates(tmp_path, "demo", {1: ["10.0.0.9"], 2: ["10.0.0.2"]}) == ["node-1"]
    (tmp_path / "ca.key").unlink()
    assert issue_certificates(tmp_path, "demo", {1: ["10.0.0.8"]}) == []


def test_rotation_survives_change_of_working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    issue_certificates(tmp_path, "demo", {1: []})
    write_token(tmp_path, "app:old")
    monkeypatch.chdir(tmp_path)
    client = Identity(Path("app.token"))
    monkeypatch.chdir(tmp_path.parent)
    write_token(tmp_path, "app:new")
    assert client.token == "app:new"


@pytest.mark.parametrize("host", ["db1.example.org", "paxosnode"])
def test_user_named_after_a_host_does_not_pass_as_its_server(tmp_path: Path, host: str) -> None:
    issue_certificates(tmp_path, "demo", {1: [host]}, [host])

    def connect(name: str) -> None:
        to_client, to_server, context = ssl.MemoryBIO(), ssl.MemoryBIO(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(tmp_path / f"{name}.crt", tmp_path / f"{name}.key")
        client = ssl.create_default_context(cafile=tmp_path / "ca.crt").wrap_bio(to_client, to_server, False, host)
        for endpoint in client, context.wrap_bio(to_server, to_client, server_side=True):
            with suppress(ssl.SSLWantReadError):
                endpoint.do_handshake()
        client.do_handshake()

    connect("node-1")
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(host)

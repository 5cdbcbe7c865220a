"""The cluster's certificate authority (CA), which issues node and user certificates.

The certificate directory, from which `paxos_twisted.security.identity` loads credentials, contains these files::

    certs/ca.crt                     the trust anchor
    certs/ca.key             0600    the signing key; never copy it to another host
    certs/ca.dates                   the issue time of every certificate, for revocation
    certs/ca.revoked                 nodes whose certificates are revoked
    certs/ca.cutoffs                 the revocations of earlier clusters with this CA
    certs/node-1.crt, .key   0600    one pair per node
    certs/operator.crt, .key 0600    the administrator's credentials

The playbooks import this module from the source tree, so `cryptography` must remain its only dependency.
"""

import datetime as dt
import ipaddress
import os
import secrets
import tempfile
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from paxos_twisted.common.portability import sync_file
from paxos_twisted.common.principal import NODE, OPERATOR, RENEW_HINT, USER, Principal
from paxos_twisted.security.certificates import (
    CA_NAME,
    SERIAL_RANDOM_BITS,
    USER_NAME_PATTERN,
    IdentityError,
    check_user_name,
    parse_trust_anchors,
)
from paxos_twisted.security.credential_files import ISSUE_LOG_FILE, read_cutoffs, read_pem
from paxos_twisted.security.cutoffs import CUTOFF_FILE, Cutoff, is_revoked
from paxos_twisted.security.tls_contexts import load_credentials

VALIDITY_DAYS: Final = 365
CA_VALIDITY_DAYS: Final = 3650
RENEWAL_THRESHOLD_DAYS: Final = 60
"""Remaining validity below which `issue_certificates` renews a certificate."""

SHARED_NODE_HOSTNAME: Final = "paxosnode"
"""Host name in every node certificate, which Prometheus and curl can verify regardless of the address."""

CLOCK_SKEW_ALLOWANCE: Final = dt.timedelta(days=1)
"""Amount by which the validity period is backdated, to tolerate clock skew."""


class MissingAuthorityError(IdentityError):
    """The certificate directory is missing or empty. The message leaves the advice to the caller."""


class CertificateInfo(NamedTuple):
    """Summary of a certificate file."""

    name: str
    """File name without the suffix, such as "ca", "node-1" or "operator"."""
    uri: str
    expires_at: dt.datetime


class _Authority(NamedTuple):
    """A CA that is ready to sign."""

    certificate: x509.Certificate
    key: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey
    trust_domain: str


def issue_certificates(
    directory: Path,
    cluster: str,
    nodes: Mapping[int, Iterable[str]],
    users: Iterable[str] = (OPERATOR,),
    *,
    force: bool = False,
    may_create_ca: bool = True,
    days: int = VALIDITY_DAYS,
) -> list[str]:
    """Issue missing certificates and renew those that expire soon, lack a host name or are revoked by ca.cutoffs.

    Args:
        directory: The certificate directory.
        cluster: The cluster name, used when creating the CA.
        nodes: The host names or IP addresses of each node. Only browsers and other external tools verify them.
        users: Users who need a certificate, in addition to those who already have one in the directory.
        force: Whether to reissue all certificates except that of the CA.
        may_create_ca: Whether the cluster is new, so that an empty directory means that it has no CA yet.
        days: Validity period of the new certificates.

    Returns:
        The names of the issued certificates.

    Raises:
        IdentityError: The CA is missing or unusable, its key is missing, or a user name is invalid.
        OSError: The directory cannot be written.
    """
    users = list(users)
    for user in users:
        check_user_name(user)
    cert_file = directory / f"{CA_NAME}.crt"
    key_file = directory / f"{CA_NAME}.key"
    issued_names = []
    if not cert_file.exists():
        _check_unused(directory, cert_file)
        if not may_create_ca:
            raise MissingAuthorityError(
                f"{cert_file} does not exist, and the cluster would reject the certificates of a new CA"
            )
        directory.mkdir(mode=0o755, parents=True, exist_ok=True)
        _create_ca(cert_file, key_file, cluster)
        issued_names.append(CA_NAME)
    subjects = {f"{NODE}-{node}": (NODE, str(node), [SHARED_NODE_HOSTNAME, *hosts]) for node, hosts in nodes.items()}
    existing_users = {file.stem for file in directory.glob("*.crt") if USER_NAME_PATTERN.fullmatch(file.stem)}
    for user in sorted({*users, *existing_users}):
        subjects[user] = USER, user, []
    anchors = parse_trust_anchors(cert_file, read_pem(cert_file))
    issuers = [x509.load_pem_x509_certificate(anchor.pem) for anchor in anchors]
    cutoffs = read_cutoffs(directory / CUTOFF_FILE)
    to_issue = []
    for name, (kind, principal_name, hosts) in subjects.items():
        # Our own programs accept a certificate that lacks a host name. A directory that has no CA key, and thus gets
        # its certificates from elsewhere, must not become unusable for that reason.
        required_hosts = hosts if key_file.exists() else []
        file = directory / f"{name}.crt"
        if force or _needs_issuing(file, issuers, required_hosts) or _is_cut_off(file, kind, principal_name, cutoffs):
            to_issue.append(name)
    if not to_issue:
        return issued_names
    authority = _load_authority(key_file, issuers[0], anchors[0].trust_domain)
    if CA_NAME not in issued_names:
        _check_authority(cert_file, authority, [host for name in to_issue for host in subjects[name][2]])
    for name in to_issue:
        kind, principal_name, hosts = subjects[name]
        _issue_certificate(authority, directory, name, f"{kind}/{principal_name}", hosts, days)
        issued_names.append(name)
    return issued_names


def _check_unused(directory: Path, cert_file: Path) -> None:
    """Raise `IdentityError` if a directory without a CA certificate has files that show that it once had one."""
    patterns = f"{CA_NAME}.*", "*.crt", "*.key"
    if names := sorted({file.name for pattern in patterns for file in directory.glob(pattern)}):
        raise IdentityError(
            f"{cert_file} does not exist, but the directory has {names[0]}; restore the CA's files. If they are lost, "
            "see `paxosctl guide security create-a-new-ca`"
        )


def check_key_pairs(directory: Path) -> None:
    """Raise `IdentityError` if a certificate has another's key, as after an interrupted renewal."""
    for file in sorted(directory.glob("*.crt")):
        key_file = file.with_suffix(".key")
        try:
            key = serialization.load_pem_private_key(read_pem(key_file), None)
        except TypeError, ValueError, UnsupportedAlgorithm:
            continue  # Its owner may have taken it away or encrypted it.
        if file.stem != CA_NAME and key.public_key() != _read_chain(file)[0].public_key():
            raise IdentityError(f"{key_file} does not match {file}; {RENEW_HINT}")


def list_certificates(directory: Path) -> list[CertificateInfo]:
    """List the certificates in `directory`, with the CA first."""
    certificates = []
    for file in sorted(directory.glob("*.crt"), key=lambda file: (file.stem != CA_NAME, file.stem)):
        if file.stem == CA_NAME:
            for anchor in parse_trust_anchors(file, read_pem(file)):
                expires_at = dt.datetime.fromtimestamp(anchor.expires_s, dt.UTC)
                certificates.append(CertificateInfo(CA_NAME, f"spiffe://{anchor.trust_domain}", expires_at))
        else:
            certificate = _read_chain(file)[0]
            certificates.append(
                CertificateInfo(file.stem, _get_uri(file, certificate), certificate.not_valid_after_utc)
            )
    return certificates


def _read_chain(file: Path) -> list[x509.Certificate]:
    pem = read_pem(file)
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError as error:
        raise IdentityError(f"{file} is not a PEM certificate") from error


def _needs_issuing(file: Path, issuers: list[x509.Certificate], hosts: list[str]) -> bool:
    if not (file.exists() and file.with_suffix(".key").exists()):
        return True
    chain = _read_chain(file)
    if not any(_is_issued_by(certificate, issuer) for certificate in chain for issuer in issuers):
        return True
    if not set(map(_make_host_name, hosts)).issubset(_list_alternative_names(chain[0])):
        return True
    return chain[0].not_valid_after_utc - dt.datetime.now(dt.UTC) < dt.timedelta(days=RENEWAL_THRESHOLD_DAYS)


def _is_cut_off(file: Path, kind: str, name: str, cutoffs: Mapping[str, Cutoff]) -> bool:
    return is_revoked(Principal("", kind, name, _read_chain(file)[0].serial_number >> SERIAL_RANDOM_BITS), cutoffs)


def _list_alternative_names(certificate: x509.Certificate) -> list[x509.GeneralName]:
    try:
        return list(certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    except x509.ExtensionNotFound:
        return []


def _make_host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def _load_authority(key_file: Path, certificate: x509.Certificate, trust_domain: str) -> _Authority:
    if not key_file.exists():
        raise IdentityError(
            f"{key_file} not found; issue certificates on the host that has the CA key and copy them here"
        )
    pem = read_pem(key_file)
    try:
        key = serialization.load_pem_private_key(pem, None)
    except TypeError as error:
        raise IdentityError(f"{key_file} has a passphrase; decrypt it with `openssl pkey`") from error
    except (ValueError, UnsupportedAlgorithm) as error:
        raise IdentityError(f"{key_file} is not a supported PEM private key") from error
    if not isinstance(key, rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey):
        raise IdentityError(f"{key_file} must be an RSA, EC or Ed25519 key")
    if key.public_key() != certificate.public_key():
        raise IdentityError(
            f"{key_file} does not match {certificate.subject.rfc4514_string()}, the first issuing CA in {CA_NAME}.crt"
        )
    return _Authority(certificate, key, trust_domain)


def _check_authority(cert_file: Path, authority: _Authority, hosts: list[str]) -> None:
    """Issue and verify a trial certificate, so that a weak or constrained CA never replaces working certificates."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / cert_file.name).write_bytes(read_pem(cert_file))
        _issue_certificate(authority, directory, "trial", f"{USER}/-", hosts, 0)
        try:
            load_credentials(directory / "trial.crt")
        except IdentityError as error:
            cause = getattr(error.__cause__, "verify_message", None) or error.__cause__ or error
            raise IdentityError(
                f"{cert_file} cannot issue usable certificates ({cause}); see `paxosctl guide security use-your-own-ca`"
            ) from error


def _create_ca(cert_file: Path, key_file: Path, cluster: str) -> None:
    """Create a CA. Its name has a random suffix, so that clusters with the same name have distinct trust domains."""
    name = f"{cluster.lower()}-{secrets.token_hex(8)}"
    private_key = ec.generate_private_key(ec.SECP256R1())
    builder = _make_builder(
        _make_x509_name(name), _make_x509_name(name), private_key.public_key(), f"spiffe://{name}", [], CA_VALIDITY_DAYS
    )
    builder = builder.add_extension(x509.BasicConstraints(True, 0), True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(private_key.public_key()), False)
    builder = builder.add_extension(_make_key_usage(signs_certificates=True), True)
    _write_key(key_file, private_key)
    write_atomically(
        cert_file, builder.sign(private_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM), 0o644
    )


def _issue_certificate(
    authority: _Authority, directory: Path, name: str, uri_path: str, hosts: list[str], days: int
) -> None:
    ca_certificate, ca_key, trust_domain = authority
    private_key = ec.generate_private_key(ec.SECP256R1())
    uri = f"spiffe://{trust_domain}/{uri_path}"
    # A user must not be able to pose as a server. Without a DNS name, OpenSSL matches host names against the common
    # name, so a user's common name contains a space, which no host name does. Restricting the certificate to client
    # authentication would break released clients, which validate their credentials in a handshake with themselves.
    subject = _make_x509_name(name if hosts else f"{USER} {name}")
    builder = _make_builder(subject, ca_certificate.subject, private_key.public_key(), uri, hosts, days)
    builder = builder.add_extension(x509.BasicConstraints(False, None), True)
    builder = builder.add_extension(_make_key_usage(signs_certificates=False), True)
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    builder = builder.add_extension(x509.ExtendedKeyUsage(usages), False)
    for extension in ca_certificate.extensions:
        if isinstance(extension.value, x509.SubjectKeyIdentifier):  # CAs differ in how they compute it.
            key_id = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(extension.value)
            builder = builder.add_extension(key_id, False)
    certificate = builder.sign(ca_key, None if isinstance(ca_key, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    _record_issue(directory / ISSUE_LOG_FILE, name, certificate.serial_number >> SERIAL_RANDOM_BITS)
    _write_key(directory / f"{name}.key", private_key)
    write_atomically(directory / f"{name}.crt", certificate.public_bytes(serialization.Encoding.PEM), 0o644)


def _record_issue(file: Path, name: str, issued_ms: int) -> None:
    with file.open("a+b") as issue_log:
        issue_log.seek(max(issue_log.tell() - 1, 0))
        if issue_log.read(1) not in (b"", b"\n"):  # An editor may have left the last line unterminated.
            issue_log.write(b"\n")
        issue_log.write(f"{name} {issued_ms}\n".encode())


def _make_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, uri: str, hosts: list[str], days: int
) -> x509.CertificateBuilder:
    now_ms = time.time_ns() // 1_000_000
    now = dt.datetime.fromtimestamp(now_ms / 1000, dt.UTC)
    names = [x509.UniformResourceIdentifier(uri), *map(_make_host_name, dict.fromkeys(hosts))]
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(now_ms << SERIAL_RANDOM_BITS | secrets.randbits(SERIAL_RANDOM_BITS))
        .not_valid_before(now - CLOCK_SKEW_ALLOWANCE)
        .not_valid_after(now + dt.timedelta(days=days))
        .add_extension(x509.SubjectAlternativeName(names), False)
    )


def _make_key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _make_x509_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name[:64])])


def _get_uri(file: Path, certificate: x509.Certificate) -> str:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        return names.get_values_for_type(x509.UniformResourceIdentifier)[0]
    except (x509.ExtensionNotFound, IndexError) as error:
        raise IdentityError(f"{file} identifies neither a node nor a user of a cluster") from error


def _write_key(file: Path, key: ec.EllipticCurvePrivateKey) -> None:
    key_format = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    write_atomically(file, key.private_bytes(serialization.Encoding.PEM, *key_format), 0o600)


def write_atomically(file: Path, data: bytes, mode: int) -> None:
    """Create or replace a file atomically, with the given permissions."""
    temp_file = file.with_name(f".{file.name}.{secrets.token_hex(4)}")
    with open(os.open(temp_file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as stream:
        stream.write(data)
        stream.flush()
        sync_file(stream.fileno())
    temp_file.replace(file)

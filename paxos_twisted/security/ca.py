"""The cluster's certificate authority (CA), which issues node and user certificates.

The certificate directory, from which `paxos_twisted.security.identity` loads credentials, contains these files::

    certs/ca.crt                     the trust anchor
    certs/ca.key             0600    the signing key; never copy it to another host
    certs/ca.dates                   the issue time of every certificate, for revocation
    certs/ca.revoked                 nodes whose certificates are revoked
    certs/node-1.crt, .key   0600    one pair per node
    certs/operator.crt, .key 0600    the administrator's credentials

The playbooks run this module from the source tree, with `cryptography` as its only dependency::

    python -m paxos_twisted.security.ca CERTS CLUSTER NODE=HOST,HOST NODE=HOST ...
"""

import datetime as dt
import ipaddress
import os
import secrets
import sys
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from paxos_twisted.common.principal import NODE, OPERATOR, USER
from paxos_twisted.security.identity import (
    CA_NAME,
    ISSUE_LOG_FILE,
    SERIAL_RANDOM_BITS,
    USER_NAME_PATTERN,
    IdentityError,
)

VALIDITY_DAYS: Final = 365
CA_VALIDITY_DAYS: Final = 3650
RENEWAL_THRESHOLD_DAYS: Final = 60
"""Remaining validity below which `issue_certificates` renews a certificate."""

SHARED_NODE_HOSTNAME: Final = "paxosnode"
"""Host name in every node certificate, which Prometheus and curl can verify regardless of the address."""

CLOCK_SKEW_ALLOWANCE: Final = dt.timedelta(days=1)
"""Amount by which the validity period is backdated, to tolerate clock skew."""


class CertificateInfo(NamedTuple):
    """Summary of a certificate file."""

    name: str
    """File name without the suffix, such as "ca", "node-1" or "operator"."""
    uri: str
    expires_at: dt.datetime


def issue_certificates(
    directory: Path,
    cluster: str,
    nodes: Mapping[int, Iterable[str]],
    users: Iterable[str] = (OPERATOR,),
    *,
    force: bool = False,
    days: int = VALIDITY_DAYS,
) -> list[str]:
    """Issue missing certificates and renew those that expire soon, creating the CA if necessary.

    Args:
        directory: The certificate directory.
        cluster: The cluster name, used when creating the CA.
        nodes: The host names or IP addresses of each node. Only browsers and other external tools verify them.
        users: Users who need a certificate, in addition to those who already have one in the directory.
        force: Whether to reissue all certificates except that of the CA.
        days: Validity period of the new certificates.

    Returns:
        The names of the issued certificates.

    Raises:
        IdentityError: The CA key is missing, or a user name is invalid.
        OSError: The directory cannot be written.
    """
    directory.mkdir(mode=0o755, parents=True, exist_ok=True)
    cert_file, key_file = directory / f"{CA_NAME}.crt", directory / f"{CA_NAME}.key"
    issued_names = []
    if not cert_file.exists():
        _create_ca(cert_file, key_file, cluster)
        issued_names.append(CA_NAME)
    subjects = {f"{NODE}-{node}": (NODE, str(node), [SHARED_NODE_HOSTNAME, *hosts]) for node, hosts in nodes.items()}
    existing_users = {file.stem for file in directory.glob("*.crt") if USER_NAME_PATTERN.fullmatch(file.stem)}
    for user in sorted({*users, *existing_users}):
        if not USER_NAME_PATTERN.fullmatch(user):
            raise IdentityError(f"invalid user name {user!r}; use lowercase letters and digits")
        subjects[user] = USER, user, []
    to_issue = [name for name in subjects if force or _needs_issuing(directory / f"{name}.crt")]
    if to_issue and not key_file.exists():
        raise IdentityError(
            f"{key_file} not found; issue certificates on the host that has the CA key and copy them here"
        )
    for name in to_issue:
        kind, principal_name, hosts = subjects[name]
        _issue_certificate(directory, name, f"{kind}/{principal_name}", hosts, days)
        issued_names.append(name)
    return issued_names


def list_certificates(directory: Path) -> list[CertificateInfo]:
    """List the certificates in `directory`, with the CA first."""
    certificates = []
    for file in sorted(directory.glob("*.crt"), key=lambda file: (file.stem != CA_NAME, file.stem)):
        certificate = x509.load_pem_x509_certificate(file.read_bytes())
        certificates.append(CertificateInfo(file.stem, _get_uri(certificate), certificate.not_valid_after_utc))
    return certificates


def _needs_issuing(file: Path) -> bool:
    if not (file.exists() and file.with_suffix(".key").exists()):
        return True
    expires_at = x509.load_pem_x509_certificate(file.read_bytes()).not_valid_after_utc
    return expires_at - dt.datetime.now(dt.UTC) < dt.timedelta(days=RENEWAL_THRESHOLD_DAYS)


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
    _write_atomically(
        cert_file, builder.sign(private_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM), 0o644
    )


def _issue_certificate(directory: Path, name: str, uri_path: str, hosts: list[str], days: int) -> None:
    ca_certificate = x509.load_pem_x509_certificate((directory / f"{CA_NAME}.crt").read_bytes())
    ca_key = serialization.load_pem_private_key((directory / f"{CA_NAME}.key").read_bytes(), None)
    assert isinstance(ca_key, ec.EllipticCurvePrivateKey)
    private_key = ec.generate_private_key(ec.SECP256R1())
    uri = f"{_get_uri(ca_certificate)}/{uri_path}"
    builder = _make_builder(_make_x509_name(name), ca_certificate.subject, private_key.public_key(), uri, hosts, days)
    builder = builder.add_extension(x509.BasicConstraints(False, None), True)
    builder = builder.add_extension(_make_key_usage(signs_certificates=False), True)
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    builder = builder.add_extension(x509.ExtendedKeyUsage(usages), False)
    builder = builder.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), False)
    certificate = builder.sign(ca_key, hashes.SHA256())
    with (directory / ISSUE_LOG_FILE).open("a", encoding="ascii") as issue_log:
        issue_log.write(f"{name} {certificate.serial_number >> SERIAL_RANDOM_BITS}\n")
    _write_key(directory / f"{name}.key", private_key)
    _write_atomically(directory / f"{name}.crt", certificate.public_bytes(serialization.Encoding.PEM), 0o644)


def _make_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, uri: str, hosts: list[str], days: int
) -> x509.CertificateBuilder:
    now_ms = time.time_ns() // 1_000_000
    now = dt.datetime.fromtimestamp(now_ms / 1000, dt.UTC)
    names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(uri)]
    for host in dict.fromkeys(hosts):
        try:
            names.append(x509.IPAddress(ipaddress.ip_address(host)))
        except ValueError:
            names.append(x509.DNSName(host))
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


def _get_uri(certificate: x509.Certificate) -> str:
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return names.get_values_for_type(x509.UniformResourceIdentifier)[0]


def _write_key(file: Path, key: ec.EllipticCurvePrivateKey) -> None:
    key_format = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    _write_atomically(file, key.private_bytes(serialization.Encoding.PEM, *key_format), 0o600)


def _write_atomically(file: Path, data: bytes, mode: int) -> None:
    """Create or replace a file atomically, with the given permissions."""
    temp_file = file.with_name(f".{file.name}.{secrets.token_hex(4)}")
    with open(os.open(temp_file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as stream:
        stream.write(data)
    temp_file.replace(file)


def main(directory: str, cluster: str, *args: str) -> None:
    """Issue missing and expiring certificates, or all of them with `--force`, and print their names."""
    hosts = {int(arg.partition("=")[0]): arg.partition("=")[2].split(",") for arg in args if arg != "--force"}
    print(" ".join(issue_certificates(Path(directory), cluster, hosts, force="--force" in args)))


if __name__ == "__main__":
    main(*sys.argv[1:])

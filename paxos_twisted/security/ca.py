"""The small authority of a cluster: it makes the certificates with which nodes and users prove who they are.

    certs/ca.crt                     whom to trust
    certs/ca.key             0600    signs; it is needed where certificates are made, and never on another machine
    certs/ca.dates                   when it has made certificates for whom, so that each can be taken back
    certs/ca.revoked                 the nodes that nobody is to believe any more
    certs/node-1.crt, .key   0600    of each node
    certs/operator.crt, .key 0600    of whoever has made the cluster

`paxos_twisted.security.identity` reads them. Playbooks make them with the source of the project and the library
`cryptography`:

    python -m paxos_twisted.security.ca CERTS CLUSTER NODE=HOST,HOST NODE=HOST …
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
from paxos_twisted.security.identity import AUTHORITY, DATES, SERIAL_BITS, USERS, IdentityError

DAYS: Final = 365
AUTHORITY_DAYS: Final = 3650
DAYS_LEFT: Final = 60
"""A certificate that ends sooner is made anew, wherever one would be made if it were missing."""

ANY_NODE: Final = "paxosnode"
"""A host name in the certificates of all nodes: Prometheus and curl can ask for it, wherever a node is."""

AHEAD: Final = dt.timedelta(days=1)
"""They begin in the past: clocks differ."""


class Issued(NamedTuple):
    """A certificate in the folder."""

    name: str
    """Of its files: ca, node-1, operator …"""
    uri: str
    ends: dt.datetime


def issue(
    folder: Path,
    cluster: str,
    nodes: Mapping[int, Iterable[str]],
    users: Iterable[str] = (OPERATOR,),
    *,
    anew: bool = False,
    days: int = DAYS,
) -> list[str]:
    """Make what a cluster lacks, the authority included, and what ends soon. Returns the names of what was made.

    Args:
        users: who has a certificate; those who have one in the folder are looked after, too.
        nodes: the hosts of each node. Its certificate names them for browsers; our programs do not look.
        anew: make all of them, except for the authority.
        days: how long the new ones last.

    Raises:
        IdentityError: the authority's key is not here, or a user cannot be called so.
        OSError: the folder cannot be written.
    """
    folder.mkdir(mode=0o755, parents=True, exist_ok=True)
    certificate, key = folder / f"{AUTHORITY}.crt", folder / f"{AUTHORITY}.key"
    made = []
    if not certificate.exists():
        _found(certificate, key, cluster)
        made.append(AUTHORITY)
    wanted = {f"{NODE}-{node}": (NODE, str(node), [ANY_NODE, *hosts]) for node, hosts in nodes.items()}
    known = {file.stem for file in folder.glob("*.crt") if USERS.fullmatch(file.stem)}
    for user in sorted({*users, *known}):
        if not USERS.fullmatch(user):
            raise IdentityError(f"a user cannot be called {user!r}; use small letters and digits")
        wanted[user] = USER, user, []
    due = [name for name in wanted if anew or _is_due(folder / f"{name}.crt")]
    if due and not key.exists():
        raise IdentityError(f"{key} is not here: make certificates where the cluster was made, and copy them")
    for name in due:
        kind, short, hosts = wanted[name]
        _sign(folder, name, f"{kind}/{short}", hosts, days)
        made.append(name)
    return made


def issued(folder: Path) -> list[Issued]:
    """What is in the folder, the authority first."""
    found = []
    for file in sorted(folder.glob("*.crt"), key=lambda file: (file.stem != AUTHORITY, file.stem)):
        certificate = x509.load_pem_x509_certificate(file.read_bytes())
        found.append(Issued(file.stem, _uri_of(certificate), certificate.not_valid_after_utc))
    return found


def _is_due(file: Path) -> bool:
    if not (file.exists() and file.with_suffix(".key").exists()):
        return True
    ends = x509.load_pem_x509_certificate(file.read_bytes()).not_valid_after_utc
    return ends - dt.datetime.now(dt.UTC) < dt.timedelta(days=DAYS_LEFT)


def _found(certificate: Path, key: Path, cluster: str) -> None:
    """Make an authority. Its name tells this cluster from all others that are called the same."""
    name = f"{cluster.lower()}-{secrets.token_hex(8)}"
    own = ec.generate_private_key(ec.SECP256R1())
    builder = _builder(_named(name), _named(name), own.public_key(), f"spiffe://{name}", [], AUTHORITY_DAYS)
    builder = builder.add_extension(x509.BasicConstraints(True, 0), True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(own.public_key()), False)
    builder = builder.add_extension(_usage(signs_certificates=True), True)
    _write_key(key, own)
    _write(certificate, builder.sign(own, hashes.SHA256()).public_bytes(serialization.Encoding.PEM), 0o644)


def _sign(folder: Path, name: str, path: str, hosts: list[str], days: int) -> None:
    authority = x509.load_pem_x509_certificate((folder / f"{AUTHORITY}.crt").read_bytes())
    signer = serialization.load_pem_private_key((folder / f"{AUTHORITY}.key").read_bytes(), None)
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    own = ec.generate_private_key(ec.SECP256R1())
    uri = f"{_uri_of(authority)}/{path}"
    builder = _builder(_named(name), authority.subject, own.public_key(), uri, hosts, days)
    builder = builder.add_extension(x509.BasicConstraints(False, None), True)
    builder = builder.add_extension(_usage(signs_certificates=False), True)
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    builder = builder.add_extension(x509.ExtendedKeyUsage(usages), False)
    builder = builder.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), False)
    signed = builder.sign(signer, hashes.SHA256())
    with (folder / DATES).open("a", encoding="ascii") as dates:
        dates.write(f"{name} {signed.serial_number >> SERIAL_BITS}\n")
    _write_key(folder / f"{name}.key", own)
    _write(folder / f"{name}.crt", signed.public_bytes(serialization.Encoding.PEM), 0o644)


def _builder(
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
        .serial_number(now_ms << SERIAL_BITS | secrets.randbits(SERIAL_BITS))
        .not_valid_before(now - AHEAD)
        .not_valid_after(now + dt.timedelta(days=days))
        .add_extension(x509.SubjectAlternativeName(names), False)
    )


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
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


def _named(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name[:64])])


def _uri_of(certificate: x509.Certificate) -> str:
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return names.get_values_for_type(x509.UniformResourceIdentifier)[0]


def _write_key(file: Path, key: ec.EllipticCurvePrivateKey) -> None:
    private = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    _write(file, key.private_bytes(serialization.Encoding.PEM, *private), 0o600)


def _write(file: Path, data: bytes, mode: int) -> None:
    """Write a file that is there as a whole, or not at all."""
    unfinished = file.with_name(f".{file.name}.{secrets.token_hex(4)}")
    with open(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as out:
        out.write(data)
    unfinished.replace(file)


def main(folder: str, cluster: str, *words: str) -> None:
    """Make what is missing, or with `--anew` everything, and say what was made, for playbooks."""
    hosts = {int(word.partition("=")[0]): word.partition("=")[2].split(",") for word in words if word != "--anew"}
    print(" ".join(issue(Path(folder), cluster, hosts, anew="--anew" in words)))


if __name__ == "__main__":
    main(*sys.argv[1:])

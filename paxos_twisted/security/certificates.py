"""The names in certificates, and the certificate authorities that a cluster trusts.

A certificate identifies its subject by one SPIFFE URI. Host names are ignored, so a node can change its address::

    spiffe://local-3f9ab2c41d07e58a/node/3      node 3 of that cluster
    spiffe://local-3f9ab2c41d07e58a/user/ann    a person or a program
"""

import hashlib
import re
from pathlib import Path
from typing import Any, Final, NamedTuple
lazy import ssl

from paxos_twisted.common.principal import NODE, USER, Principal

CA_NAME: Final = "ca"

PROMETHEUS_USER: Final = "prometheus"
"""Built-in monitoring user. It needs no user table entry, so monitoring also works without a quorum."""


USER_NAME_PATTERN: Final = re.compile(rf"(?!{CA_NAME}$|{NODE}-)[a-z0-9][a-z0-9._-]{{0,62}}")
"""Pattern of valid user names. It excludes names that would collide with CA or node files."""

SERIAL_RANDOM_BITS: Final = 64
"""Number of random low bits in a certificate's serial number.

The high bits are the issue time in Unix milliseconds. This allows revoking all certificates issued before a given time
without keeping a revocation list.
"""

DAY_S: Final = 86_400
NODE_GRACE_S: Final = 30 * DAY_S
"""Time for which an expired node certificate is still accepted, so that expiry causes no sudden outage."""


class IdentityError(ValueError):
    """A certificate, key or CA is unusable. The message is suitable for end users."""


class Certificate(NamedTuple):
    """The fields of a certificate that verification uses."""

    uris: tuple[str, ...]
    """The URIs among the subject alternative names."""
    serial_number: int
    expires_s: float
    """Expiry time in Unix seconds."""

    @classmethod
    def from_ssl(cls, connection: ssl.SSLSocket | ssl.SSLObject) -> Certificate:
        """Read the peer's certificate from a connection that has completed its handshake."""
        fields: Any = connection.getpeercert()
        uris = tuple(value for kind, value in fields.get("subjectAltName", ()) if kind == "URI")
        return cls(uris, int(fields["serialNumber"], 16), ssl.cert_time_to_seconds(fields["notAfter"]))


class TrustAnchor(NamedTuple):
    """A CA that may issue the cluster's certificates."""

    pem: bytes
    trust_domain: str
    """The host part of the SPIFFE URIs that it issues."""
    expires_s: float


def check_user_name(name: str) -> None:
    """Raise `IdentityError` if `name` is invalid. It is not quoted, because other tools accept NAME:PASSWORD."""
    if not USER_NAME_PATTERN.fullmatch(name):
        raise IdentityError("invalid user name; use lowercase letters and digits, without a password or token")


def parse_principal(certificate: Certificate) -> Principal | None:
    """Return the principal in a certificate's SPIFFE URI, or None if it has no valid one."""
    uris = certificate.uris
    parts = uris[0].removeprefix("spiffe://").split("/") if len(uris) == 1 else []
    if len(parts) != 3 or parts[1] not in (NODE, USER) or not all(parts):
        return None
    issued_ms = certificate.serial_number >> SERIAL_RANDOM_BITS
    return Principal(parts[0], parts[1], parts[2], issued_ms if issued_ms < 1 << 48 else 0)


def parse_trust_anchors(file: Path, pem: bytes) -> tuple[TrustAnchor, ...]:
    """Return the trusted CAs in the contents of ca.crt, in order.

    Of a chain, only the lowest CA is trusted. Otherwise, any other intermediate CA of the same organization could issue
    an operator certificate. A CA without a SPIFFE URI gets a trust domain that is derived from its subject.

    Raises:
        IdentityError: The file is malformed or contains no CA certificate.
    """
    authorities: list[tuple[bytes, Any]] = []
    blocks = re.findall(rb"-----BEGIN CERTIFICATE-----[^-]*(?:-----END CERTIFICATE-----)?", pem)
    if not blocks:
        raise IdentityError(f"{file} contains no certificate")
    for block in blocks:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        try:
            context.load_verify_locations(cadata=block.decode("ascii"))
        except (ssl.SSLError, ValueError) as error:
            raise IdentityError(f"{file} contains a corrupt certificate") from error
        authorities += [(block + b"\n", fields) for fields in context.get_ca_certs()]
    parents = {fields["issuer"] for _, fields in authorities if fields["issuer"] != fields["subject"]}
    anchors = tuple(
        TrustAnchor(block, _get_trust_domain(fields), ssl.cert_time_to_seconds(fields["notAfter"]))
        for block, fields in authorities
        if fields["subject"] not in parents
    )
    if not anchors:
        raise IdentityError(f"{file} is not a CA certificate; it needs basicConstraints CA:TRUE and keyCertSign")
    return anchors


def _get_trust_domain(fields: dict[str, Any]) -> str:
    for kind, value in fields.get("subjectAltName", ()):
        if kind == "URI" and (match := re.fullmatch(r"spiffe://([^/]+)/?", value)):
            return match[1]
    subject = "/".join(value for attributes in fields["subject"] for _, value in attributes)
    return f"{CA_NAME}-{hashlib.sha256(subject.encode()).hexdigest()[:16]}"

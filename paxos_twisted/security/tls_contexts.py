"""The TLS contexts that one set of credential files yields, and the errors of their handshakes."""

import math
import stat
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final
lazy import ssl

from paxos_twisted.common.principal import RENEW_HINT, Principal
from paxos_twisted.common.time_format import format_time
from paxos_twisted.security.certificates import (
    CA_NAME,
    DAY_S,
    Certificate,
    IdentityError,
    TrustAnchor,
    parse_principal,
    parse_trust_anchors,
)
from paxos_twisted.security.credential_files import (
    ISSUE_HINT,
    TOKEN_SUFFIX,
    check_unchanged,
    read_cutoffs,
    read_pem,
    read_revoked_nodes,
    read_token,
    stat_files,
)
from paxos_twisted.security.cutoffs import CUTOFF_FILE, Cutoff

if TYPE_CHECKING:
    # A dataclass evaluates its annotations, so a lazy name in a field would import ssl together with this module.
    from ssl import SSLContext

NO_CHECK_TIME: Final = 0x200000
"""X509_V_FLAG_NO_CHECK_TIME. Expiry is checked by `Identity.verify`, which gives nodes a grace period."""

NO_RX_CERTIFICATE_COMPRESSION: Final = 1 << 34
"""An option of OpenSSL 3.2. A compressed certificate chain would evade the limit on the size of a handshake."""

VERIFY_FLAGS: Final = NO_CHECK_TIME | 0x80000  # X509_V_FLAG_PARTIAL_CHAIN
"""OpenSSL's verification flags. Partial chains allow an intermediate CA to be the trust anchor."""

EXPIRY_WARNING_S: Final = 30 * DAY_S
"""Remaining validity at which expiry warnings start."""


class TlsError(Exception):
    """The TLS handshake, certificate verification or record processing failed."""


ANONYMOUS: Final = Principal("", "client", "without a certificate")
"""The principal of a TLS client that presents no certificate."""

MEMBER_SERVER_NAME: Final = "member.paxos-twisted.invalid"
"""The server name (SNI) with which a node dials another, so that its handshake does not wait behind clients."""


@dataclass(frozen=True, repr=False)  # Keep the token out of logs.
class Credentials:
    """An immutable, validated set of TLS credentials."""

    file: Path
    principal: Principal
    expires_s: float
    """Expiry time of the certificate in Unix seconds."""
    client_context: SSLContext
    """Context for outbound connections. Contexts are built at load time, because `ssl` reads keys only from files."""
    anchors: tuple[TrustAnchor, ...]
    revoked: frozenset[str] = frozenset()
    """The `Principal.name` of each node whose certificate is revoked."""
    token: str = ""
    """The contents of `file`, if it is a token file."""
    server_context: SSLContext | None = None
    """Context for inbound connections, whose clients need not have a certificate. A token user has none."""
    etcd_context: SSLContext | None = None
    """Like `server_context`, but for the etcd port, which alone uses ALPN and accepts TLS 1.2."""
    cutoffs: Mapping[str, Cutoff] = field(default_factory=dict)
    """The revocations that the CA has kept from earlier clusters."""

    @property
    def expiry_warning(self) -> str:
        """A warning if the certificate or the CA has expired or expires soon, and otherwise an empty string."""
        ca_file = self.file.with_name(f"{CA_NAME}.crt")
        ca_expires_s = max(anchor.expires_s for anchor in self.anchors)
        for file, expires_s, hint in (
            (self.file, self.expires_s, RENEW_HINT),
            (ca_file, ca_expires_s, "replace the CA (see `paxosctl guide security replace-the-ca`)"),
        ):
            if (remaining_s := expires_s - time.time()) <= EXPIRY_WARNING_S:
                verb = "expires" if remaining_s > 0 else "expired"
                return f"{file} {verb} on {format_time(expires_s * 1000)}; {hint}"
        return ""


def describe_tls_error(reason: str, *, is_established: bool) -> str:
    """Explain an OpenSSL error reason, such as `HTTP_REQUEST`.

    Args:
        reason: The reason.
        is_established: Whether the handshake had completed. OpenSSL gives the same reasons for a remote end that does
            not use TLS and for a record that was corrupted later.
    """
    if reason == "CERTIFICATE_VERIFY_FAILED":
        return "the remote certificate has an unknown CA: it belongs to another cluster, or ca.crt is outdated"
    if "UNKNOWN_CA" in reason or ("CERTIFICATE" in reason and "ALERT" in reason):
        return f"the remote end rejected our certificate ({_format_reason(reason)})"
    is_unreadable = reason in ("WRONG_VERSION_NUMBER", "PACKET_LENGTH_TOO_LONG", "RECORD_LAYER_FAILURE", "HTTP_REQUEST")
    if is_unreadable and not is_established:
        return "the remote end does not use TLS; it is another program, or its cluster.yml has security: plaintext"
    return f"the TLS connection failed ({_format_reason(reason)})"


def _format_reason(reason: str) -> str:
    return reason.lower().replace("_", " ")


def load_credentials(file: Path) -> Credentials:
    """Load credentials and validate them with an in-memory TLS handshake.

    Raises:
        IdentityError: A file is missing, invalid or insufficiently protected.
    """
    key = file.with_suffix(".key")
    ca_file = file.with_name(f"{CA_NAME}.crt")
    is_token_user = file == ca_file or file.suffix == TOKEN_SUFFIX  # Token users have no certificate of their own.
    file_stats = stat_files(file)
    contents = {}
    token = read_token(file) if file.suffix == TOKEN_SUFFIX else ""
    for path in (ca_file,) if is_token_user else (file, key, ca_file):
        try:
            mode = stat.S_IMODE(path.stat().st_mode)
        except FileNotFoundError as error:
            raise IdentityError(f"{path} does not exist; {ISSUE_HINT}") from error
        except OSError as error:
            raise IdentityError(f"{path} cannot be read: {error.strerror}") from error
        contents[path] = read_pem(path)
        if contents[path].startswith(b"$ANSIBLE_VAULT;"):
            raise IdentityError(
                f"{path} is encrypted with Ansible Vault; use a decrypted copy "
                "(see `paxosctl guide ansible share-a-deployment`)"
            )
        if path is key and mode & 0o027:
            raise IdentityError(f"{key} is accessible to other users (mode {mode:04o}); run: chmod 600 {key}")
    anchors = parse_trust_anchors(ca_file, contents[ca_file])
    ca_pem = b"".join(anchor.pem for anchor in anchors)
    client_context = _make_context(ssl.PROTOCOL_TLS_CLIENT, ca_pem)
    revoked = read_revoked_nodes(file.parent)
    cutoffs = read_cutoffs(file.with_name(CUTOFF_FILE))
    if is_token_user:
        check_unchanged(file, file_stats)
        anonymous = ANONYMOUS._replace(cluster=anchors[0].trust_domain)
        return Credentials(file, anonymous, math.inf, client_context, anchors, revoked, token, cutoffs=cutoffs)
    server_context = _make_server_context(ca_pem)
    etcd_context = make_etcd_context(ca_pem)
    etcd_context.set_ciphers("ECDHE+AESGCM:ECDHE+CHACHA20")
    try:
        for context in client_context, server_context, etcd_context:
            context.load_cert_chain(file, key, password=b"")  # The empty password prevents an interactive prompt.
    except ssl.SSLError as error:
        is_mismatch = error.reason == "KEY_VALUES_MISMATCH"
        message = f"{key} does not match {file}" if is_mismatch else f"{file} or {key} is corrupt or has a passphrase"
        raise IdentityError(message) from error
    except OSError as error:  # The file may be in the middle of being replaced.
        raise IdentityError(f"{file} or {key} cannot be read: {error.strerror}") from error
    try:
        certificate = _run_self_handshake(client_context, server_context)
    except ssl.SSLError as error:
        detail = getattr(error, "verify_message", None) or _format_reason(error.reason or "unknown error")
        raise IdentityError(f"{file} was not signed by {ca_file}, or violates its constraints ({detail})") from error
    principal = parse_principal(certificate)
    if principal is None:
        raise IdentityError(f"{file} identifies neither a node nor a user of a cluster")
    check_unchanged(file, file_stats)
    return Credentials(
        file,
        principal,
        certificate.expires_s,
        client_context,
        anchors,
        revoked,
        token,
        server_context,
        etcd_context,
        cutoffs,
    )


def _make_context(protocol: int, ca_pem: bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # `Identity.verify` checks the SPIFFE URI instead.
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= VERIFY_FLAGS
    # The `ssl` module can select either one group or OpenSSL's default list. With that list, an anonymous client could
    # choose P-384, which costs the node four times as much per handshake in OpenSSL 3.0. P-256 is the one group that
    # every TLS 1.3 client must support [RFC 8446, 9.1].
    context.set_ecdh_curve("prime256v1")
    if ca_pem:
        context.load_verify_locations(cadata=ca_pem.decode("ascii"))
    return context


def _make_server_context(ca_pem: bytes) -> ssl.SSLContext:
    context = _make_context(ssl.PROTOCOL_TLS_SERVER, ca_pem)
    context.verify_mode = ssl.CERT_OPTIONAL  # A client may present a token instead.
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    context.num_tickets = 0  # A resumed session could outlive a change of certificates.
    if ssl.OPENSSL_VERSION_INFO >= (3, 2):
        context.options |= NO_RX_CERTIFICATE_COMPRESSION
    return context


def make_etcd_context(ca_pem: bytes = b"") -> ssl.SSLContext:
    """Create a server context with the etcd port's protocol settings, but without a certificate."""
    context = _make_server_context(ca_pem)
    context.minimum_version = ssl.TLSVersion.TLSv1_2  # Early 3.5 releases of etcd's Go client lack TLS 1.3.
    return context


def _run_self_handshake(client_context: ssl.SSLContext, server_context: ssl.SSLContext) -> Certificate:
    """Perform an in-memory handshake and return the server certificate that the client receives."""
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client = client_context.wrap_bio(to_client, to_server)
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    for endpoint in client, server, client, server:
        try:
            endpoint.do_handshake()
        except ssl.SSLWantReadError:
            continue
    return Certificate.from_ssl(client)

"""Loading of TLS credentials, and verification of certificates signed by the cluster's CA.

A certificate identifies its subject by one SPIFFE URI. Host names are ignored, so a node can change its address::

    spiffe://local-3f9ab2c41d07e58a/node/3      node 3 of that cluster
    spiffe://local-3f9ab2c41d07e58a/user/ann    a person or a program

An identity consists of NAME.crt, NAME.key and ca.crt in the `certs` directory next to cluster.yml. A user may instead
have a one-line NAME.token, which `paxos_twisted.server.clients.authentication` verifies.
"""

import hashlib
import logging
import math
import os
import re
import stat
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple
lazy import ssl

from paxos_twisted.common.principal import NODE, OPERATOR, RENEW_HINT, USER, AuthenticationError, Principal
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.text_input import FileError, expand_path, read_bytes, read_lines, read_text
from paxos_twisted.common.time_format import format_time
from paxos_twisted.security.cutoffs import CUTOFF_FILE, Cutoff, is_revoked, parse_cutoffs

if TYPE_CHECKING:
    # A dataclass evaluates its annotations, so a lazy name in a field would import ssl together with this module.
    from ssl import SSLContext


CERT_DIR_NAME: Final = "certs"
"""Name of the certificate directory next to cluster.yml."""

CA_NAME: Final = "ca"

PROMETHEUS_USER: Final = "prometheus"
"""Built-in monitoring user. It needs no user table entry, so monitoring also works without a quorum."""


USER_NAME_PATTERN: Final = re.compile(rf"(?!{CA_NAME}$|{NODE}-)[a-z0-9][a-z0-9._-]{{0,62}}")
"""Pattern of valid user names. It excludes names that would collide with CA or node files."""

NO_CHECK_TIME: Final = 0x200000
"""X509_V_FLAG_NO_CHECK_TIME. Expiry is checked by `Identity.verify`, which gives nodes a grace period."""

NO_RX_CERTIFICATE_COMPRESSION: Final = 1 << 34
"""An option of OpenSSL 3.2. A compressed certificate chain would evade the limit on the size of a handshake."""

VERIFY_FLAGS: Final = NO_CHECK_TIME | 0x80000  # X509_V_FLAG_PARTIAL_CHAIN
"""OpenSSL's verification flags. Partial chains allow an intermediate CA to be the trust anchor."""

SERIAL_RANDOM_BITS: Final = 64
"""Number of random low bits in a certificate's serial number.

The high bits are the issue time in Unix milliseconds. This allows revoking all certificates issued before a given time
without keeping a revocation list.
"""

ISSUE_LOG_FILE: Final = f"{CA_NAME}.dates"
"""File that records the name and issue time of each certificate, one per line."""

REVOCATION_FILE: Final = f"{CA_NAME}.revoked"
"""Optional file that lists the nodes with revoked certificates, one per line, such as "node-4"."""

CREDENTIAL_FILE_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum size of a certificate, key, token or revocation file, and of a line of the issue log."""

DAY_S: Final = 86_400
NODE_GRACE_S: Final = 30 * DAY_S
"""Time for which an expired node certificate is still accepted, so that expiry causes no sudden outage."""

TOKEN_SUFFIX: Final = ".token"

EXPIRY_WARNING_S: Final = 30 * DAY_S
"""Remaining validity at which expiry warnings start."""

RELOAD_INTERVAL_S: Final = 10.0
"""Minimum interval between a node's checks for changed credential files. Clients check whenever they connect."""


class IdentityError(ValueError):
    """A certificate, key or CA is unusable. The message is suitable for end users."""


class TlsError(Exception):
    """The TLS handshake, certificate verification or record processing failed."""


ANONYMOUS: Final = Principal("", "client", "without a certificate")
"""The principal of a TLS client that presents no certificate."""

MEMBER_SERVER_NAME: Final = "member.paxos-twisted.invalid"
"""The server name (SNI) with which a node dials another, so that its handshake does not wait behind clients."""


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


ISSUE_HINT: Final = (
    "run `paxosctl cert issue` on the host that has the CA key, or set `security: plaintext` in "
    "cluster.yml to disable encryption and access control"
)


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


@contextmanager
def _reading() -> Iterator[None]:
    """Convert the `FileError` of a credential file into an `IdentityError`."""
    try:
        yield
    except FileError as error:
        raise IdentityError(str(error)) from error


def _is_absent(file: Path) -> bool:
    """Return whether an optional file does not exist. A broken link or a denied access must not hide a revocation."""
    try:
        file.lstat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def read_pem(file: Path) -> bytes:
    """Return the contents of a certificate or key file. The text between its PEM blocks may have any encoding.

    Raises:
        IdentityError: The file is unreadable, too large or binary.
    """
    with _reading():
        data = read_bytes(file, CREDENTIAL_FILE_BYTES_MAX)
    if b"\0" in data and b"-----BEGIN " not in data:
        raise IdentityError(f"{file} is not a PEM file; convert it from DER or UTF-16 to PEM in UTF-8")
    return data


def read_issue_times(directory: Path, name: str) -> list[int]:
    """Return the recorded issue times of the certificates for `name`, in Unix milliseconds, oldest first.

    Raises:
        IdentityError: The issue log exists but is unreadable or malformed.
    """
    file = directory / ISSUE_LOG_FILE
    if _is_absent(file):
        return []
    times_ms = []
    with _reading():
        for number, line in read_lines(file, CREDENTIAL_FILE_BYTES_MAX):
            if match := re.fullmatch(r"([a-z0-9._-]+)\s+([0-9]{1,14})", line.strip()):
                if match[1] == name:
                    times_ms.append(int(match[2]))
            elif line.strip():
                raise FileError(file, number, "expected a name and an issue time, such as 'ann 1799454127000'")
    return sorted(times_ms)


def read_revoked_nodes(directory: Path) -> frozenset[str]:
    """Return the node IDs in the directory's revocation file, as strings.

    Raises:
        IdentityError: The file exists but is unreadable or malformed.
    """
    file = directory / REVOCATION_FILE
    if _is_absent(file):
        return frozenset()
    entry_pattern = re.compile(rf"{NODE}-([1-9][0-9]{{0,8}})")
    with _reading():
        text = read_text(file, CREDENTIAL_FILE_BYTES_MAX)
        for number, line in enumerate(text.split("\n"), 1):
            if entry_pattern.sub("", line).strip():
                raise FileError(file, number, f"each line must name a node, such as {NODE}-4")
    return frozenset(entry_pattern.findall(text))


def read_cutoffs(file: Path) -> dict[str, Cutoff]:
    """Return the entries of a `CUTOFF_FILE`, which need not exist.

    Raises:
        IdentityError: The file exists but is unreadable or malformed.
    """
    if _is_absent(file):
        return {}
    with _reading():
        return parse_cutoffs(read_bytes(file, CREDENTIAL_FILE_BYTES_MAX), str(file))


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


def _log_warning(text: str) -> None:
    """Log a warning at most once a day, however often a program loads the same credentials."""
    _log_once(text, int(time.time() // DAY_S))


@lru_cache(maxsize=64)
def _log_once(text: str, day: int) -> None:
    logging.getLogger(__name__).warning("%s", text)


class Identity:
    """The credentials of a node or user, reloaded when their files change.

    If the new files are invalid, the previous credentials remain in use.

    Args:
        file: The certificate or token file, or the CA certificate if `token` is given.
        on_warning: Receives reload errors, and a daily warning when the certificate is about to expire.
        token: An authentication token that does not come from a file.
        fallback_tokens: The tokens to try if a node rejects `token`. See `derive_login_tokens`.

    Raises:
        IdentityError: The credentials cannot be loaded.
    """

    def __init__(
        self,
        file: Path,
        on_warning: Callable[[str], object] = _log_warning,
        *,
        token: str = "",
        fallback_tokens: Sequence[str] = (),
    ) -> None:
        file = expand_path(file)
        self.fallback_tokens = fallback_tokens
        self._token = token
        self._on_warning = on_warning
        self._file = file.absolute()  # The program may change its working directory.
        self._file_stats = _stat_files(file)
        self._credentials = load_credentials(file)
        self._check_interval_s = RELOAD_INTERVAL_S if self._credentials.principal.kind == NODE else 0.0
        self._next_check_s = time.monotonic() + self._check_interval_s
        self._next_retry_s = math.inf
        self._reload_error = ""
        self._next_warning_s = 0.0
        self._cluster_offset_s: float | None = None  # The cluster time minus the monotonic time.
        self._first_reporters: dict[int, str] = {}  # Node -> first node to report its revocation.

    @property
    def token(self) -> str:
        """The current authentication token, or "" if the identity has a certificate."""
        return self._token or self.credentials.token

    @property
    def user(self) -> str:
        """The user name, or "" for a node."""
        if self.token:
            return self.token.partition(":")[0]
        principal = self.credentials.principal
        return principal.name if principal.kind == USER else ""

    @property
    def server_name(self) -> str | None:
        """The name to send when dialing a node. It is never verified against that node's certificate."""
        return MEMBER_SERVER_NAME if self.credentials.principal.kind == NODE else None

    @property
    def credentials(self) -> Credentials:
        """The current credentials, reloaded first if a periodic check finds that the files have changed."""
        if time.monotonic() >= self._next_check_s:
            self._next_check_s = time.monotonic() + self._check_interval_s
            self._reload_if_changed()
            if time.monotonic() >= self._next_warning_s and (warning := self._credentials.expiry_warning):
                self._next_warning_s = time.monotonic() + DAY_S
                self._on_warning(warning)
        return self._credentials

    def _reload_if_changed(self) -> None:
        file_stats = _stat_files(self._file)
        if file_stats == self._file_stats and time.monotonic() < self._next_retry_s:
            return
        try:
            self._credentials = _reload_credentials(self._file, self._credentials)
            self._reload_error = ""
            self._next_retry_s = math.inf
        except IdentityError as error:
            if str(error) != self._reload_error:
                self._on_warning(f"ignoring new credentials: {error}")
            # The cause may be temporary, such as a lack of file descriptors.
            self._reload_error = str(error)
            self._next_retry_s = time.monotonic() + RELOAD_INTERVAL_S
        self._file_stats = file_stats  # Set last, so that no other thread takes the old credentials for current.

    def explain_rejection(self, reason: str) -> str:
        """Add the credential's file, and any failure to reload it, to a node's reason for rejecting it."""
        if self._reload_error:
            return f"{reason} (new credentials were ignored: {self._reload_error})"
        return reason if self._token else f"{reason} (using {self._file})"

    def now_s(self) -> float:
        """Return the Unix time for expiry checks: the cluster time if it is known, and otherwise the local time."""
        return time.time() if self._cluster_offset_s is None else time.monotonic() + self._cluster_offset_s

    def record_cluster_time(self, time_ms: int) -> None:
        """Record the time that the cluster agrees on, so that a wrong local clock does not lock clients out."""
        self._cluster_offset_s = time_ms / 1000 - time.monotonic()

    def verify(self, certificate: Certificate) -> Principal:
        """Return the principal of a certificate whose signature TLS has already verified.

        A node's certificate is accepted for `NODE_GRACE_S` after it expires.

        Raises:
            AuthenticationError: The certificate has expired, is revoked, or identifies no principal of this cluster.
        """
        principal = parse_principal(certificate)
        if principal is None:
            raise AuthenticationError("the certificate identifies neither a node nor a user")
        own = self.credentials
        if principal.cluster not in (own.principal.cluster, *(anchor.trust_domain for anchor in own.anchors)):
            raise AuthenticationError(
                f"the certificate belongs to cluster {escape_control_chars(principal.cluster)}, "
                f"not to {own.principal.cluster}"
            )
        expires_s = certificate.expires_s
        now_s = self.now_s()
        if principal.kind == NODE:
            # The local clock must agree, because only a connected peer can correct a wrong cluster time.
            now_s = min(now_s, time.time()) - NODE_GRACE_S
        if now_s > expires_s:
            raise AuthenticationError(
                f"the certificate of {escape_control_chars(str(principal))} "
                f"expired on {format_time(expires_s * 1000)}; {RENEW_HINT}"
            )
        # The replicated state may not know of the revocation, for example after a restore from an older backup.
        if principal.kind == NODE and principal.name in own.revoked:
            raise AuthenticationError(f"the certificate of {principal} has been revoked")
        if is_revoked(principal, own.cutoffs):
            raise AuthenticationError(f"the certificate of {principal} has been revoked; {RENEW_HINT}")
        return principal

    def verify_node(self, certificate: Certificate, node: int | None) -> Principal:
        """Verify that a server's certificate belongs to `node`, or to any node if that is None.

        Raises:
            AuthenticationError: The certificate fails `verify` or belongs to a different principal.
        """
        principal = self.verify(certificate)
        if principal.kind != NODE or principal.name != str(node or principal.name):
            raise AuthenticationError(
                f"the certificate identifies {escape_control_chars(str(principal))}, "
                f"not {'a node' if node is None else f'node {node}'}"
            )
        return principal

    def record_revocations(self, nodes: Iterable[int], reporter: str) -> None:
        """Record that the node `reporter` reports the certificates of `nodes` as revoked.

        A revocation takes effect only when two different nodes have reported it. Otherwise, an attacker with one stolen
        key could make a client distrust the legitimate nodes.
        """
        confirmed = {str(node) for node in nodes if self._first_reporters.setdefault(node, reporter) != reporter}
        self._credentials = replace(self._credentials, revoked=self._credentials.revoked | confirmed)


def _reload_credentials(file: Path, old: Credentials) -> Credentials:
    """Reload the credentials from disk, keeping all known revocations.

    Raises:
        IdentityError: The files are unusable, the principal has changed, or the new certificate has already expired
            and its expiry time is earlier than the old one's.
    """
    new = load_credentials(file)
    if str(new.principal) != str(old.principal):
        raise IdentityError(f"{new.file} identifies {escape_control_chars(str(new.principal))}, not {old.principal}")
    if new.token.partition(":")[0] != (user := old.token.partition(":")[0]):
        raise IdentityError(f"{new.file} does not contain a token for {user}")
    if new.expires_s < min(old.expires_s, time.time()):
        raise IdentityError(new.expiry_warning)
    return replace(new, revoked=old.revoked | new.revoked)


def load_client_identity(directory: Path, path: str | None = None) -> Identity:
    """Load the identity that a client presents to the cluster.

    The first available source is used: the certificate or token file `path`, the file in PAXOS_IDENTITY, the token in
    PAXOS_TOKEN, and finally `directory`. In `directory`, the operator's credentials are preferred, then those of the
    only user, then those of a node. If `directory` does not exist, the files may be in its parent, next to cluster.yml.

    Raises:
        IdentityError: No readable credentials exist, or the choice is ambiguous.
    """
    path = path or os.environ.get("PAXOS_IDENTITY")
    directory = locate_credentials(directory)
    if not path and (token := os.environ.get("PAXOS_TOKEN")):
        return make_token_identity(directory, _parse_token(token, "PAXOS_TOKEN"))
    if path and not path.endswith((".crt", TOKEN_SUFFIX)) and not os.access(expand_path(path), os.F_OK):
        raise IdentityError(  # The value may be the credential itself.
            "the identity (--identity or PAXOS_IDENTITY) is not the path of a certificate or token file; "
            "to pass a token's value, set PAXOS_TOKEN"
        )
    return Identity(Path(path) if path else _find_default_credentials(directory))


def locate_credentials(directory: Path) -> Path:
    """Return the certificate directory or, if it does not exist, its parent if that has the CA's certificate."""
    directory = expand_path(directory)
    is_in_parent = not os.path.exists(directory) and os.path.exists(directory.parent / f"{CA_NAME}.crt")
    return directory.parent if is_in_parent else directory


def make_token_identity(directory: Path, token: str, *fallback_tokens: str) -> Identity:
    """Create the identity of a user who authenticates with a token.

    Raises:
        IdentityError: The CA certificate in `directory` is missing or invalid.
    """
    return Identity(directory / f"{CA_NAME}.crt", token=token.strip(), fallback_tokens=fallback_tokens)


def _read_token(file: Path) -> str:
    try:
        if (mode := stat.S_IMODE(file.stat().st_mode)) & 0o027:
            raise IdentityError(f"{file} is accessible to other users (mode {mode:04o}); run: chmod 600 {file}")
    except OSError as error:
        raise IdentityError(f"{file} cannot be read: {error.strerror}") from error
    with _reading():
        return _parse_token(read_text(file, CREDENTIAL_FILE_BYTES_MAX), str(file))


def _parse_token(text: str, source: str) -> str:
    token = text.removeprefix("\N{BYTE ORDER MARK}").strip()  # A shell keeps the mark in PAXOS_TOKEN=$(cat FILE).
    if not re.fullmatch(rf"{USER_NAME_PATTERN.pattern}:[!-~]{{1,192}}", token):
        raise IdentityError(f"{source} does not contain a token; create one with `paxosctl user token`")
    return token


def _find_default_credentials(directory: Path) -> Path:
    candidates = [file for file in sorted(directory.glob("*.crt")) if os.access(file.with_suffix(".key"), os.R_OK)]
    candidates += [file for file in sorted(directory.glob(f"*{TOKEN_SUFFIX}")) if os.access(file, os.R_OK)]
    nodes = [file for file in candidates if file.stem.startswith(f"{NODE}-")]
    users = [file for file in candidates if file not in nodes and file.stem != CA_NAME]
    for file in users:
        if file.stem == OPERATOR:
            return file
    if len(users) > 1:
        names = ", ".join(file.name for file in users)
        raise IdentityError(f"{directory} contains {names}; select one, for example with PAXOS_IDENTITY={users[0]}")
    if not (users or nodes):
        raise IdentityError(
            f"{directory} contains no certificate with a readable key, but the cluster requires TLS. Copy "
            "ca.crt, NAME.crt and NAME.key from the host that has the CA key "
            "(see `paxosctl guide security certificates`)"
        )
    return (users or nodes)[0]


def get_node_cert_path(directory: Path, node: int) -> Path:
    """Return the path of a node's certificate."""
    return directory / f"{NODE}-{node}.crt"


def load_credentials(file: Path) -> Credentials:
    """Load credentials and validate them with an in-memory TLS handshake.

    Raises:
        IdentityError: A file is missing, invalid or insufficiently protected.
    """
    key = file.with_suffix(".key")
    ca_file = file.with_name(f"{CA_NAME}.crt")
    is_token_user = file == ca_file or file.suffix == TOKEN_SUFFIX  # Token users have no certificate of their own.
    file_stats = _stat_files(file)
    contents = {}
    token = _read_token(file) if file.suffix == TOKEN_SUFFIX else ""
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
        _check_unchanged(file, file_stats)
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
    _check_unchanged(file, file_stats)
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


def _check_unchanged(file: Path, file_stats: list[tuple[int, ...] | None]) -> None:
    """Check that all contexts have loaded the same files."""
    if _stat_files(file)[:3] != file_stats[:3]:  # The revocation files are read only once.
        raise IdentityError(f"{file}, its key or its CA changed while being loaded; try again")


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


def _stat_files(file: Path) -> list[tuple[int, ...] | None]:
    """Return file metadata that changes whenever the credentials or their permissions do."""
    file_stats: list[tuple[int, ...] | None] = []
    for path in file, file.with_suffix(".key"), *map(file.with_name, (f"{CA_NAME}.crt", REVOCATION_FILE, CUTOFF_FILE)):
        try:
            stat_result = path.stat()
            file_stats.append((stat_result.st_ctime_ns, stat_result.st_ino, stat_result.st_mode))
        except OSError:
            file_stats.append(None)
    return file_stats

"""Loading of TLS credentials, and verification of certificates signed by the cluster's CA.

A certificate identifies its subject by one SPIFFE URI. Host names are ignored, so a node can change its address::

    spiffe://local-3f9ab2c41d07e58a/node/3      node 3 of that cluster
    spiffe://local-3f9ab2c41d07e58a/user/ann    a person or a program

An identity consists of NAME.crt, NAME.key and ca.crt in the `certs` directory next to cluster.yml. A user may instead
have a one-line NAME.token, which `paxos_twisted.server.clients.authentication` verifies.
"""

import math
import os
import re
import ssl
import stat
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from paxos_twisted.common.principal import NODE, OPERATOR, RENEW, USER, Stranger, Who
from paxos_twisted.common.sanitize import visible

FOLDER: Final = "certs"
"""Name of the certificate directory next to cluster.yml."""

AUTHORITY: Final = "ca"

PROMETHEUS: Final = "prometheus"
"""Built-in monitoring user. It needs no user table entry, so monitoring also works without a quorum."""


USERS: Final = re.compile(rf"(?!{AUTHORITY}$|{NODE}-)[a-z0-9][a-z0-9._-]{{0,62}}")
"""Pattern of valid user names. It excludes names that would collide with CA or node files."""

NO_CHECK_TIME: Final = ssl.VerifyFlags(0x200000)
"""X509_V_FLAG_NO_CHECK_TIME. Expiry is checked by `Credentials.verify`, which gives nodes a grace period."""

SERIAL_BITS: Final = 64
"""Number of random low bits in a certificate's serial number.

The high bits are the issue time in Unix milliseconds. This allows revoking all certificates issued before a given time
without keeping a revocation list.
"""

DATES: Final = f"{AUTHORITY}.dates"
"""File that records the name and issue time of each certificate, one per line."""

REVOKED: Final = f"{AUTHORITY}.revoked"
"""Optional file that lists the nodes with revoked certificates, one per line, such as "node-4"."""

DAY_S: Final = 86_400
NODE_GRACE_S: Final = 30 * DAY_S
"""Time for which an expired node certificate is still accepted, so that expiry causes no sudden outage."""

TOKEN: Final = ".token"

WARN_S: Final = 30 * DAY_S
"""Remaining validity at which expiry warnings start."""

LOOK_S: Final = 10.0
"""Minimum interval between checks for changed credential files. Checks happen when credentials are used."""


class IdentityError(ValueError):
    """A certificate, key or CA is unusable. The message is suitable for end users."""


GUEST: Final = Who("", "somebody", "without a certificate")
"""The principal of a TLS client that presents no certificate."""

Certificate = Mapping[str, Any]
"""A decoded certificate, as returned by `ssl.SSLObject.getpeercert`."""


class Papers(NamedTuple):
    """An immutable, validated set of TLS credentials."""

    file: Path
    who: Who
    ends_s: float
    """Expiry time of the certificate in Unix seconds."""
    dials: ssl.SSLContext
    accepts: ssl.SSLContext
    """Context for inbound connections. Client certificates are optional."""
    revoked: frozenset[str] = frozenset()
    """The `Principal.name` of each node whose certificate is revoked."""

    def recognise(self, certificate: Certificate) -> Who:
        """Return the principal of a certificate whose signature TLS has already verified.

        Raises:
            AuthenticationError: The certificate has expired or identifies no principal of this cluster.
        """
        who = who_in(certificate)
        if who is None:
            raise Stranger("its certificate names neither a node nor a user")
        if who.cluster != self.who.cluster:
            raise Stranger(f"it belongs to cluster {visible(who.cluster)}, not to {self.who.cluster}")
        ends_s = end_of(certificate)
        if time.time() - ends_s > (NODE_GRACE_S if who.kind == NODE else 0):
            raise Stranger(f"the certificate of {visible(str(who))} ended on {day(ends_s)}; {RENEW}")
        return who

    def recognise_node(self, certificate: Certificate, node: int | None) -> Who:
        """Verify that a server's certificate belongs to `node`, or to any node if that is None.

        Raises:
            AuthenticationError: The certificate is expired, revoked or belongs to a different principal.
        """
        who = self.recognise(certificate)
        if who.kind != NODE or who.name != str(node or who.name):
            raise Stranger(f"it is {visible(str(who))}, not {'a node' if node is None else f'node {node}'}")
        if who.name in self.revoked:
            raise Stranger(f"it is {who}, whose certificate was taken back")
        return who

    @property
    def warning(self) -> str:
        """A warning if the certificate has expired or expires soon, and otherwise an empty string."""
        left_s = self.ends_s - time.time()
        if left_s > WARN_S:
            return ""
        return f"{self.file} {'ends' if left_s > 0 else 'ended'} on {day(self.ends_s)}; {RENEW}"


MAKE: Final = (
    "where the cluster was made, type: paxosctl certs make. (With security: clear in cluster.yml none are needed; then "
    "nothing is encrypted, and everybody may do everything)"
)


def who_in(certificate: Certificate) -> Who | None:
    """Return the principal in a certificate's SPIFFE URI, or None if it has no valid one."""
    uris = [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]
    parts = uris[0].removeprefix("spiffe://").split("/") if len(uris) == 1 else []
    if len(parts) != 3 or parts[1] not in (NODE, USER) or not all(parts):
        return None
    issued_ms = int(certificate.get("serialNumber", "0"), 16) >> SERIAL_BITS
    return Who(parts[0], parts[1], parts[2], issued_ms if issued_ms < 1 << 48 else 0)


def dates_of(folder: Path, name: str) -> list[int]:
    """Return the recorded issue times of the certificates for `name`, in ascending Unix milliseconds."""
    try:
        text = (folder / DATES).read_text("ascii", "replace")
    except OSError:
        return []
    return sorted(map(int, re.findall(rf"^{re.escape(name)} (\d{{1,14}})$", text, re.MULTILINE)))


def _revoked_in(folder: Path) -> frozenset[str]:
    """Return the node IDs in the directory's revocation file, as strings.

    Raises:
        IdentityError: The file exists but is unreadable or malformed.
    """
    file, entry = folder / REVOKED, re.compile(rf"{NODE}-([1-9]\d*)")
    try:
        text = file.read_text("ascii", "replace")
    except FileNotFoundError:
        return frozenset()
    except OSError as error:
        raise IdentityError(f"{file} cannot be read: {error.strerror}") from error
    if entry.sub("", text).strip():
        raise IdentityError(f"{file} is damaged: each line must name a node, such as {NODE}-4")
    return frozenset(entry.findall(text))


def end_of(certificate: Certificate) -> float:
    """Return a certificate's expiry time in Unix seconds."""
    return float(ssl.cert_time_to_seconds(certificate["notAfter"]))


def day(time_s: float) -> str:
    """Format a Unix time as a human-readable UTC date."""
    return time.strftime("%-d %B %Y", time.gmtime(time_s))


def why_not(error: ssl.SSLError) -> str:
    """Return a human-readable explanation of a failed TLS connection."""
    reason = error.reason or str(error)
    if isinstance(error, ssl.SSLCertVerificationError):
        return "its certificate was signed by another authority than ours: it belongs to another cluster"
    if "UNKNOWN_CA" in reason or ("CERTIFICATE" in reason and "ALERT" in reason):
        return f"it does not accept our certificate ({_plain(reason)})"
    if reason in ("WRONG_VERSION_NUMBER", "PACKET_LENGTH_TOO_LONG", "RECORD_LAYER_FAILURE", "HTTP_REQUEST"):
        return "it does not speak TLS: another program listens there, or its cluster.yml says security: clear"
    return f"the encrypted connection failed ({_plain(reason)})"


def _plain(reason: str) -> str:
    return reason.lower().replace("_", " ")


class Identity:
    """The credentials of a node or user, reloaded when their files change.

    If the new files are invalid, the previous credentials remain in use.

    Args:
        file: The certificate, or the CA certificate if `token` is given.
        on_warning: Receives reload errors, and a daily warning when the certificate is about to expire.
        token: The authentication token of a user without a certificate.

    Raises:
        IdentityError: The credentials cannot be loaded.
    """

    def __init__(self, file: Path, on_trouble: Callable[[str], object] = lambda text: None, *, token: str = "") -> None:
        self.token = token
        self.on_trouble = on_trouble
        self._file = file
        self._seen = _stamps(file)
        self._papers = read(file)
        self._look_at_s = time.monotonic() + LOOK_S
        self._warn_at_s = 0.0
        self._witnesses: dict[int, str] = {}  # Node -> first node to report its revocation.

    @property
    def user(self) -> str:
        """The user name, or "" for a node."""
        if self.token:
            return self.token.partition(":")[0]
        who = self.papers.who
        return who.name if who.kind == USER else ""

    @property
    def papers(self) -> Papers:
        """The current credentials, reloaded first if a periodic check finds that the files have changed."""
        if time.monotonic() >= self._look_at_s:
            self._look_at_s = time.monotonic() + LOOK_S
            stamps = _stamps(self._file)
            if stamps != self._seen:
                self._seen = stamps
                try:
                    self._papers = _successor(self._papers)
                except IdentityError as error:
                    self.on_trouble(f"new certificates are not used: {error}")
            if time.monotonic() >= self._warn_at_s and (warning := self._papers.warning):
                self._warn_at_s = time.monotonic() + DAY_S
                self.on_trouble(warning)
        return self._papers

    def revoke(self, nodes: Iterable[int], witness: str) -> None:
        """Record that the node `witness` reports the certificates of `nodes` as revoked.

        A revocation takes effect only when two different nodes have reported it. Otherwise, an attacker with one stolen
        key could make a client distrust the legitimate nodes.
        """
        confirmed = {str(node) for node in nodes if self._witnesses.setdefault(node, witness) != witness}
        self._papers = self._papers._replace(revoked=self._papers.revoked | confirmed)


def _successor(old: Papers) -> Papers:
    """Reload the credentials, rejecting a different principal or an expired certificate that ends earlier."""
    new = read(old.file)
    if str(new.who) != str(old.who):
        raise IdentityError(f"{new.file} names {visible(str(new.who))}, not {old.who}")
    if new.ends_s < min(old.ends_s, time.time()):
        raise IdentityError(new.warning)
    return new._replace(revoked=old.revoked | new.revoked)


def my_identity(folder: Path, given: str | None = None) -> Identity:
    """Load the identity that a client presents to the cluster.

    The first available source is used: the certificate or token file `path`, the file in PAXOS_IDENTITY, the token in
    PAXOS_TOKEN, and finally the credentials in `directory` of the operator, the only user or a node.

    Raises:
        IdentityError: No readable credentials exist, or the choice is ambiguous.
    """
    given = given or os.environ.get("PAXOS_IDENTITY")
    if not given and (token := os.environ.get("PAXOS_TOKEN")):
        return with_token(folder, token)
    file = Path(given) if given else _own_file(folder)
    return with_token(file.parent, _read_token(file)) if file.suffix == TOKEN else Identity(file)


def with_token(folder: Path, token: str) -> Identity:
    """Create the identity of a user who authenticates with a token.

    Raises:
        IdentityError: The CA certificate in `directory` is missing or invalid.
    """
    return Identity(folder / f"{AUTHORITY}.crt", token=token.strip())


def _read_token(file: Path) -> str:
    try:
        if (mode := stat.S_IMODE(file.stat().st_mode)) & 0o027:
            raise IdentityError(f"{file} is accessible to other users (mode {mode:04o}); run: chmod 600 {file}")
        return file.read_text("ascii", "replace")
    except OSError as error:
        raise IdentityError(f"{file} cannot be read: {error.strerror}") from error


def _own_file(folder: Path) -> Path:
    found = [file for file in sorted(folder.glob("*.crt")) if os.access(file.with_suffix(".key"), os.R_OK)]
    found += [file for file in sorted(folder.glob(f"*{TOKEN}")) if os.access(file, os.R_OK)]
    nodes = [file for file in found if file.stem.startswith(f"{NODE}-")]
    users = [file for file in found if file not in nodes and file.stem != AUTHORITY]
    for file in users:
        if file.stem == OPERATOR:
            return file
    if len(users) > 1:
        names = ", ".join(file.name for file in users)
        raise IdentityError(f"{folder} holds {names}; say which one is yours: PAXOS_IDENTITY={users[0]}")
    if not (users or nodes):
        raise IdentityError(
            f"{folder} holds no certificate whose key you may read, and the cluster's connections are encrypted. Copy "
            f"ca.crt, NAME.crt and NAME.key from where the cluster was made (docs/security.md#certificates)"
        )
    return (users or nodes)[0]


def node_file(folder: Path, node: int) -> Path:
    """Return the path of a node's certificate."""
    return folder / f"{NODE}-{node}.crt"


def read(file: Path) -> Papers:
    """Load credentials and validate them with an in-memory TLS handshake.

    Raises:
        IdentityError: A file is missing, invalid or insufficiently protected.
    """
    key, authority = file.with_suffix(".key"), file.with_name(f"{AUTHORITY}.crt")
    is_guest = file == authority  # Token users have no certificate of their own.
    for part in (file,) if is_guest else (file, key, authority):
        try:
            mode = stat.S_IMODE(part.stat().st_mode)
            part.open("rb").close()
        except FileNotFoundError as error:
            raise IdentityError(f"{part} does not exist; {MAKE}") from error
        except OSError as error:
            raise IdentityError(f"{part} cannot be read: {error.strerror}") from error
        if part is key and mode & 0o027:
            raise IdentityError(f"{key} is accessible to other users (mode {mode:04o}); run: chmod 600 {key}")
    try:
        dials = _context(ssl.PROTOCOL_TLS_CLIENT, authority)
        accepts = _context(ssl.PROTOCOL_TLS_SERVER, authority)
        accepts.verify_mode = ssl.CERT_OPTIONAL
    except (ssl.SSLError, ValueError) as error:
        raise IdentityError(f"{authority} holds no certificate") from error
    revoked = _revoked_in(file.parent)
    if is_guest:
        if not dials.get_ca_certs():
            raise IdentityError(f"{authority} is not a CA certificate")
        names: Any = dials.get_ca_certs()[0].get("subjectAltName", ())
        cluster = dict(names).get("URI", "").removeprefix("spiffe://")
        return Papers(file, Who(cluster, *GUEST[1:]), math.inf, dials, accepts, revoked=revoked)
    try:
        for context in dials, accepts:
            context.load_cert_chain(file, key, password=b"")  # The empty password prevents an interactive prompt.
    except ssl.SSLError as error:
        same = "KEY_VALUES_MISMATCH" in str(error)
        text = f"{key} is not the key of {file}" if same else f"{file} or {key} is damaged, or has a passphrase"
        raise IdentityError(text) from error
    except OSError as error:  # The file may be in the middle of being replaced.
        raise IdentityError(f"{file} or {key} cannot be read: {error.strerror}") from error
    try:
        certificate = _seen_by_itself(dials, accepts)
    except ssl.SSLError as error:
        raise IdentityError(f"{file} was not signed by {authority}") from error
    who = who_in(certificate)
    if who is None:
        raise IdentityError(f"{file} names neither a node nor a user of a cluster")
    return Papers(file, who, end_of(certificate), dials, accepts, revoked)


def _context(kind: int, authority: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(kind)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # `Credentials.verify` checks the SPIFFE URI instead.
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= NO_CHECK_TIME
    context.set_ecdh_curve("prime256v1")  # OpenSSL 3.0's default makes handshakes two to three times slower.
    if kind == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0  # Disable resumption, which could outlive a change of certificates.
    context.load_verify_locations(authority)
    return context


def _seen_by_itself(dials: ssl.SSLContext, accepts: ssl.SSLContext) -> Certificate:
    """Perform an in-memory handshake and return the server certificate that the client receives."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = dials.wrap_bio(to_client, to_server)
    server = accepts.wrap_bio(to_server, to_client, server_side=True)
    for end in client, server, client, server:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
    return client.getpeercert() or {}


def _stamps(file: Path) -> list[tuple[int, ...] | None]:
    """Return file metadata that changes whenever the credentials or their permissions do."""
    stamps: list[tuple[int, ...] | None] = []
    for part in file, file.with_suffix(".key"), file.with_name(f"{AUTHORITY}.crt"), file.with_name(REVOKED):
        try:
            found = part.stat()
            stamps.append((found.st_ctime_ns, found.st_ino, found.st_mode))
        except OSError:
            stamps.append(None)
    return stamps

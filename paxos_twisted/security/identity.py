"""Who we are to others, and whom we believe: certificates that the cluster's own authority has signed.

A certificate names its owner by one URI, as SPIFFE writes it. Nothing else in it is read, least of all the names of
hosts: a node may move to another address.

    spiffe://local-3f9ab2c41d07e58a/node/3      node 3 of that cluster
    spiffe://local-3f9ab2c41d07e58a/user/ann    a person or a program

An identity is three files in one folder, `certs` beside cluster.yml: NAME.crt, NAME.key, and ca.crt with whom to trust.
Users may have a token instead: NAME.token, one line. `paxos_twisted.server.clients.authentication` knows what it is
worth.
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
"""Beside cluster.yml."""

AUTHORITY: Final = "ca"

PROMETHEUS: Final = "prometheus"
"""May see the pages of nodes without having been let in: they are needed most when the cluster can decide nothing."""


USERS: Final = re.compile(rf"(?!{AUTHORITY}$|{NODE}-)[a-z0-9][a-z0-9._-]{{0,62}}")
"""What a user can be called. His files stand beside those of the authority and the nodes."""

NO_CHECK_TIME: Final = ssl.VerifyFlags(0x200000)
"""X509_V_FLAG_NO_CHECK_TIME: we look at dates ourselves, as a node's may be over."""

SERIAL_BITS: Final = 64
"""Random bits of a certificate's serial number. Before them stands when it was issued, in milliseconds since 1970: so
"all that were issued before" can be taken back, and no node has to keep a list."""

DATES: Final = f"{AUTHORITY}.dates"
"""The file with a line for each certificate that was made: its name and that date, be it right or wrong."""

REVOKED: Final = f"{AUTHORITY}.revoked"
"""The file with a line for each node whose certificate was taken back, such as "node-4". There may be none."""

DAY_S: Final = 86_400
NODE_GRACE_S: Final = 30 * DAY_S
"""So long after its end a node's certificate is accepted: a date alone must not end a cluster."""

TOKEN: Final = ".token"
"""What the name of a file with a token ends with."""

WARN_S: Final = 30 * DAY_S
"""So long before its end the owner of a certificate is told."""

LOOK_S: Final = 10.0
"""New files are noticed after so long at the latest, by whoever makes or takes a connection."""


class IdentityError(ValueError):
    """A certificate, a key or an authority cannot be used. The text is a sentence for people."""


GUEST: Final = Who("", "somebody", "without a certificate")
"""Whoever shows none on an encrypted connection."""

Certificate = Mapping[str, Any]
"""As `ssl.SSLObject.getpeercert` returns it."""


class Papers(NamedTuple):
    """An identity as it stood in its files at one time, tried out."""

    file: Path
    who: Who
    ends_s: float
    """When the certificate ends, since 1970."""
    dials: ssl.SSLContext
    accepts: ssl.SSLContext
    """The other side may show a certificate, or be a GUEST."""
    revoked: frozenset[str] = frozenset()
    """Nodes that we do not believe any more, by `Who.name`."""

    def recognise(self, certificate: Certificate) -> Who:
        """Who has shown this certificate, which an authority that we trust has signed.

        Raises:
            Stranger: it names nobody of this cluster, or has ended.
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
        """The same of somebody whom we have dialled: `node`, or any node.

        Raises:
            Stranger: it is another one, or a user, or nobody of this cluster; or its certificate was taken back.
        """
        who = self.recognise(certificate)
        if who.kind != NODE or who.name != str(node or who.name):
            raise Stranger(f"it is {visible(str(who))}, not {'a node' if node is None else f'node {node}'}")
        if who.name in self.revoked:
            raise Stranger(f"it is {who}, whose certificate was taken back")
        return who

    @property
    def warning(self) -> str:
        """What its owner should know of its end; empty: nothing yet."""
        left_s = self.ends_s - time.time()
        if left_s > WARN_S:
            return ""
        return f"{self.file} {'ends' if left_s > 0 else 'ended'} on {day(self.ends_s)}; {RENEW}"


MAKE: Final = (
    "where the cluster was made, type: paxosctl certs make. (With security: clear in cluster.yml none are needed; then "
    "nothing is encrypted, and everybody may do everything)"
)


def who_in(certificate: Certificate) -> Who | None:
    """Whom a certificate names; None: nobody whom we could know."""
    uris = [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]
    parts = uris[0].removeprefix("spiffe://").split("/") if len(uris) == 1 else []
    if len(parts) != 3 or parts[1] not in (NODE, USER) or not all(parts):
        return None
    issued_ms = int(certificate.get("serialNumber", "0"), 16) >> SERIAL_BITS
    return Who(parts[0], parts[1], parts[2], issued_ms if issued_ms < 1 << 48 else 0)


def dates_of(folder: Path, name: str) -> list[int]:
    """When certificates of this name were issued, as far as the folder tells; the latest date last."""
    try:
        text = (folder / DATES).read_text("ascii", "replace")
    except OSError:
        return []
    return sorted(map(int, re.findall(rf"^{re.escape(name)} (\d{{1,14}})$", text, re.MULTILINE)))


def _revoked_in(folder: Path) -> frozenset[str]:
    """The nodes whose certificates were taken back, as far as the folder tells.

    Raises:
        IdentityError: the file is there, and cannot be read or holds something else.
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
    """When it ends, in seconds since 1970."""
    return float(ssl.cert_time_to_seconds(certificate["notAfter"]))


def day(time_s: float) -> str:
    """A date for people."""
    return time.strftime("%-d %B %Y", time.gmtime(time_s))


def why_not(error: ssl.SSLError) -> str:
    """Why there is no encrypted connection, as a sentence about the other side: "it …"."""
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
    """The papers of one node or user. They are read again when their files have changed; if the new ones cannot be
    used, those before stay, and `on_trouble` is told why. Once a day it is told, too, that their end is near.

    Args:
        file: the certificate; with a `token` that of the authority.

    Raises:
        IdentityError: they cannot be used now.
    """

    def __init__(self, file: Path, on_trouble: Callable[[str], object] = lambda text: None, *, token: str = "") -> None:
        self.token = token
        self.on_trouble = on_trouble
        self._file = file
        self._seen = _stamps(file)
        self._papers = read(file)
        self._look_at_s = time.monotonic() + LOOK_S
        self._warn_at_s = 0.0
        self._witnesses: dict[int, str] = {}  # who was the first to say that a node's certificate was taken back

    @property
    def user(self) -> str:
        """The name of a user; empty: a node."""
        if self.token:
            return self.token.partition(":")[0]
        who = self.papers.who
        return who.name if who.kind == USER else ""

    @property
    def papers(self) -> Papers:
        """As they are now."""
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
        """The node `witness` says that the certificates of these were taken back. We believe what two nodes have said:
        one may be the thief, who wants us to leave the true ones."""
        confirmed = {str(node) for node in nodes if self._witnesses.setdefault(node, witness) != witness}
        self._papers = self._papers._replace(revoked=self._papers.revoked | confirmed)


def _successor(old: Papers) -> Papers:
    """What stands in the same files now, unless others would refuse it in place of the old one."""
    new = read(old.file)
    if str(new.who) != str(old.who):
        raise IdentityError(f"{new.file} names {visible(str(new.who))}, not {old.who}")
    if new.ends_s < min(old.ends_s, time.time()):
        raise IdentityError(new.warning)
    return new._replace(revoked=old.revoked | new.revoked)


def my_identity(folder: Path, given: str | None = None) -> Identity:
    """The identity that a program of this account shows to the cluster whose `certs` are in `folder`.

    It is the one whose certificate or token is in the file `given`, or named by PAXOS_IDENTITY; the token PAXOS_TOKEN;
    else the operator's, or the only user's. On the machine of a node, where there is none, it is the node's own.

    Raises:
        IdentityError: there is none, or no key that can be read; or there are several.
    """
    given = given or os.environ.get("PAXOS_IDENTITY")
    if not given and (token := os.environ.get("PAXOS_TOKEN")):
        return with_token(folder, token)
    file = Path(given) if given else _own_file(folder)
    return with_token(file.parent, _read_token(file)) if file.suffix == TOKEN else Identity(file)


def with_token(folder: Path, token: str) -> Identity:
    """The identity of a user who has no certificate, but a token.

    Raises:
        IdentityError: nobody says whom to trust.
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
    """Where the certificate of a node is."""
    return folder / f"{NODE}-{node}.crt"


def read(file: Path) -> Papers:
    """Read an identity, and try it out: it must be able to prove itself to itself.

    Raises:
        IdentityError: it cannot be used.
    """
    key, authority = file.with_suffix(".key"), file.with_name(f"{AUTHORITY}.crt")
    is_guest = file == authority  # who has a token in place of a certificate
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
            context.load_cert_chain(file, key, password=b"")  # else it would ask at the terminal, and wait
    except ssl.SSLError as error:
        same = "KEY_VALUES_MISMATCH" in str(error)
        text = f"{key} is not the key of {file}" if same else f"{file} or {key} is damaged, or has a passphrase"
        raise IdentityError(text) from error
    except OSError as error:  # it is being replaced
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
    context.check_hostname = False  # `Papers.recognise` looks at names
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= NO_CHECK_TIME
    context.set_ecdh_curve("prime256v1")  # with OpenSSL 3.0 a handshake takes two to three times as long by default
    if kind == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0  # nobody is recognised by an earlier visit, when other certificates may have counted
    context.load_verify_locations(authority)
    return context


def _seen_by_itself(dials: ssl.SSLContext, accepts: ssl.SSLContext) -> Certificate:
    """The certificate of a context, as the other side sees it."""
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
    """What changes when the files do, or who may read them."""
    stamps: list[tuple[int, ...] | None] = []
    for part in file, file.with_suffix(".key"), file.with_name(f"{AUTHORITY}.crt"), file.with_name(REVOKED):
        try:
            found = part.stat()
            stamps.append((found.st_ctime_ns, found.st_ino, found.st_mode))
        except OSError:
            stamps.append(None)
    return stamps

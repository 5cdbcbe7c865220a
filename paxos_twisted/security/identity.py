"""The identity of a node or a client: its credentials, which are reloaded when their files change.

An identity consists of NAME.crt, NAME.key and ca.crt in the `certs` directory next to cluster.yml. A user may instead
have a one-line NAME.token, which `paxos_twisted.server.clients.authentication` verifies.
"""

import logging
import math
import os
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import Final

from paxos_twisted.common.principal import NODE, RENEW_HINT, USER, AuthenticationError, Principal
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.text_input import expand_path
from paxos_twisted.common.time_format import format_time
from paxos_twisted.security.certificates import CA_NAME, DAY_S, NODE_GRACE_S, Certificate, parse_principal
from paxos_twisted.security.certificates import IdentityError as IdentityError  # noqa: PLC0414 - its documented name
from paxos_twisted.security.credential_files import (
    TOKEN_SUFFIX,
    find_default_credentials,
    locate_credentials,
    parse_token,
    stat_files,
)
from paxos_twisted.security.cutoffs import is_revoked
from paxos_twisted.security.tls_contexts import MEMBER_SERVER_NAME, Credentials, load_credentials

RELOAD_INTERVAL_S: Final = 10.0
"""Minimum interval between a node's checks for changed credential files. Clients check whenever they connect."""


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
        self._file_stats = stat_files(file)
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
        file_stats = stat_files(self._file)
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
        return make_token_identity(directory, parse_token(token, "PAXOS_TOKEN"))
    if path and not path.endswith((".crt", TOKEN_SUFFIX)) and not os.access(expand_path(path), os.F_OK):
        raise IdentityError(  # The value may be the credential itself.
            "the identity (--identity or PAXOS_IDENTITY) is not the path of a certificate or token file; "
            "to pass a token's value, set PAXOS_TOKEN"
        )
    return Identity(Path(path) if path else find_default_credentials(directory))


def make_token_identity(directory: Path, token: str, *fallback_tokens: str) -> Identity:
    """Create the identity of a user who authenticates with a token.

    Raises:
        IdentityError: The CA certificate in `directory` is missing or invalid.
    """
    return Identity(directory / f"{CA_NAME}.crt", token=token.strip(), fallback_tokens=fallback_tokens)


def get_node_cert_path(directory: Path, node: int) -> Path:
    """Return the path of a node's certificate."""
    return directory / f"{NODE}-{node}.crt"

"""Client authentication by certificate or token, against the replicated user table and the cluster time.

A token is a user name, a colon and 256 random bits. Clients also derive tokens from passwords
(`paxos_twisted.security.password`), so nodes never see a password, spend no CPU on key derivation, and add no cost to a
failover. Because passwords can be guessed, each node limits failed attempts per user and minute.
Only distinct guesses count, so a client that keeps retrying an outdated credential locks nobody out.
"""

import time
from collections import defaultdict
from typing import Final

from twisted.internet.interfaces import IReactorTime

from paxos_twisted.common.limits import FAILED_LOGINS_MAX, USERS_MAX
from paxos_twisted.common.principal import AuthenticationError, Principal
from paxos_twisted.common.time_format import format_time
from paxos_twisted.security.identity import Identity
from paxos_twisted.security.tls_contexts import ANONYMOUS
from paxos_twisted.statemachine.users import UserTable, hash_token

LOCKOUT_WINDOW_S: Final = 60.0


class Authenticator:
    """Verifier of client credentials for one node.

    Args:
        users: The replicated user table.
        clock: The clock for lockouts.
        identity: The node's TLS identity, which provides the cluster time, or None to use the local time.
    """

    def __init__(self, users: UserTable, clock: IReactorTime, identity: Identity | None = None) -> None:
        self._identity = identity
        self._users = users
        self._clock = clock
        # Hashes of the rejected tokens, keyed by a hash bucket of the user name to bound memory.
        self._failed_attempts: defaultdict[int, set[int]] = defaultdict(set)
        self._window_start_s = clock.seconds()

    def is_operator(self, principal: Principal | None) -> bool:
        """Return whether `principal` has a valid operator or node certificate."""
        try:
            return principal is not None and not self.authenticate(principal, "")
        except AuthenticationError:
            return False

    def authenticate(
        self, principal: Principal | None, token: str, *, is_recheck: bool = False, users: UserTable | None = None
    ) -> int:
        """Verify a certificate or token, and return the user ID.

        Args:
            principal: The certificate's subject, `ANONYMOUS` if there is no certificate, or None without TLS.
            token: The token, which is used only if there is no certificate.
            is_recheck: Whether the connection is already authenticated, which exempts it from the attempt limit.
            users: A user table to use instead of the node's own.

        Raises:
            AuthenticationError: The credentials are missing, invalid or expired, or the user is locked out.
        """
        users = users or self._users
        now_ms = int((self._identity.now_s() if self._identity else time.time()) * 1000)
        if principal is not ANONYMOUS:
            return users.resolve_user_id(principal, now_ms)
        if not token:
            raise AuthenticationError("authentication requires a certificate for this cluster or a token")
        name = token.partition(":")[0][:64]
        known_name = name if users.is_known(name) else ""
        if self._clock.seconds() - self._window_start_s >= LOCKOUT_WINDOW_S:
            self._window_start_s = self._clock.seconds()
            self._failed_attempts.clear()
        guesses = self._failed_attempts[hash(name) % USERS_MAX]
        credential = users.tokens.get(hash_token(token))
        if (
            not is_recheck
            and (hash(token) not in guesses if credential is None else credential.is_password)
            and len(guesses) >= FAILED_LOGINS_MAX
        ):
            raise AuthenticationError("too many failed login attempts; try again in a minute", known_name)
        if credential is None:
            if not is_recheck:
                guesses.add(hash(token))
            hint = "" if ":" in token else "; a token has the form NAME:SECRET"
            raise AuthenticationError(f"invalid or revoked password or token{hint}", known_name)
        if not credential.is_password and credential.expires_ms <= now_ms:
            raise AuthenticationError(
                f"token for {users.get_name(credential.user_id)} expired on {format_time(credential.expires_ms)}"
            )
        return credential.user_id

"""Client authentication by certificate or token, against the replicated user table and the local clock.

A token is a user name, a colon and 256 random bits. Clients also derive tokens from passwords
(`paxos_twisted.security.password`), so nodes never see a password, spend no CPU on key derivation, and add no cost to a
failover. Because passwords can be guessed, each node limits failed attempts per user and minute.
"""

import time
from collections import Counter
from typing import Final

from paxos_twisted.common.limits import GUESSES_MAX, USERS_MAX
from paxos_twisted.common.principal import Stranger, Who
from paxos_twisted.common.sanitize import visible
from paxos_twisted.security.identity import GUEST, day
from paxos_twisted.statemachine.users import Users, digest_of
from paxos_twisted.transport.interfaces import Clock

PAUSE_S: Final = 60.0


class LogIn:
    """Verifier of client credentials for one node."""

    def __init__(self, users: Users, clock: Clock) -> None:
        self._users = users
        self._clock = clock
        self._wrong: Counter[int] = Counter()  # Keyed by a hash bucket of the user name, to bound memory.
        self._since_s = clock.seconds()

    def is_operator(self, who: Who | None) -> bool:
        """Return whether `principal` has a valid operator or node certificate."""
        try:
            return who is not None and not self.number_of(who, "")
        except Stranger:
            return False

    def number_of(self, who: Who | None, token: str, *, is_in: bool = False, users: Users | None = None) -> int:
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
        if who is not GUEST:
            return users.number_of(who, int(time.time() * 1000))
        if not token:
            raise Stranger("it has neither a certificate of this cluster nor a token")
        name = token.partition(":")[0][:64]
        if self._clock.seconds() - self._since_s >= PAUSE_S:
            self._since_s = self._clock.seconds()
            self._wrong.clear()
        place = hash(name) % USERS_MAX
        key = users.keys.get(digest_of(token))
        if not is_in and (key is None or key.is_password) and self._wrong[place] >= GUESSES_MAX:
            raise Stranger(f"there were too many wrong passwords for {visible(name)}; wait a minute")
        if key is None:
            self._wrong[place] += not is_in
            raise Stranger(f"this is no password or token of {visible(name)}, or not any more")
        if not key.is_password and key.ends_ms <= time.time() * 1000:
            raise Stranger(f"this token of {visible(name)} ended on {day(key.ends_ms / 1000)}")
        return key.user

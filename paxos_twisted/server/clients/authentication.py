"""Who has come: by certificate, or by a token. The door knows clocks, the replicated state knows users and their keys.

A token is "ann:" and 256 random bits. The client makes one of a password, too (`paxos_twisted.security.password`): no
node ever sees it, nobody keeps a node busy with wrong ones, and whoever changes nodes has no more to do than others.
But people choose it, so it can be guessed. Hence a node listens only to so many wrong ones of a user in a minute.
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
    """Recognises those who come to one node."""

    def __init__(self, users: Users, clock: Clock) -> None:
        self._users = users
        self._clock = clock
        self._wrong: Counter[int] = Counter()  # in this minute, by name; thousands of names share a place with another
        self._since_s = clock.seconds()

    def is_operator(self, who: Who | None) -> bool:
        """Whether this is a certificate of the operator or of a node, and still counts."""
        try:
            return who is not None and not self.number_of(who, "")
        except Stranger:
            return False

    def number_of(self, who: Who | None, token: str, *, is_in: bool = False, users: Users | None = None) -> int:
        """The number of the user, see `Users.number_of`. `is_in`: it was let in before, so this is no guess. `users`:
        in place of those of the node's own state.

        Raises:
            Stranger: it is nobody whom the cluster knows.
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

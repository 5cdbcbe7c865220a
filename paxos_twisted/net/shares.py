"""Fair shares: while several users ask, the one who asks for most has the cluster for less than half of the time.

To be first in line is not enough for the others. They would still wait for all that is being decided. So that user gets
one portion at a time, and then a pause, in which the others have the cluster to themselves:

    greedy user   [ portion ]  pause       [ portion ]  pause       [ portion ]
    others          ask───────ask──ask──ask──ask───────ask──ask──ask──ask──────

[Iyer, Druschel, "Anticipatory scheduling", 2001, for why a fair scheduler must sometimes do nothing]
"""

from collections import defaultdict
from collections.abc import Callable
from typing import Final

from paxos_twisted.net.reactor import Clock

NOBODY: Final = -1

PORTION: Final = 256
"""The price of a portion: a few milliseconds. Or …"""

PRICE_PER_S: Final = 3000
"""… so much for each second that the last one took, if that is more: a long way to the other nodes is filled."""

PAUSE: Final = 4.0
"""A pause is so many times as long as the portion took here: the other nodes apply it later, and take as long. But …"""

PAUSE_PER_PRICE_S: Final = 0.0004
"""… no longer than this for each command in it: while a portion only waits for the network, it hinders nobody."""

PRICE_WITHOUT_PAUSE: Final = 16
"""A user who has no more than this under way never pauses."""

DECISION_S: Final = 0.003
"""About so long a request stays after it was taken."""

LOOK_S: Final = 0.02
"""How often the users are compared."""

LATELY_S: Final = 0.25
"""What a user has asked for counts half after this time. A user who is silent for so long is forgotten."""


class Shares:
    """Knows who asks for most, and how much of it may be taken now.

    Args:
        soon: called when a pause has ended.
    """

    def __init__(self, clock: Clock, soon: Callable[[], None]) -> None:
        self.greedy = NOBODY
        """The user who has asked for most lately; NOBODY while only one asks."""
        self.asked: defaultdict[int, float] = defaultdict(float)
        """Of each user, since they were compared last: the price of each request times the seconds that it spends here.
        That tells how much he asks for at once, however fast he is served. [Little's law]"""
        self.used = 0
        """Of the portion that is under way."""
        self._lately: dict[int, tuple[float, float]] = {}  # the same of the time before, and when he asked last
        self._clock = clock
        self._soon = soon
        self._looked_at = clock.seconds()
        self._portion = PORTION
        self._taken = 0  # the price of all that was ever taken, of anybody
        self._since = 0.0  # when that began
        self._end = 0  # it is done when so much of `_taken` is
        self._is_pausing = False

    def compare(self, now: float) -> None:
        """Find out who is greedy. To be called often, with the time in seconds."""
        if now - self._looked_at < LOOK_S:
            return
        kept, self._looked_at = 0.5 ** ((now - self._looked_at) / LATELY_S), now
        lately = {user: (much * kept, last) for user, (much, last) in self._lately.items() if now - last < LATELY_S}
        for user, much in self.asked.items():
            lately[user] = lately.get(user, (0, 0))[0] + much, now
        self.asked.clear()
        self._lately = lately
        self.greedy = max(lately, key=lately.__getitem__) if len(lately) > 1 else NOBODY

    def on_taken(self, price: int, since: float, *, is_greedy: bool) -> None:
        """Requests have gone to the driver, in a turn that began at `since`."""
        self._taken += price
        if is_greedy:
            if not self.used:
                self._since, self._end = since, self._taken
            self.used += price
            if self.used >= self._portion:
                self._end = self._taken

    @property
    def room(self) -> int:
        """What further requests of the greedy user may cost now."""
        return 0 if self._is_pausing else self._portion - self.used

    def on_flushed(self, open_price: int) -> None:
        """The portion may be done. `open_price`: of all that is taken and not done."""
        if self._taken - open_price >= self._end:
            took_s = self._clock.seconds() - self._since
            if self.used > PRICE_WITHOUT_PAUSE and took_s > 0 and self.greedy != NOBODY:
                self._is_pausing = True
                pause_s = min(PAUSE * took_s, PAUSE_PER_PRICE_S * self.used, LATELY_S / 2)
                self._clock.callLater(pause_s, self._go_on)
            self.used, self._portion = 0, max(PORTION, int(PRICE_PER_S * took_s))

    def _go_on(self) -> None:
        self._is_pausing = False
        self._soon()

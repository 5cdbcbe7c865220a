"""Notices about lost and restored connections for the interactive screens."""

from collections.abc import Callable

from paxos_twisted_client.connection import REDIRECT
from paxos_twisted_client.pool import Move


class Breaks:
    """A reporter that can collapse the many reconnect attempts of a failover into one notice."""

    def __init__(self, tell: Callable[[str], None], *, is_brief: bool) -> None:
        """Report through `show`, once per outage if `coalesce` is true and for every reconnect otherwise."""
        self._tell = tell
        self._is_brief = is_brief
        self._is_broken = False

    def on_move(self, move: Move) -> None:
        """Report that the pool left a node or failed to reach one."""
        if not self._is_brief:
            self._tell(f"({move.text})")
        elif not self._is_broken and move.cause != REDIRECT:
            self._is_broken = True
            self._tell(f"({move.text}; looking for a node that answers)")

    def on_sign(self) -> None:
        """Report the end of an outage, if any, when a result or event arrives."""
        if self._is_broken:
            self._is_broken = False
            self._tell("(connected again)")

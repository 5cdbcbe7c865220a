"""Notices about lost and restored connections for the interactive screens."""

from collections.abc import Callable

from paxos_twisted_client.core.connection import REDIRECT
from paxos_twisted_client.core.pool import ReconnectEvent


class ConnectionNotices:
    """A reporter that can collapse the many reconnect attempts of a failover into one notice."""

    def __init__(self, show: Callable[[str], None], *, coalesce: bool) -> None:
        """Initialize the reporter.

        Args:
            show: Called with the text of each notice.
            coalesce: Whether to report once per outage instead of once per reconnect attempt.
        """
        self._show = show
        self._coalesce = coalesce
        self._is_disconnected = False

    def on_reconnect(self, event: ReconnectEvent) -> None:
        """Report that the pool left a node or failed to reach one."""
        if not self._coalesce:
            self._show(f"({event.text})")
        elif not self._is_disconnected and event.cause != REDIRECT:
            self._is_disconnected = True
            self._show(f"({event.text}; reconnecting)")

    def on_activity(self) -> None:
        """Report the end of an outage, if any, when a result or event arrives."""
        if self._is_disconnected:
            self._is_disconnected = False
            self._show("(reconnected)")

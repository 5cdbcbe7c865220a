"""Notices about redirects, and about lost and restored connections."""

from collections.abc import Callable
from typing import Final

from paxos_twisted.common.types import ReconnectCause
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.discovery_log import ReconnectEvent
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.limits import RECONNECT_EVENTS_MAX

STARTUP_GRACE_NS: Final = NS_PER_S
"""Time for which a client that has not been served yet looks for the leader before it says that it is waiting."""

LONG_OUTAGE_NS: Final = 6 * NS_PER_S
"""Time after which an outage is no ordinary failover, so that the user needs to know why each node fails."""


class ConnectionNotices:
    """An observer of a pool that, by default, collapses the many attempts of a short outage into one notice."""

    def __init__(self, pool: Pool, show: Callable[[str], None], *, verbose: bool, show_attempts: bool = False) -> None:
        """Start observing `pool`.

        Args:
            pool: The pool whose observers to set.
            show: Called with the text of each notice.
            verbose: Whether to name each node that starts to serve the client. It implies `show_attempts`.
            show_attempts: Whether to report each distinct redirect and failure of an outage.
        """
        self._pool = pool
        self._show = show
        self._verbose = verbose
        self._show_attempts = show_attempts or verbose
        self._shown: set[str] = set()  # The notices since the client was last served.
        self._first_attempt_ns: int | None = None  # Since the client was last served.
        self._server = ""  # The node that last served the client.
        pool.on_reconnect = self._on_reconnect
        pool.on_served = self._on_served

    def _on_reconnect(self, event: ReconnectEvent) -> None:
        if self._first_attempt_ns is None:
            self._first_attempt_ns = event.time_ns
        waited_ns = event.time_ns - self._first_attempt_ns
        if self._show_attempts or (self._shown and waited_ns >= LONG_OUTAGE_NS):
            self._show_once(event.text)
        elif self._shown or event.cause == ReconnectCause.REDIRECT:
            return
        elif self._server:
            self._show_once(f"{event.text}; reconnecting")
        elif waited_ns >= STARTUP_GRACE_NS:
            self._show_once(f"still trying to reach the leader: {event.text}")

    def _on_served(self) -> None:
        server = self._pool.leader
        if self._verbose and (self._shown or server != self._server):
            self._show(f"connected to {server}")
        elif self._shown and self._server and not self._show_attempts:
            self._show("reconnected")
        self._server = server
        self._first_attempt_ns = None
        self._shown.clear()

    def _show_once(self, text: str) -> None:
        if text not in self._shown:
            if len(self._shown) >= RECONNECT_EVENTS_MAX:
                self._shown.clear()
            self._shown.add(text)
            self._show(text)

"""The order in which nodes and clients try the addresses of one host name (Happy Eyeballs, RFC 8305).

Addresses are tried in the resolver's order. The next attempt starts when the previous one fails, or after
`ATTEMPT_DELAY_S`, and the first connection wins. This module opens no sockets, so it works with any event loop.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Protocol

ATTEMPT_DELAY_S: Final = 0.25
"""Delay before the next address is tried in parallel, as recommended by RFC 8305."""


class _Timer(Protocol):
    def cancel(self) -> object: ...


class AddressRace[Error]:
    """The attempts to connect to one host. The caller reports each failure, and calls `stop` once one has succeeded.

    Args:
        call_later: Starts a timer, given its delay in seconds and a callback.
        connect: Starts an attempt, given an IP address. It may report a failure before it returns.
        on_all_failed: Receives the errors in the order of their arrival, once no attempt is left.
    """

    def __init__(
        self,
        call_later: Callable[[float, Callable[[], None]], _Timer],
        connect: Callable[[str], None],
        on_all_failed: Callable[[list[Error]], None],
    ) -> None:
        self.hosts: Sequence[str] = ()
        """The IP addresses, once the race has started."""
        self._call_later = call_later
        self._connect = connect
        self._on_all_failed = on_all_failed
        self._untried: deque[str] = deque()
        self._errors: list[Error] = []
        self._timer: _Timer | None = None

    def start(self, hosts: Sequence[str]) -> None:
        """Try the first of one or more IP addresses."""
        self.hosts = hosts
        self._untried.extend(hosts)
        self._try_next()

    def on_failed(self, error: Error) -> None:
        """Record the failure of an attempt, and start the next one without waiting for its turn."""
        self._errors.append(error)
        if self._untried:
            self._try_next()
        elif len(self._errors) == len(self.hosts):
            self._on_all_failed(self._errors)

    def stop(self) -> None:
        """Start no further attempt. The caller abandons those that are in progress."""
        self._untried.clear()
        self._cancel_timer()

    def _try_next(self) -> None:
        self._cancel_timer()
        host = self._untried.popleft()
        if self._untried:
            self._timer = self._call_later(ATTEMPT_DELAY_S, self._on_timer)
        self._connect(host)

    def _on_timer(self) -> None:
        self._timer = None
        self._try_next()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

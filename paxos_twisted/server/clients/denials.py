"""Deferred denials. A node that is slightly behind may not know of new credentials or permissions yet."""

from collections.abc import Callable, Iterator
from typing import Final, Protocol

from twisted.internet.interfaces import IReactorTime

from paxos_twisted.server.clients.availability import Availability

POLL_DELAYS_S: Final = (0.03, 0.03, 0.06, 0.12, 0.25, 0.5, 1.0)
"""Delays between the checks of whether the node has caught up. They grow to bound the cost of a flood."""


class _Connection(Protocol):
    @property
    def is_open(self) -> bool: ...


def wait_until_current(
    connection: _Connection, availability: Availability, clock: IReactorTime, callback: Callable[[bool], None]
) -> None:
    """Call `callback` with whether the node has applied all writes acknowledged so far, unless `connection` closes.

    An engine without a read index counts as current whenever it is ready.
    """
    is_ready = not availability.not_ready_reason()
    if not is_ready or availability.start_barrier is None:
        callback(is_ready)
    else:
        _poll(connection, clock, availability.start_barrier(), iter(POLL_DELAYS_S), callback)


def _poll(
    connection: _Connection,
    clock: IReactorTime,
    is_current: Callable[[], bool],
    delays: Iterator[float],
    callback: Callable[[bool], None],
) -> None:
    if not connection.is_open:
        return
    if is_current() or (delay_s := next(delays, None)) is None:
        callback(is_current())
    else:
        clock.callLater(delay_s, _poll, connection, clock, is_current, delays, callback)

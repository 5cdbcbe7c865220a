"""Time in our programs: durations are measured on the monotonic clock, which nobody can set.

The wall clock says what date it is, for people and for comparing machines, and nothing else. When it is set back by an
hour, whoever waits by it waits an hour too long. Twisted's reactors do, so every program takes its reactor from
`monotonic_reactor`. `tests/common/test_clock.py` reads all our code for other uses.
"""

import time
from collections.abc import Callable
from typing import Any


def monotonic_reactor(install: Callable[[], object] | None = None) -> Any:
    """The reactor of this process, with timers that follow the monotonic clock.

    Args:
        install: makes the reactor of the process, where the usual one will not do.
    """
    if install is not None:
        install()
    from twisted.internet import reactor as global_reactor  # noqa: PLC0415 - importing it installs one

    reactor: Any = global_reactor
    if reactor.seconds is not time.monotonic:
        assert not reactor.getDelayedCalls(), "timers have been set by the wall clock already"
        reactor.seconds = time.monotonic
    return reactor


def date_ns(monotonic_ns: int) -> int:
    """The date (nanoseconds since 1970) of a moment of the monotonic clock, as the wall clock has it now.

    So two moments are as far apart as they were, whatever was done to the wall clock between them.
    """
    return monotonic_ns + time.time_ns() - time.monotonic_ns()

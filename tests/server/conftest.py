"""Fixtures that give each socket test a private reactor."""

from collections.abc import Callable, Iterator
from time import monotonic

import pytest
from twisted.internet.epollreactor import EPollReactor

from tests.server.helpers import close_reactor

TIMEOUT_S = 20.0


@pytest.fixture
def reactor() -> Iterator[EPollReactor]:
    """Provide a reactor to drive with `pump`, and check that the test leaks no timers."""
    private_reactor = EPollReactor()
    yield private_reactor
    close_reactor(private_reactor)
    leaked_timers = [call for call in private_reactor.getDelayedCalls() if call.active()]
    assert not leaked_timers, f"leaked timers: {leaked_timers}"


@pytest.fixture
def pump(reactor: EPollReactor) -> Callable[[Callable[[], object]], None]:
    """Return a function that iterates the reactor until a condition is true."""

    def iterate_until(condition: Callable[[], object]) -> None:
        deadline = monotonic() + TIMEOUT_S
        while not condition():
            reactor.iterate(0.005)
            assert monotonic() < deadline, "timed out waiting for the condition"

    return iterate_until

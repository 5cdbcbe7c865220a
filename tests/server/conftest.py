"""Fixtures that give each socket test a private reactor."""

from collections.abc import Callable, Iterator
from time import monotonic

import pytest
from twisted.internet.epollreactor import EPollReactor

from tests.server.helpers import close

WAIT_S = 20.0


@pytest.fixture
def reactor() -> Iterator[EPollReactor]:
    """Provide a reactor to drive with `pump`, and check that the test leaks no timers."""
    made = EPollReactor()
    yield made
    close(made)
    left = [call for call in made.getDelayedCalls() if call.active()]
    assert not left, f"timers are left: {left}"


@pytest.fixture
def pump(reactor: EPollReactor) -> Callable[[Callable[[], object]], None]:
    """Return a function that iterates the reactor until a condition is true."""

    def turn_until(condition: Callable[[], object]) -> None:
        deadline = monotonic() + WAIT_S
        while not condition():
            reactor.iterate(0.005)
            assert monotonic() < deadline, "it never came true"

    return turn_until

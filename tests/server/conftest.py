"""A reactor of its own for each test that needs real sockets."""

from collections.abc import Callable, Iterator
from time import monotonic

import pytest
from twisted.internet.epollreactor import EPollReactor

from tests.server.helpers import close

WAIT_S = 20.0
"""A condition that does not come true by then never will."""


@pytest.fixture
def reactor() -> Iterator[EPollReactor]:
    """A reactor that the test turns with `pump`. Timers must be over when the test is."""
    made = EPollReactor()
    yield made
    close(made)
    left = [call for call in made.getDelayedCalls() if call.active()]
    assert not left, f"timers are left: {left}"


@pytest.fixture
def pump(reactor: EPollReactor) -> Callable[[Callable[[], object]], None]:
    """Turn the reactor until something is true."""

    def turn_until(condition: Callable[[], object]) -> None:
        deadline = monotonic() + WAIT_S
        while not condition():
            reactor.iterate(0.005)
            assert monotonic() < deadline, "it never came true"

    return turn_until

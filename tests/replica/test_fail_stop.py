"""Tests that an exception in any entry point of the driver stops the node exactly once."""

from collections.abc import Callable
from typing import Any

import pytest

from paxos_twisted.replica.fail_stop import FailStopDriver

ENTRY_POINTS: dict[str, Callable[[Any], None]] = {
    "on_requests": lambda inputs: inputs.on_requests(b"", [], 0),
    "forward": lambda inputs: inputs.forward(b"", [], 0),
    "on_forwarded": lambda inputs: inputs.on_forwarded(None, is_draining=False),
    "request": lambda inputs: inputs.expedite_decisions(),
    "on_reads": lambda inputs: inputs.on_reads(None),
    "on_message": lambda inputs: inputs.on_message(2, None),
    "on_persisted": lambda inputs: inputs.on_persisted(1),
    "on_tick": lambda inputs: inputs.on_tick(0),
    "on_link": lambda inputs: inputs.on_link(2, None),
    "on_disk": lambda inputs: inputs.on_disk(None),
    "flush": lambda inputs: inputs.flush(),
}


class BrokenDriver:
    """A driver whose methods all raise."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.expediter = self

    def __getattr__(self, name: str) -> Callable[..., None]:
        def fail(*arguments: object) -> None:
            self.calls.append(name)
            raise RuntimeError(name)

        return fail


@pytest.mark.parametrize("method", ENTRY_POINTS)
def test_driver_gets_no_input_after_an_exception(method: str) -> None:
    failures: list[str] = []
    inputs = FailStopDriver(failures.append)
    inputs.driver = driver = BrokenDriver()
    ENTRY_POINTS[method](inputs)
    for entry_point in ENTRY_POINTS.values():
        entry_point(inputs)
    assert (driver.calls, len(failures), inputs.is_stopped) == ([method], 1, True)

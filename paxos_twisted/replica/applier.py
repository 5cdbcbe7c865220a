"""Application of decided commands to the state, and delivery of their results."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from paxos_twisted.common.types import Slot
from paxos_twisted.replica.interfaces import Feeds, Meter
from paxos_twisted.replica.proposal_queue import Entry

if TYPE_CHECKING:
    from paxos_twisted.replica.driver import Driver


class Applier:
    """Executor that applies decided commands within a per-turn cost budget."""

    def __init__(self, driver: "Driver", feeds: Feeds | None, meter: Meter | None, clock: Callable[[], float]) -> None:
        self.price_left = 0
        """Cost that may still be applied in this reactor turn."""
        self.feeds = feeds
        self._driver = driver
        self._meter = meter
        self._clock = clock

    def apply(self) -> None:
        """Apply queued commands until the budget is spent and the queue is within its memory limit."""
        driver = self._driver
        backlog, meter = driver.backlog, self._meter
        if driver.state.seal is not None:
            backlog.clear()
        while backlog.commands and (self.price_left > 0 or backlog.bytes > driver.limits.log_kept_bytes):
            start = self._clock()
            is_first = self.price_left == driver.limits.price_at_once or backlog.bytes > driver.limits.log_kept_bytes
            slot, commands, price = backlog.take(max(self.price_left, 1), is_first=is_first)
            if not commands:
                return
            self.price_left -= price
            results = driver.state.apply(slot, commands)
            if meter is not None:
                meter.on_apply(self._clock() - start)
            self._tell_applied(slot, commands[: len(results)], results)
            if driver.state.seal is not None:
                backlog.clear()  # Commands after a reconfiguration are ignored; clients retry them.
                driver.end_epoch(driver.state.seal)
                return
            backlog.due()

    def _tell_applied(self, slot: Slot, commands: Sequence[Entry], results: Sequence[Any]) -> None:
        """Notify observers, subscribers and clients. A failing observer does not prevent the replies."""
        driver = self._driver
        self.tell_failures()
        if driver.on_applied is not None:
            driver.contain("log", driver.on_applied, slot, commands)
        if self.feeds is not None and self.feeds.is_followed:
            driver.contain("feed", self.feeds.on_applied, commands, results)
        driver.clients.answer(commands, results)

    def tell_failures(self) -> None:
        """Emit an event for each application exception that the state machine has caught."""
        driver = self._driver
        failures = driver.state.failures
        if failures:
            for failure in failures:
                driver.shell.on_event(failure)
            failures.clear()

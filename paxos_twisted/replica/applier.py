"""Decided commands get into the state, and their results to clients and followers."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from paxos_twisted.common.types import Slot
from paxos_twisted.replica.interfaces import Feeds, Meter
from paxos_twisted.replica.proposal_queue import Entry

if TYPE_CHECKING:
    from paxos_twisted.replica.driver import Driver


class Applier:
    """Applies in each turn no more than others can wait for."""

    def __init__(self, driver: "Driver", feeds: Feeds | None, meter: Meter | None, clock: Callable[[], float]) -> None:
        self.price_left = 0
        """Of what may be applied in this turn."""
        self.feeds = feeds
        self._driver = driver
        self._meter = meter
        self._clock = clock

    def apply(self) -> None:
        """Apply what is decided, as far as its price allows in this turn, or its bytes would fill the memory."""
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
                backlog.clear()  # all that is void; clients will repeat it
                driver.end_epoch(driver.state.seal)
                return
            backlog.due()

    def _tell_applied(self, slot: Slot, commands: Sequence[Entry], results: Sequence[Any]) -> None:
        """Tell whoever wants to know what was applied. Whatever goes wrong there, clients get their answers."""
        driver = self._driver
        self.tell_failures()
        if driver.on_applied is not None:
            driver.contain("log", driver.on_applied, slot, commands)
        if self.feeds is not None and self.feeds.is_followed:
            driver.contain("feed", self.feeds.on_applied, commands, results)
        driver.clients.answer(commands, results)

    def tell_failures(self) -> None:
        """Those that the state has contained."""
        driver = self._driver
        failures = driver.state.failures
        if failures:
            for failure in failures:
                driver.shell.on_event(failure)
            failures.clear()

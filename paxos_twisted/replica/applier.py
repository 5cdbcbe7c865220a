"""Execution of decided commands on the state machine, and delivery of their results."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from paxos_twisted.common.types import Slot
from paxos_twisted.replica.interfaces import EventPublisher, LatencyRecorder
from paxos_twisted.replica.proposal_queue import Entry

if TYPE_CHECKING:
    from paxos_twisted.replica.driver import Driver


class Applier:
    """Executor that applies decided commands within a per-turn cost budget."""

    def __init__(
        self,
        driver: "Driver",
        subscriptions: EventPublisher | None,
        metrics: LatencyRecorder | None,
        clock: Callable[[], float],
    ) -> None:
        self.remaining_budget = 0
        """Cost that may still be applied in this reactor turn."""
        self.subscriptions = subscriptions
        self._driver = driver
        self._metrics = metrics
        self._clock = clock

    def apply(self) -> None:
        """Apply queued commands until the budget is spent and the queue is within its memory limit."""
        driver = self._driver
        apply_queue, metrics = driver.apply_queue, self._metrics
        if driver.state.reconfiguration is not None:
            apply_queue.clear()
        while apply_queue.command_count and (
            self.remaining_budget > 0 or apply_queue.size_bytes > driver.limits.log_retention_bytes
        ):
            start = self._clock()
            may_exceed_budget = (
                self.remaining_budget == driver.limits.apply_cost_per_turn
                or apply_queue.size_bytes > driver.limits.log_retention_bytes
            )
            slot, commands, cost = apply_queue.dequeue(
                max(self.remaining_budget, 1), may_exceed_budget=may_exceed_budget
            )
            if not commands:
                return
            self.remaining_budget -= cost
            results = driver.state.apply(slot, commands)
            if metrics is not None:
                metrics.on_apply(self._clock() - start)
            self._notify_applied(slot, commands[: len(results)], results)
            if driver.state.reconfiguration is not None:
                apply_queue.clear()  # Commands after a reconfiguration are ignored; clients retry them.
                driver.end_epoch(driver.state.reconfiguration)
                return
            apply_queue.run_callbacks()

    def _notify_applied(self, slot: Slot, commands: Sequence[Entry], results: Sequence[Any]) -> None:
        """Notify observers, subscribers and clients. A failing observer does not prevent the replies."""
        driver = self._driver
        self.report_failures()
        if driver.on_applied is not None:
            driver.call_guarded("log", driver.on_applied, slot, commands)
        if self.subscriptions is not None and self.subscriptions.has_subscribers:
            driver.call_guarded("subscription", self.subscriptions.on_applied, commands, results)
        driver.clients.send_results(commands, results)

    def report_failures(self) -> None:
        """Emit an event for each application exception that the state machine has caught."""
        driver = self._driver
        failures = driver.state.failures
        if failures:
            for failure in failures:
                driver.host.on_event(failure)
            failures.clear()

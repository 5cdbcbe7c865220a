"""Subclasses of production components that report their actions to the invariant checker."""

import random
import sys
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.records import SnapshotCompleteRecord
from paxos_twisted.protocol.command import Command, Reconfiguration
from paxos_twisted.replica.catch_up.exported_state import make_initial_state
from paxos_twisted.replica.clocks.cluster_clock import ClusterClock
from paxos_twisted.replica.clocks.proposer_time import Proposal, ProposerTimeSource
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import SnapshotBuilder, SnapshotLoader
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted_lab.simulator.checks.invariants import AnyCommand, InvariantError, Invariants
from paxos_twisted_lab.simulator.devices.scheduler import Scheduler
from paxos_twisted_lab.simulator.setup.applications import InjectedError


def check_application_failure(failure: ApplicationFailed) -> None:
    """Raise `InvariantError` for an exception that a node caught, unless the simulator injected it."""
    if isinstance(error := sys.exception(), InvariantError):  # The node is handling a failed simulator check.
        raise error
    if failure.error_type != InjectedError.__name__:
        raise InvariantError(
            "application-error", f"the application raises an exception ({failure.phase}): {failure.text}"
        )


class _SkippedRead(NamedTuple):
    """The result that a logged read would have had on a node where no client awaits it."""

    result: Any


class InstrumentedState(ReplicatedState):
    """A replicated state that reports applied commands and snapshots to the invariant checker.

    It reports only while it belongs to a driver, and not during recovery, between epochs or as a learner's state.
    """

    invariants: Invariants
    """The checker of the epoch in which the state last reported."""

    def __init__(
        self,
        node: NodeId,
        application: StateMachine,
        session_expiry_slots: int,
        *,
        is_ordered: bool,
        limits: Limits,
        watch_application: Callable[[StateMachine], None],
    ) -> None:
        self._watch_application = watch_application
        super().__init__(application, session_expiry_slots, is_ordered=is_ordered, limits=limits)
        self._node = node
        self._ended_epoch: int | None = None
        self._is_reporting = False

    def _attach_application(self) -> None:
        super()._attach_application()
        self._watch_application(self.application)

    def start_reporting(self, invariants: Invariants, snapshot: SnapshotCompleteRecord | None) -> None:
        """Present the state to an epoch's checker as `snapshot`, or as a new one if it came from an earlier epoch."""
        if self.applied != NO_SLOT:
            snapshot = snapshot or make_initial_state(self).snapshot
            invariants.on_installed(self._node, self.applied, snapshot.digest, False)
        self.invariants = invariants
        self._is_reporting = True

    def stop_reporting(self) -> None:
        """Leave the epoch, and report the next one's initial state if this state has applied the reconfiguration."""
        if self.reconfiguration is not None:
            self.report_export(self.applied, make_initial_state(self).snapshot.digest)
        self._is_reporting = False

    def apply(self, slot: Slot, commands: list[AnyCommand], *args: Any) -> list[Any]:  # type: ignore[override]
        if not self._is_reporting:
            return super().apply(slot, commands, *args)
        if slot != self.applied + 1:  # The production code asserts this, which would end the run as a crash.
            raise InvariantError(
                "apply-order", f"node {self._node} applies slot {slot} after {self.applied}", slots=[slot]
            )
        results = super().apply(slot, commands, *args)
        for failure in self.failures:  # Report the exception instead of the wrong result that it causes.
            check_application_failure(failure)
        total = self.commands_applied + self.duplicates + self.noops + self.slots_from_snapshot
        if total != self.applied + 1:
            raise InvariantError(
                "apply-order", f"node {self._node} has counted {total} commands in {self.applied + 1} slots"
            )
        applied = commands[: len(results)]
        self._check_end_of_log(slot, applied)
        observed = [result.result if type(result) is _SkippedRead else result for result in results]
        self.invariants.on_applied(self._node, slot, applied, observed)
        return [None if type(result) is _SkippedRead else result for result in results]

    def _apply_command(self, position: Slot, command: Command[Any], execute: Callable[[Any, int], Any]) -> Any:
        """Repeat a read that was skipped, because the checker needs its result. The driver does not receive it."""
        result = super()._apply_command(position, command, execute)
        if result is not None or not self._is_reporting or self.is_awaited(command.client):
            return result
        if type(command.op) not in self.application.read_types:
            return result
        is_awaited, self.is_awaited = self.is_awaited, lambda client: True
        result = super()._apply_command(position, command, execute)
        self.is_awaited = is_awaited
        self.commands_applied -= 1
        return _SkippedRead(result)

    def _check_end_of_log(self, first: Slot, commands: Sequence[object]) -> None:
        for slot, command in enumerate(commands, first):
            if self._ended_epoch == self.epoch:
                raise InvariantError(
                    "apply-order", f"node {self._node} applies slot {slot} after the reconfiguration", slots=[slot]
                )
            if type(command) is Reconfiguration and command.epoch == self.epoch:
                self._ended_epoch = self.epoch

    def begin_snapshot(self) -> SnapshotBuilder:
        if self._is_reporting:
            self.invariants.on_snapshot_started(self._node, list(self.tables().values()))
        return super().begin_snapshot()

    def report_export(self, slot: Slot, digest: str) -> None:
        """Report a snapshot from which a node may start a new log."""
        self.invariants.on_snapshot_exported(self._node, slot, digest)

    def install_from(self, loader: SnapshotLoader) -> None:
        super().install_from(loader)
        if self._is_reporting:
            self.invariants.on_installed(self._node, loader.slot, loader.digest, True)


TIMESTAMP_ERROR_MS_MAX = 30_000
"""The maximum timestamp error that clock drift can explain within one run."""


class SkippingClusterClock(ClusterClock):
    """A cluster clock that includes the time that a test has skipped, without the doubts that a real step raises."""

    def __init__(self, scheduler: Scheduler, *args: Any) -> None:
        super().__init__(*args)
        self._scheduler = scheduler

    def __call__(self) -> int:
        return super().__call__() + self._scheduler.skipped_ms


class InstrumentedProposerTime(ProposerTimeSource):
    """A proposer clock that checks timestamps and registers the node's own proposals as valid requests."""

    def __init__(
        self,
        application: StateMachine,
        cluster_clock: ClusterClock,
        rng: random.Random,
        invariants: Invariants,
        true_ms: Callable[[], int],
    ) -> None:
        super().__init__(application, cluster_clock, rng)
        self._true_ms = true_ms
        self._invariants = invariants

    def stamp(self, raw: bytes, command: Command[Any]) -> Proposal:
        error_ms = self.cluster_clock() - self._true_ms()
        # A node that knows no agreed time uses the earliest reading, which may be behind but never ahead [rule 85].
        may_be_behind = self.cluster_clock.get_agreed_time_ms() is None
        if error_ms > TIMESTAMP_ERROR_MS_MAX or (error_ms < -TIMESTAMP_ERROR_MS_MAX and not may_be_behind):
            raise InvariantError("timestamp-accuracy", f"the timestamp of {command!r} is off by {error_ms} ms")
        return super().stamp(raw, command)

    def poll_due(self, now_ms: int, session_start: Slot, applied: int = 0, pending_count: int = 0) -> list[Proposal]:
        proposals = super().poll_due(now_ms, session_start, applied, pending_count)
        for raw, _ in proposals:
            self._invariants.on_request(raw)
        return proposals

"""The shipped state and time of a replica; what they do is shown to the invariants."""

import random
from collections.abc import Callable
from typing import Any

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.protocol.command import Command
from paxos_twisted.replica.cluster_clock import AgreedTime
from paxos_twisted.replica.proposer_time import Proposal, ProposerTime
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.replicated_state import Assembly, Picture, ReplicatedState
from paxos_twisted_lab.simulator.invariants import AnyCommand, Invariants, Violation


class WatchedState(ReplicatedState):
    """The shipped replicated state; whatever it applies or installs is shown to the invariants."""

    def __init__(
        self,
        node: NodeId,
        invariants: Invariants,
        application: Application,
        session_expiry_slots: int,
        *,
        is_ordered: bool,
        limits: Limits,
    ) -> None:
        super().__init__(application, session_expiry_slots, is_ordered=is_ordered, limits=limits)
        self._node = node
        self._invariants = invariants
        self.is_serving = False
        """The start-up is over: a snapshot that is installed now came from a peer."""

    def apply(self, slot: Slot, commands: list[AnyCommand]) -> list[Any]:  # type: ignore[override]
        """As in the base class."""
        results = super().apply(slot, commands)
        counted = self.commands_applied + self.duplicates + self.noops + self.from_snapshot
        if counted != self.applied + 1:
            raise Violation(f"ADU: node {self._node} has counted {counted} commands in {self.applied + 1} slots")
        self._invariants.on_applied(self._node, slot, commands[: len(results)], results)
        return results

    def photograph(self) -> Picture:
        """As in the base class."""
        self._invariants.on_photograph(self._node, list(self.tables().values()))
        return super().photograph()

    def take_over(self, assembly: Assembly) -> None:
        """As in the base class."""
        super().take_over(assembly)
        self._invariants.on_installed(self._node, assembly.slot, assembly.digest, self.is_serving)


STAMP_WRONG_MS = 30_000
"""What clocks that run fast or slow may add up to in a run."""


class WatchedTime(ProposerTime):
    """The shipped one; what the node proposes by itself counts as asked for."""

    def __init__(
        self,
        application: Application,
        date: AgreedTime,
        rng: random.Random,
        invariants: Invariants,
        true_ms: Callable[[], int],
    ) -> None:
        super().__init__(application, date, rng)
        self._true_ms = true_ms
        self._invariants = invariants

    def stamp(self, command: Command[Any]) -> Proposal:
        """As in the base class."""
        wrong_ms = self.date() - self._true_ms()
        if abs(wrong_ms) > STAMP_WRONG_MS:
            raise Violation(f"TIME: {command!r} is stamped with a date that is {wrong_ms} ms off")
        return super().stamp(command)

    def due(self, now_ms: int, applied: Slot) -> list[Proposal]:
        """As in the base class."""
        proposals = super().due(now_ms, applied)
        for raw, _ in proposals:
            self._invariants.on_request(raw)
        return proposals

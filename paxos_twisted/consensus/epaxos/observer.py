"""The interface through which a recorder follows a replica's instances."""

from collections.abc import Sequence
from typing import Protocol

from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.proposal import Proposal, ProposalStep


class InstanceObserver(Protocol):
    """A listener for changes to a replica's in-memory state. It must not modify its arguments."""

    def on_reset(self) -> None:
        """Discard earlier observations, because observation has just started or a snapshot was installed."""

    def on_changed(self, instance: Instance) -> None:
        """Observe a vote, a promise or a commit."""

    def on_step(self, proposal: Proposal, step: ProposalStep) -> None:
        """Observe the command leader's next step, before it is taken."""

    def on_executed(self, component: Sequence[Instance]) -> None:
        """Observe a strongly connected component, in execution order."""

"""Mutants of request forwarding. The rules apply to all leader-based engines."""

from typing import Any

from paxos_twisted.protocol.forwarding import UNAVAILABLE, ForwardRejected
from paxos_twisted.replica.requests.forwarding import Forwarder
from paxos_twisted_lab.simulator.mutation import mutant


@mutant(
    "forward-lost-as-rejected",
    "A follower that loses track of a forwarded command reports an unknown outcome.",
    scenario="forwarder-isolated",
    caught_by={"linearizability"},
)
def _forward_lost_as_rejected(patch: Any) -> None:
    """Report that a forwarded command was not applied when the leader stops responding."""

    def mutated(self: Forwarder, run: Any, cause: str) -> None:
        self.on_rejected(ForwardRejected(self._leader, run.run_id, UNAVAILABLE, cause))

    patch(Forwarder, "_abandon", mutated)

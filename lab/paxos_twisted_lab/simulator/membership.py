"""The global view of a simulated cluster's membership across epochs."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.node_metadata import Standing, has_taken_over
from paxos_twisted.protocol.command import Seal
from paxos_twisted_lab.simulator.invariants import Violation

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster


class Membership:
    """Checker for membership changes.

    A reconfiguration ends each epoch. All nodes must apply the same one, and only the members that it names may
    participate in the next epoch.
    """

    def __init__(self, cluster: "Cluster") -> None:
        self.epochs = [cluster.invariants]
        """The invariant checker of each epoch. They share the set of client requests and the reference model."""
        self.seals: list[Seal] = []
        """The reconfiguration that ended each past epoch."""
        self.wishes: list[Sequence[NodeId]] = []
        """The memberships requested in the current epoch, any of which may still be decided."""
        self._arrived: set[str] = set()  # Storage IDs that have entered the current epoch.
        self._cluster = cluster

    @property
    def epoch(self) -> int:
        """The current epoch number."""
        return len(self.seals)

    def on_sealed(self, seal: Seal) -> None:
        """Start the next epoch, or check that a replica applied the same reconfiguration as the others."""
        cluster = self._cluster
        if seal.epoch == self.epoch:
            cluster.note(lambda: f"epoch {seal.epoch + 1} begins: {seal!r}")
            members = sorted(seat.node for seat in seal.members)
            after = cluster.subject.invariants(members, cluster.model, cluster.workload.application(), cluster.settings)
            after.go_on(cluster.invariants)
            self.wishes, self._arrived = [], set()
            self.epochs.append(after)
            cluster.invariants = after
            self.seals.append(seal)
            cluster.model.application.format = seal.format
            for node in cluster.ids:
                if node not in members:
                    cluster.banned.add(node)
                    cluster.allowed_stops.add(node)
        elif self.seals[seal.epoch] != seal:
            one, other = ([seat.node for seat in each.members] for each in (seal, self.seals[seal.epoch]))
            raise Violation(f"AGR: epoch {seal.epoch} ends with two different seals, for the nodes {one} and {other}")

    def entered(self, node: NodeId, standing: Standing, slot: Slot) -> None:
        """Observe that a node has durably entered an epoch with the state at `slot`."""
        cluster = self._cluster
        cluster.note(lambda: f"node {node} enters epoch {standing.epoch}")
        if standing.epoch == self.epoch:
            self._arrived.add(cluster.disk(node).identity)
        if standing.is_member:
            seats = self.seals[standing.epoch - 1].members if standing.epoch else ()
            if (node, cluster.disk(node).identity) not in [(seat.node, seat.identity) for seat in seats]:
                raise Violation(f"AGR: node {node} takes part in epoch {standing.epoch}, and no seal has let it in")
            self.epochs[standing.epoch].view(node).snapshot = slot
            cluster.banned.discard(node)

    def is_changing(self) -> bool:
        """Return whether a membership change is decided but not yet complete by the criterion of `paxosctl member`."""
        if not self.seals:
            return False
        return not has_taken_over([seat.identity for seat in self.seals[-1].members], self._arrived)

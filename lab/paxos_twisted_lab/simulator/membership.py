"""Who the members of a simulated cluster are, epoch by epoch, as an observer of all nodes knows it."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.node_metadata import Standing, has_taken_over
from paxos_twisted.protocol.command import Seal
from paxos_twisted_lab.simulator.invariants import Violation

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster


class Membership:
    """Each seal ends an epoch. All nodes must apply the same one, and only whom it names may take part afterwards."""

    def __init__(self, cluster: "Cluster") -> None:
        self.epochs = [cluster.invariants]
        """Of each epoch the evidence. What clients have asked for and were told is the same in all."""
        self.seals: list[Seal] = []
        """What has ended each epoch."""
        self.wishes: list[Sequence[NodeId]] = []
        """The members that were asked for in the newest epoch: each of these may still be decided."""
        self._arrived: set[str] = set()  # the data directories that have got to the newest epoch
        self._cluster = cluster

    @property
    def epoch(self) -> int:
        """The newest one."""
        return len(self.seals)

    def on_sealed(self, seal: Seal) -> None:
        """A replica has applied a seal."""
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
        """The disk of a node is in another epoch, and has the state after this slot."""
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
        """Whether the members have changed, and `paxosctl members` would not yet say that it is done."""
        if not self.seals:
            return False
        return not has_taken_over([seat.identity for seat in self.seals[-1].members], self._arrived)

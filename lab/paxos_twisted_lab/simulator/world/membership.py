"""The global view of a simulated cluster's membership across epochs."""

from collections.abc import Sequence

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus import node_metadata
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol.command import MemberInfo, Reconfiguration
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted_lab.simulator.checks.invariants import InvariantError, Invariants, StopChecker
from paxos_twisted_lab.simulator.checks.model import ReferenceModel
from paxos_twisted_lab.simulator.devices.disk import make_initial_storage_id
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.tracing.message_trace import Tracer


class MembershipTracker:
    """Checker for membership changes.

    A reconfiguration ends each epoch. All nodes must apply the same one, and only the members that it names may
    participate in the next epoch.
    """

    def __init__(self, spec: ClusterSpec, model: ReferenceModel, stops: StopChecker, tracer: Tracer) -> None:
        self._spec = spec
        self._model = model
        self._stops = stops
        self._tracer = tracer
        self.invariants = self._make_checker(spec.ids)
        """The invariant checker of the latest epoch."""
        self.banned: set[NodeId] = set()
        """Nodes that were removed, or whose disk was lost or rolled back. They may run, but peers must ignore them."""
        self.epochs = [self.invariants]
        """The invariant checker of each epoch. They share the set of client requests and the reference model."""
        self.reconfigurations: list[Reconfiguration] = []
        """The reconfiguration that ended each past epoch."""
        self.requested: list[Sequence[MemberInfo]] = []
        """The memberships requested in the current epoch, any of which may still be decided."""
        self._entered_storage_ids: set[str] = set()  # Storage IDs that have entered the current epoch.

    def _make_checker(self, members: Sequence[NodeId]) -> Invariants:
        spec = self._spec
        return spec.adapter.make_invariants(
            members, self._model, spec.workload.make_application(), spec.engine_settings
        )

    @property
    def epoch(self) -> int:
        """The current epoch number."""
        return len(self.reconfigurations)

    def get_members(self, epoch: int) -> Sequence[MemberInfo]:
        """Return the members of an epoch with their storage IDs."""
        if epoch:
            return self.reconfigurations[epoch - 1].members
        return [MemberInfo(node, "", "", make_initial_storage_id(node)) for node in self._spec.ids]

    def on_reconfiguration(self, reconfiguration: Reconfiguration) -> None:
        """Start the next epoch, or check that a replica applied the same reconfiguration as the others."""
        if reconfiguration.epoch == self.epoch:
            self._tracer.log(lambda: f"epoch {reconfiguration.epoch + 1} begins: {reconfiguration!r}")
            members = sorted(member.node for member in reconfiguration.members)
            next_checker = self._make_checker(members)
            next_checker.inherit_from(self.invariants)
            self.requested = []
            self._entered_storage_ids = set()
            self.epochs.append(next_checker)
            self.invariants = next_checker
            self.reconfigurations.append(reconfiguration)
            self._model.enter_epoch(reconfiguration.format, reconfiguration.application_version)
            for node in self._spec.ids:
                if node not in members:
                    self.banned.add(node)
                    self._stops.allowed.add(node)
        elif self.reconfigurations[reconfiguration.epoch] != reconfiguration:
            actual, expected = (
                [member.node for member in command.members]
                for command in (reconfiguration, self.reconfigurations[reconfiguration.epoch])
            )
            raise InvariantError(
                "agreement",
                f"epoch {reconfiguration.epoch} ends with two different reconfigurations, to "
                f"nodes {actual} and {expected}",
            )

    def on_epoch_entered(self, node: NodeId, storage_id: str, metadata: NodeMetadata, slot: Slot) -> None:
        """Observe that a node has durably entered an epoch with the state at `slot`."""
        self._tracer.log(lambda: f"node {node} enters epoch {metadata.epoch}")
        if metadata.epoch == self.epoch:
            self._entered_storage_ids.add(storage_id)
        if metadata.is_member:
            members = self.reconfigurations[metadata.epoch - 1].members if metadata.epoch else ()
            if (node, storage_id) not in [(member.node, member.storage_id) for member in members]:
                raise InvariantError(
                    "agreement",
                    f"node {node} participates in epoch {metadata.epoch}, but no reconfiguration admitted it",
                )
            self.banned.discard(node)
        # A copied directory also has the state, although it becomes a member only when its peers confirm it.
        if (node, storage_id) in metadata.initial_members:
            self.epochs[metadata.epoch].view(node).snapshot = slot

    def on_disk_read(self, node: NodeId, disk: RecoveryResult) -> None:
        """Pass the contents of a member's disk to the checker of the epoch that they belong to."""
        if (node, disk.storage_id) in disk.metadata.initial_members:
            repairs_damage = ENGINES[self._spec.adapter.name].repairs_damage
            self.epochs[disk.metadata.epoch].on_disk_read(node, disk, repairs_damage=repairs_damage)

    @property
    def completed(self) -> list[Reconfiguration]:
        """The reconfigurations whose epoch a quorum of the new members has entered."""
        return self.reconfigurations[:-1] if self.is_changing() else self.reconfigurations

    def is_changing(self) -> bool:
        """Return whether a membership change is decided but not yet complete by the criterion of `paxosctl member`."""
        if not self.reconfigurations:
            return False
        return not node_metadata.has_quorum_joined(
            [member.storage_id for member in self.reconfigurations[-1].members], self._entered_storage_ids
        )

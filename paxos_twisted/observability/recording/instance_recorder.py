"""Recording of EPaxos instances for the web UI.

Quorums, paths and execution order are copied from the engine, so the player never has to reproduce its decisions.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.messages import PREACCEPTED, Deps
from paxos_twisted.consensus.epaxos.proposal import Proposal, ProposalStep
from paxos_twisted.consensus.epaxos.quorums import fast_quorum
from paxos_twisted.consensus.epaxos.replica import EPaxos

RESET_SLOTS_MAX: Final = 8
"""The number of existing instances per command leader that are recorded after a reset."""


class PreAcceptTally(msgspec.Struct, frozen=True):
    """The PreAccept replies that a command leader has counted, and its conclusion."""

    step: ProposalStep
    fast_quorum: int
    recipients: tuple[NodeId, ...]
    """The peers to which the PreAccept was sent."""
    awaited: tuple[NodeId, ...]
    """The recipients that are still expected to reply."""
    replies: dict[NodeId, tuple[Deps, int]]
    """The `(deps, seq)` of each reply."""


class RecordedInstance(msgspec.Struct, frozen=True, omit_defaults=True):
    """One node's state for an instance."""

    leader: NodeId
    replica: int
    slot: int
    status: int
    deps: Deps
    seq: int
    command: str
    ballot: int = 0
    is_noop: bool = False
    minimum_deps: tuple[int, ...] = ()
    """For a pre-accept that changes `deps`, the dependencies that the node requires regardless of interference."""
    tally: PreAcceptTally | None = None
    component: str = ""
    """On execution, the name of the first instance in its strongly connected component."""


class InstanceChange(msgspec.Struct, frozen=True):
    """A change to an instance on one node. If `instance` is None, the node's earlier changes are obsolete."""

    t: int
    node: NodeId
    epoch: int
    instance: RecordedInstance | None


def describe_count(instance: Instance) -> str:
    """Describe an instance's commands without revealing their contents."""
    return "1 command" if instance.count == 1 else f"{instance.count} commands"


class InstanceRecorder:
    """An `InstanceObserver` that converts one replica's activity into `InstanceChange` entries.

    Args:
        engine: The observed replica.
        epoch: The replica's epoch. Instance numbering restarts in each epoch.
        now: Returns the timestamp for a change.
        emit: Receives each change.
        describe: Describes the commands of an instance.
    """

    def __init__(
        self,
        engine: EPaxos,
        epoch: int,
        now: Callable[[], int],
        emit: Callable[[InstanceChange], None],
        describe: Callable[[Instance], str] = describe_count,
    ) -> None:
        self._engine = engine
        self._epoch = epoch
        self._now = now
        self._emit = emit
        self._describe = describe

    def on_reset(self) -> None:
        """Record a reset, followed by the latest instances."""
        self._emit(InstanceChange(self._now(), self._engine.node, self._epoch, None))
        for log in self._engine.instances.logs:
            for slot in range(log.highest + 1 - RESET_SLOTS_MAX, log.highest + 1):
                if slot in log.entries:
                    self._record(log.entries[slot])

    def on_changed(self, instance: Instance) -> None:
        """Record a vote, a promise or a commit."""
        has_added_deps = instance.status == PREACCEPTED and not instance.bal and instance.deps != instance.init_deps
        self._record(instance, minimum_deps=tuple(self._engine.index.promised) if has_added_deps else ())

    def on_step(self, proposal: Proposal, step: ProposalStep) -> None:
        """Record the tally, up to the moment at which the command leader chooses a path."""
        if not proposal.is_accepting:
            engine = self._engine
            recipients = engine.peers if proposal.is_broadcast else proposal.recipients
            tally = PreAcceptTally(
                step, fast_quorum(engine.n), recipients, proposal.awaited_peers(), dict(proposal.pre_accepts)
            )
            self._record(proposal.instance, tally=tally)

    def on_executed(self, component: Sequence[Instance]) -> None:
        """Record the execution of a strongly connected component."""
        for instance in component:
            self._record(instance, component=f"{component[0].replica}.{component[0].slot}")

    def _record(self, instance: Instance, **details: Any) -> None:
        recorded = RecordedInstance(
            leader=self._engine.members[instance.replica],
            replica=instance.replica,
            slot=instance.slot,
            status=instance.status,
            deps=instance.deps,
            seq=instance.seq,
            command=self._describe(instance) if instance.body else "",
            ballot=instance.bal,
            is_noop=instance.is_noop,
            **details,
        )
        self._emit(InstanceChange(self._now(), self._engine.node, self._epoch, recorded))

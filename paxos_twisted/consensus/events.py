"""Events that engines emit for logs, metrics and traces. The protocols do not depend on them."""

import msgspec

from paxos_twisted.common.types import Label, NodeId, Round, Slot
from paxos_twisted.statemachine.failures import ApplicationFailed


class LeaderChangeCause(Label):
    """The reason a node follows another leader, or none."""

    START = "start"
    SUSPECT = "suspect"
    RESTORE = "restore"
    HANDOVER = "handover"
    ROUND = "round"
    """A higher round was seen."""
    QUORUM = "quorum"
    """The leader reaches no quorum that can vote, or its proposals are not decided."""
    DISK_FULL = "disk-full"
    DISK_SLOW = "disk-slow"


class StepDownCause(Label):
    """The reason a leader steps down."""

    ROUND = "round"
    """A higher round or view was seen."""
    QUORUM = "quorum"
    """The leader reaches no quorum that can vote, or its proposals are not decided."""
    DISK_FULL = "disk-full"
    DISK_SLOW = "disk-slow"
    REQUESTED = "requested"
    STOPPING = "stopping"
    RECONFIGURED = "reconfigured"
    """The epoch has ended, so the peers do not need to hold an election."""

    @property
    def is_handover(self) -> bool:
        """Whether the leader could have continued."""
        return self in (StepDownCause.REQUESTED, StepDownCause.STOPPING, StepDownCause.RECONFIGURED)


class SuspicionCause(Label):
    """The reason the failure detector suspects a node."""

    TIMEOUT = "timeout"
    LINK = "link"
    """The connection was lost and reconnection was refused."""


class Phase1Outcome(Label):
    """The way in which phase 1 ended."""

    QUORUM = "quorum"
    TIMEOUT = "timeout"
    PREEMPTED = "preempted"


class LeaderChanged(msgspec.Struct, frozen=True, tag=True):
    """This node now follows `leader`, which is `NO_NODE` if the leader was lost."""

    leader: NodeId
    rnd: Round
    cause: LeaderChangeCause
    unresponsive_ms: int = 0
    """Time since the last contact with the lost leader."""


class Suspected(msgspec.Struct, frozen=True, tag=True):
    """The failure detector suspects `node`."""

    node: NodeId
    cause: SuspicionCause
    unresponsive_ms: int = 0
    """Time since the node's last reply."""


class Restored(msgspec.Struct, frozen=True, tag=True):
    """A suspected node has replied. `delay_ms` is the failure detector's new timeout."""

    node: NodeId
    delay_ms: int


class CampaignStarted(msgspec.Struct, frozen=True, tag=True):
    """This node has started a pre-vote, without incrementing its round."""


class Phase1Started(msgspec.Struct, frozen=True, tag=True):
    """This node has started phase 1 of round `rnd` for all slots from `slot` onward."""

    rnd: Round
    slot: Slot


class Phase1Ended(msgspec.Struct, frozen=True, tag=True):
    """Phase 1 of `rnd` has ended. On success, slots up to `bound` are re-proposed, `noops` of them as no-ops."""

    rnd: Round
    outcome: Phase1Outcome
    bound: Slot
    noops: int


class ReproposalFinished(msgspec.Struct, frozen=True, tag=True):
    """All slots that the new leader had to re-propose after phase 1 are decided."""

    rnd: Round


class SlotSkipped(msgspec.Struct, frozen=True, tag=True):
    """The leader has left a gap at `slot`, as `--skip-slots` requested."""

    slot: Slot


class SteppedDown(msgspec.Struct, frozen=True, tag=True):
    """This node is no longer the leader."""

    rnd: Round
    cause: StepDownCause


class RecordRepaired(msgspec.Struct, frozen=True, tag=True):
    """Corrupt log records are repaired: the values up to `slot` are known again."""

    slot: Slot


class StateDiverged(msgspec.Struct, frozen=True, tag=True):
    """The states of `node` and this node differ at the same slot, which is a safety violation."""

    node: NodeId
    slot: Slot
    tables: tuple[str, ...] = ()
    """The names of the tables that differ. The table "sessions" holds the results of recent commands."""


class ViewChangeRequested(msgspec.Struct, frozen=True, tag=True):
    """Primary-backup: this node has requested a new view with itself as the primary."""

    view_number: int
    backups: tuple[NodeId, ...]


class ViewChanged(msgspec.Struct, frozen=True, tag=True):
    """Primary-backup: a new view is active, in which `primary` commits what it and all `backups` have stored."""

    view_number: int
    primary: NodeId
    backups: tuple[NodeId, ...]
    """The backups, in order of succession."""


class SplitBrainDetected(msgspec.Struct, frozen=True, tag=True):
    """Primary-backup in no-partitions mode: two primaries have committed different commands.

    This node committed the slots from `slot` to `adu`, which are missing on `node`, the primary of a later view. This
    node stops participating.
    """

    node: NodeId
    slot: Slot
    adu: Slot


class RecoveryStarted(msgspec.Struct, frozen=True, tag=True):
    """EPaxos: this node has started to recover instance `(replica, slot)` in `ballot`."""

    replica: int
    slot: Slot
    ballot: int


class InstanceRecovered(msgspec.Struct, frozen=True, tag=True):
    """EPaxos: a recovery led by this node has committed an instance."""

    replica: int
    slot: Slot
    outcome: str
    """Either "commands" or "noop"."""


class JoinPending(msgspec.Struct, frozen=True, tag=True):
    """This node cannot participate yet, for the given human-readable `reason`."""

    reason: str


class Joined(msgspec.Struct, frozen=True, tag=True):
    """All peers have admitted this node, either at bootstrap or after verifying a copied data directory."""


class PeerRejected(msgspec.Struct, frozen=True, tag=True):
    """This node has rejected peer `node`, for the given human-readable `reason`."""

    node: NodeId
    reason: str


class NodeFenced(msgspec.Struct, frozen=True, tag=True):
    """This node is permanently excluded from consensus, for example because it has lost durable state."""

    reason: str


Event = (
    LeaderChanged
    | Suspected
    | Restored
    | CampaignStarted
    | Phase1Started
    | Phase1Ended
    | ReproposalFinished
    | SlotSkipped
    | SteppedDown
    | RecordRepaired
    | StateDiverged
    | ViewChangeRequested
    | ViewChanged
    | SplitBrainDetected
    | RecoveryStarted
    | InstanceRecovered
    | ApplicationFailed
    | JoinPending
    | Joined
    | PeerRejected
    | NodeFenced
)

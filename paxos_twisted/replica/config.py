"""The values from which a replica is built: its settings and the contents of its data directory."""

from collections.abc import Mapping
from typing import cast

import msgspec

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import Engine, PartialOrderEngine
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.records import ReplayChecksum, SnapshotCompleteRecord


class ReplicaConfig(msgspec.Struct, frozen=True):
    """The settings of one replica for one epoch."""

    node: NodeId
    addresses: Mapping[NodeId, str]
    """The client address (`host:port`) of each member."""
    snapshot_interval_slots: int
    limits: Limits = LIMITS

    @property
    def peers(self) -> tuple[NodeId, ...]:
        """The IDs of the other members, in ascending order."""
        return tuple(sorted(peer for peer in self.addresses if peer != self.node))


class RecoveredState(msgspec.Struct, frozen=True):
    """The state that was restored from a data directory. The defaults describe an empty one."""

    engine: Engine
    """The consensus engine, restored from the log."""
    snapshot: SnapshotCompleteRecord | None = None
    """The durable snapshot of this epoch, if any."""
    floor: Slot = NO_SLOT
    """Highest slot that may have been compacted out of the log."""
    last_record: int = 0
    """Sequence number of the last record in the log."""
    storage_id: str = ""
    """Random ID of the data directory."""
    file_id: str = ""
    """File system identity of the database, or "" if unavailable."""
    metadata: NodeMetadata = msgspec.field(default_factory=NodeMetadata)
    is_epoch_transition: bool = False
    """True if this process wrote `metadata` while switching epochs, False after a restart."""
    replay_checksum: ReplayChecksum | None = None
    """The checksum that replaying the log must reproduce, if one was stored."""
    has_records: bool = False
    """Whether the log has readable records, which the state includes only once the engine has run."""
    has_lost_records: bool = False
    """Whether the log has corrupt records, at which the replay may stop."""

    @property
    def partial_order_engine(self) -> PartialOrderEngine | None:
        """The engine if it has no total order and so stores its own state in snapshots, and otherwise None."""
        return cast(PartialOrderEngine, self.engine) if hasattr(self.engine, "snapshot_state") else None

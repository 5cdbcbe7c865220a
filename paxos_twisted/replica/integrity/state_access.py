"""The one place that decides whether the replicated state may leave the node.

`StateAccess` derives a `StateStatus` from the replica's components, and `PERMITTED_OUTLETS` says what each status
permits. Code that sends or stores anything derived from application data must ask it first. Positions and sizes,
such as the applied slot, and the commands themselves are always available.
"""

from collections.abc import Mapping
from typing import Final

from paxos_twisted.common.types import NO_SLOT, Label, NodeId, Slot, StateStatus
from paxos_twisted.replica.catch_up.snapshot_store import SnapshotStore
from paxos_twisted.replica.config import RecoveredState
from paxos_twisted.replica.durability.join_guard import JoinGuard
from paxos_twisted.replica.integrity.divergence import DivergenceDetector
from paxos_twisted.replica.integrity.replay_check import ReplayVerifier
from paxos_twisted.statemachine.replicated_state import ReplicatedState

REPLAYING_REASON: Final = "the node is replaying its log"
LOADING_REASON: Final = "the node is loading a snapshot"


class Outlet(Label):
    """A way in which the state leaves the process."""

    REPLY = "reply"
    """The result of a command, including the cached result for a retry."""
    READ = "read"
    """A linearizable or stale read that bypasses the log."""
    WATCH = "watch"
    """The events of a subscription or an etcd watch."""
    METRICS = "metrics"
    """The metrics that the application declares."""
    DIGEST = "digest"
    """The hash by which peers and operators compare states."""
    LOG = "log"
    """Applied commands with the checksums of their effects, for learners and archives."""
    STORED_SNAPSHOT = "stored-snapshot"
    """A snapshot in this node's data directory, which replaces the log."""
    PEER_SNAPSHOT = "peer-snapshot"
    """A copy for a member or a learner, which obtains the later commands from the cluster."""
    BACKUP = "backup"
    """A backup that a quorum confirms to be current."""
    STALE_BACKUP = "stale-backup"
    """A backup without that confirmation, after which the operator may delete the data directory."""


_ALL: Final = frozenset(Outlet)
_WITHOUT_ENGINE: Final = frozenset({Outlet.METRICS, Outlet.DIGEST, Outlet.LOG, Outlet.PEER_SNAPSHOT})

PERMITTED_OUTLETS: Final[Mapping[StateStatus, frozenset[Outlet]]] = {
    # The state is known to be wrong. A copy would spread the error, but the digest helps to diagnose it.
    StateStatus.DIVERGED: frozenset({Outlet.DIGEST}),
    # Changed application code may have replayed the log with other results than the clients were given. A read would
    # contradict those results, and a stored snapshot would make the difference permanent. While a snapshot is loaded,
    # the tables are empty.
    StateStatus.UNVERIFIED: frozenset(),
    # The snapshot was unreadable, so a read or a copy would lack the acknowledged writes that it held.
    StateStatus.LOST: frozenset(),
    # Members may depend on these nodes to enter the next epoch. Suppose that a change removes the only nodes that have
    # applied it. If they refused to send their state, the new members could never start [rule 38].
    # A stale backup of an unreplayed log would lack the commands in that log, and replaying it would run the engine on
    # a node that must not participate. `paxosctl force-new-cluster` reads such a log offline instead.
    StateStatus.UNREPLAYED: _WITHOUT_ENGINE,
    StateStatus.EMPTY: _WITHOUT_ENGINE,
    StateStatus.DETACHED: _WITHOUT_ENGINE | {Outlet.STALE_BACKUP},
    # A copy would break the tie arbitrarily, and not serving would let one wrong node stop a correct one.
    StateStatus.DISPUTED: _ALL - {Outlet.PEER_SNAPSHOT, Outlet.BACKUP, Outlet.STALE_BACKUP},
    # The data directory may hold decided commands that the state lacks. An operator who took a backup now and then
    # deleted the directory could destroy their last copy.
    StateStatus.INCOMPLETE: _ALL - {Outlet.STALE_BACKUP},
    StateStatus.VERIFIED: _ALL,
}


class StateUnavailableError(Exception):
    """The status of the state does not permit the request. The message is meant for the operator."""


class StateAccess:
    """Guard of one replica's state. An answer holds only until the replica's next input."""

    def __init__(
        self,
        node: NodeId,
        recovered: RecoveredState,
        state: ReplicatedState,
        *,
        join_guard: JoinGuard,
        verifier: ReplayVerifier,
        snapshots: SnapshotStore,
        divergence: DivergenceDetector,
    ) -> None:
        self.recovered_slot: Slot | None = None if recovered.has_records or recovered.has_lost_records else NO_SLOT
        """The slot from which the state includes all decisions in the data directory. The driver sets it once known."""
        self._node = node
        self.has_lost_records = recovered.has_lost_records
        self._state = state
        self._join_guard = join_guard
        self._verifier = verifier
        self._snapshots = snapshots
        self._divergence = divergence

    @property
    def status(self) -> StateStatus:
        """The current status. It is derived on each access, so that no component has to announce a change."""
        is_participating = self._join_guard.is_participating
        applied = self._state.applied
        if self._state.is_discarded:  # It has no status of its own, because release 0.6.0 could not decode one.
            return StateStatus.UNVERIFIED
        if not is_participating and self._join_guard.metadata.is_diverged:
            return StateStatus.DIVERGED
        if self._verifier.is_pending(is_participating):
            return StateStatus.UNVERIFIED
        if self._snapshots.is_state_lost:
            return StateStatus.LOST
        is_complete = self.recovered_slot is not None and applied >= self.recovered_slot
        if not is_participating:
            if not is_complete:
                return StateStatus.UNREPLAYED
            return StateStatus.EMPTY if applied == NO_SLOT else StateStatus.DETACHED
        if self._divergence.disputing_peers and self._find_disputing_peer() is not None:
            return StateStatus.DISPUTED
        return StateStatus.VERIFIED if is_complete else StateStatus.INCOMPLETE

    @property
    def unverified_reason(self) -> str:
        """The explanation of the status `UNVERIFIED`."""
        return LOADING_REASON if self._state.is_discarded else REPLAYING_REASON

    def permits(self, outlet: Outlet) -> bool:
        """Return whether the state may leave through `outlet` now."""
        return outlet in PERMITTED_OUTLETS[self.status]

    def open(self, outlet: Outlet) -> ReplicatedState:
        """Return the state for use in `outlet`.

        Raises:
            StateUnavailableError: The status does not permit it.
        """
        if not self.permits(outlet):
            raise StateUnavailableError(self._explain(outlet))
        return self._state

    @property
    def unchecked_state(self) -> ReplicatedState:
        """The state, whatever its status. This is for components that outlive a check, such as the next epoch's.

        Nothing that is derived from it may leave the node, unless `permits` allows that at the time.
        """
        return self._state

    def _find_disputing_peer(self) -> NodeId | None:
        return next(filter(self._join_guard.is_established, self._divergence.disputing_peers), None)

    def _explain(self, outlet: Outlet) -> str:
        node = self._node
        join_problem = self._join_guard.describe_problem()
        match self.status:
            case StateStatus.LOST:
                return f"node {node} has lost its snapshot"
            case StateStatus.DISPUTED:
                peer = self._find_disputing_peer()
                return f"the states of nodes {node} and {peer} differ and no majority agrees; stop the wrong node"
            case StateStatus.EMPTY if outlet is Outlet.STALE_BACKUP:
                return f"node {node} has no state to back up: {join_problem}"
            case StateStatus.UNREPLAYED if outlet is Outlet.STALE_BACKUP:
                problem = f"has not replayed its log ({join_problem})"
            case StateStatus.INCOMPLETE if self.has_lost_records:
                problem = "has corrupt log records and has not caught up with a quorum"
            case StateStatus.INCOMPLETE | StateStatus.UNVERIFIED:
                return self.unverified_reason
            case _:
                return join_problem
        return (
            f"the backup could be incomplete, because node {node} {problem}. Keep its data directory. Back up "
            f"another node or, if the quorum is permanently lost, run `paxosctl force-new-cluster {node}`"
        )

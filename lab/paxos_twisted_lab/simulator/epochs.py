"""Epoch transitions of a simulated node, mirroring `paxos_twisted.server.reconfiguration`."""

import random
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.node_metadata import NodeMetadata, describe_removal, metadata_for_epoch
from paxos_twisted.consensus.records import SnapshotCompleteRecord
from paxos_twisted.protocol.command import MemberInfo, Reconfiguration
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.epoch_transition import start_epoch, switch_epoch, switch_epoch_as_learner
from paxos_twisted.replica.log_tail import ClosedLog
from paxos_twisted.statemachine.replicated_state import SnapshotBuilder
from paxos_twisted.storage.directory import InitialState, make_initial_state
from paxos_twisted_lab.simulator.environment import SimEnvironment
from paxos_twisted_lab.simulator.learner import SimLearner
from paxos_twisted_lab.simulator.scheduler import Action

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.node import SimNode


POLL_INTERVAL_TICKS = 5
"""The number of ticks between a non-participating node's checks for a newer epoch."""


class SimEpochManager:
    """Manager of one node's epoch transitions.

    A node reaches a new epoch by applying the reconfiguration, by replicating the log as a learner, or by fetching the
    state from a node that is already in that epoch.
    """

    def __init__(self, host: "SimNode", env: SimEnvironment, rng: random.Random) -> None:
        self.has_epoch_mismatch = False
        """Whether a handshake has revealed a peer in a different epoch."""
        self.learner: SimLearner | None = None
        """The learner, if the process started with a new data directory."""
        self.learner_promotions = 0
        """The number of times that a learner on this host reached a reconfiguration that made it a member."""
        self._host = host
        self._env = env
        self._rng = rng
        self._ticks = 0
        # The write number of the epoch transition record, and the action to run once it is durable.
        self._pending_transition: tuple[int, Action] | None = None

    def reset(self) -> None:
        """Discard the in-memory state when the process exits."""
        self.learner = self._pending_transition = None

    def on_persisted(self, write_no: int) -> None:
        """Continue a pending transition once its record is durable."""
        if self._pending_transition is not None and write_no >= self._pending_transition[0]:
            self._env.scheduler.after(0, self._pending_transition[1])

    def on_reconfiguration(self, reconfiguration: Reconfiguration) -> None:
        """Schedule the switch to the next epoch after the node has applied a reconfiguration."""
        host = self._host
        state, driver = host.state, host.driver
        assert state is not None
        assert driver is not None
        self._env.membership.on_reconfiguration(reconfiguration)
        if not self._ensure_format(reconfiguration.format):
            return
        last_slot = state.applied
        state.finish_epoch(reconfiguration)
        ended_epochs = driver.tail.close_epoch(last_slot, state.applied)
        initial_state = make_initial_state(state)
        host.invariants.on_snapshot_exported(host.node, state.applied, initial_state.snapshot.digest)
        metadata = self._build_metadata(driver, reconfiguration.epoch + 1, reconfiguration.members)
        host.driver = None  # Stop delivering input to the old driver.
        metadata = driver.join_guard.prepare_next_epoch(metadata)
        self._call_later(
            int(self._rng.random() * 20),
            self._leave_epoch,
            driver,
            metadata,
            initial_state,
            ended_epochs,
            reconfiguration.leader,
        )

    def _build_metadata(self, driver: Driver, epoch: int, members: tuple[MemberInfo, ...]) -> NodeMetadata:
        """Build this node's metadata for an epoch with the given members."""
        host, join_guard = self._host, driver.join_guard
        return metadata_for_epoch(
            epoch, members, host.node, join_guard.storage_id, join_guard.metadata, host.disk.file_id
        )

    def _ensure_format(self, format_version: int) -> bool:
        """Return whether the node's release supports a format. If not, stop the node and schedule its upgrade."""
        if format_version > self._host.version:
            self._host.driver = None
            self._call_later(100, self._host.change_version, format_version)
        return format_version <= self._host.version

    def _call_later(self, delay_ms: int, action: Callable[..., None], *args: Any) -> None:
        self._env.scheduler.after(delay_ms, self._bind_to_incarnation(partial(action, *args)))

    def _bind_to_incarnation(self, action: Action) -> Action:
        """Wrap `action` so that it runs only if the current incarnation is still running."""
        host, incarnation = self._host, self._host.incarnation
        return lambda: action() if host.is_running and host.incarnation == incarnation else None

    def _leave_epoch(
        self,
        driver: Driver,
        metadata: NodeMetadata,
        initial_state: InitialState,
        ended_epochs: tuple[ClosedLog, ...],
        leader: NodeId,
    ) -> None:
        enter = partial(
            self._enter_epoch, driver.join_guard.metadata, metadata, ended_epochs=ended_epochs, leader=leader
        )
        if initial_state.format != self._host.disk.format_version or switch_epoch(driver, metadata) is None:
            enter(initial_state)
        else:
            self._pending_transition = driver.writes.last_write_no, self._bind_to_incarnation(partial(enter, None))

    def _enter_epoch(
        self,
        old_metadata: NodeMetadata,
        metadata: NodeMetadata,
        initial_state: InitialState | None,
        ended_epochs: tuple[ClosedLog, ...] = (),
        leader: NodeId = NO_NODE,
    ) -> None:
        """Restart in the new epoch, from `initial_state` or, if that is None, from the epoch transition record.

        Unlike a real node, the simulated node rereads its disk.
        """
        host = self._host
        host.kill()
        if initial_state is not None:
            host.disk.enter_epoch(metadata, initial_state)
            self._env.membership.on_epoch_entered(
                host.node, host.disk.storage_id, metadata, initial_state.snapshot.slot
            )
        if host.start("enters the new epoch", is_epoch_transition=True) and host.driver is not None:
            host.driver.tail.closed_logs = ended_epochs
            host.dispatch(partial(start_epoch, host.driver, old_metadata, leader, int(host.clock.local_ms())))

    def poll(self) -> None:
        """Check periodically whether the node has missed a membership change, and catch up if so."""
        self._ticks += 1
        driver = self._host.driver
        if (
            driver is None
            or self._ticks % POLL_INTERVAL_TICKS
            or (driver.join_guard.is_participating and not self.has_epoch_mismatch)
        ):
            return
        if not driver.join_guard.metadata.initial_members and self._advance_learner(driver):
            return
        peer = self._find_newer_peer()
        if peer is None or peer.driver is None:
            return
        epoch, members = peer.epoch, peer.members
        if driver.join_guard.storage_id not in [member.storage_id for member in members]:
            driver.join_guard.leave(describe_removal(self._host.node, epoch, members))
            return
        format_version = peer.disk.format_version
        if not self._ensure_format(format_version):
            return
        metadata = self._build_metadata(driver, epoch, members)

        def on_snapshot(builder: SnapshotBuilder) -> None:
            chunks = []
            while (chunk := builder.next_chunk()) is not None:
                chunks.append(chunk)
            initial_state = InitialState(
                SnapshotCompleteRecord(builder.slot, len(chunks), builder.digest()), chunks, format_version
            )
            peer.invariants.on_snapshot_exported(peer.node, builder.slot, initial_state.snapshot.digest)
            delay_ms = 5 + int(self._rng.random() * 100)
            self._call_later(delay_ms, self._on_fetched, metadata, initial_state)

        peer.driver.begin_snapshot(on_snapshot)

    def _find_newer_peer(self) -> "SimNode | None":
        """Return the reachable node in the highest epoch above this node's, or None."""
        host = self._host
        reachable = [peer for peer in self._env.hosts.values() if peer.epoch > host.epoch and host.can_reach(peer)]
        return max(reachable, key=lambda peer: peer.epoch, default=None)

    def _advance_learner(self, driver: Driver) -> bool:
        """Advance the learner, and return whether it already had a state to replicate into."""
        learner = self.learner = self.learner or SimLearner(self._env, self._host)
        if not learner.has_state:
            learner.poll()
            return False
        old_metadata, storage_id = driver.join_guard.metadata, driver.join_guard.storage_id
        if (epoch_end := learner.catch_up(storage_id)) is None:
            # Simulate an operator request.
            learner.is_snapshot_requested = learner.staged_snapshot is None and self._rng.random() < 0.5
            if chunks := learner.next_chunks():
                driver.writes.add(*chunks)
            return True
        reconfiguration, learner_state = epoch_end
        metadata = self._build_metadata(driver, reconfiguration.epoch + 1, reconfiguration.members)
        if learner_state is None:
            driver.join_guard.leave(metadata.fence_reason)
            return True
        self.learner_promotions += 1
        state, staged = learner_state
        if staged is None or staged.completion_record is None or staged.completion_record.slot >= state.applied:
            self._call_later(5 + int(self._rng.random() * 100), self._on_fetched, metadata, make_initial_state(state))
            return True
        self._host.driver = None
        metadata = msgspec.structs.replace(
            driver.join_guard.prepare_next_epoch(metadata), epoch_base_slot=state.applied
        )
        formats = staged.format_version, state.application.format
        switch_epoch_as_learner(driver, staged.completion_record, staged.runs, metadata, formats)
        enter = partial(self._enter_epoch, old_metadata, metadata, None, leader=reconfiguration.leader)
        self._pending_transition = driver.writes.last_write_no, self._bind_to_incarnation(enter)
        return True

    def _on_fetched(self, metadata: NodeMetadata, initial_state: InitialState) -> None:
        if self._host.driver is not None:
            join_guard = self._host.driver.join_guard
            self._enter_epoch(join_guard.metadata, join_guard.prepare_next_epoch(metadata), initial_state)

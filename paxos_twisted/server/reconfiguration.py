"""A node's transition from one membership epoch to the next.

    reconfiguration applied locally ──> append one transition record ───┐
      without a recent snapshot ─────┐                                  ├──> new engine and peer links
    peers are in a newer epoch ──────┴> write a new log with a snapshot ┘

Clients stay connected during the transition. Their requests are paused until the new members can serve them. If that
takes too long, the clients are asked to retry.
"""
# mypy: disallow-untyped-calls=False

import sqlite3
import time
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

import msgspec
from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from paxos_twisted.admin.admin_client import (
    TIMEOUT_S,
    AdminClient,
    LearnerStatus,
    NodeError,
    NodeStatus,
    fetch_statuses,
    make_admin_clients,
)
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.format_version import describe_incompatibility
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId
from paxos_twisted.consensus.node_metadata import NodeMetadata, describe_removal, metadata_for_epoch
from paxos_twisted.consensus.records import SnapshotChunkRecord, SnapshotCompleteRecord
from paxos_twisted.protocol.command import MemberInfo, Reconfiguration
from paxos_twisted.replica.driver import TRANSITION_PREPARATION_TTL_MS
from paxos_twisted.replica.epoch_transition import switch_epoch, switch_epoch_as_learner
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.replica.log_tail import ClosedLog, LogPosition, LogTail
from paxos_twisted.server.assemble import NodeComponents
from paxos_twisted.server.learner import CatchUpResult, Learner, fetch_log_segment
from paxos_twisted.storage.archive import LogSegment, SegmentError
from paxos_twisted.storage.backup import BackupError, BackupReader
from paxos_twisted.storage.directory import InitialState, enter_epoch, is_disk_full_error, make_initial_state
from paxos_twisted.storage.member_cache import MemberJoinTimes
from paxos_twisted.transport.interfaces import DelayedCall

if TYPE_CHECKING:
    from paxos_twisted.server.service import NodeService

POLL_INTERVAL_S: Final = 1.0
"""Time between checks for a membership change."""

FAST_POLL_INTERVAL_S: Final = 0.2
"""Polling interval of a learner, and the time a member waits to apply a reconfiguration that a peer reported."""

SNAPSHOT_FETCH_TIMEOUT_S: Final = 10.0
"""Timeout for snapshot downloads. It is generous because the source may be busy and a restart is expensive."""

log = Logger()


class EpochInfo(NamedTuple):
    """Description of the epoch that a node is about to enter."""

    number: int
    members: tuple[MemberInfo, ...]
    forced_recovery_id: str
    """ID of the cluster's last forced recovery, or an empty string."""
    leader: NodeId = NO_NODE
    """The initial leader named by the reconfiguration, if this node applied it."""
    is_applied: bool = False
    """Whether this node applied the reconfiguration itself, rather than discovering it from a peer."""


class EpochDiscovery(NamedTuple):
    """A newer epoch discovered from other nodes, and the data needed to enter it."""

    epoch: EpochInfo
    state: InitialState | None = None
    """A snapshot downloaded from a peer, if this node is a member of the new epoch."""
    missed_segments: Sequence[LogSegment] = ()
    """The end of the old epoch's log that this node missed, for archivers. It is empty if unavailable."""
    catch_up_result: CatchUpResult | None = None
    """The learner's own state, which is used instead of `state` when a learner is promoted."""


class ReconfigurationService(Service):
    """Service that detects membership changes and moves the node into the new epoch."""

    name = "epochs"

    def __init__(self, node: "NodeService") -> None:
        self.ended_logs: tuple[ClosedLog, ...] = ()
        """Log tails of earlier epochs, retained for archivers."""
        self.leader = NO_NODE
        """Initial leader of the current epoch, or NO_NODE if unknown."""
        self._node = node
        self._join_times = MemberJoinTimes(node.config.node(node.node).data_dir)
        self.learner = Learner(node.node, node.config.shared, self._make_admin_clients)
        self._has_epoch_hint = False  # A peer reported a newer epoch, and may need this node for a quorum.
        # Supplied by the operator, since an empty node's configuration may be stale.
        self._seed_members: tuple[MemberInfo, ...] = ()
        self._is_saving = False  # Chunks of the staged snapshot are being written.
        self._prepared_until_s = 0.0  # When the learner's staged snapshot expires.
        self._poll_timer: DelayedCall | None = None  # None while a poll is running.

    def startService(self) -> None:
        """Start polling for membership changes."""
        super().startService()
        self._schedule_poll(FAST_POLL_INTERVAL_S)

    def stopService(self) -> None:
        """Stop polling and interrupt the learner."""
        super().stopService()
        self.learner.is_stopped = True
        if self._poll_timer is not None and self._poll_timer.active():
            self._poll_timer.cancel()

    def learner_status(self) -> LearnerStatus | None:
        """Return the learner's progress, or None if the node is still starting or has joined a cluster."""
        components = self._node.components
        if components is None or components.driver.join_guard.metadata.initial_members:
            return None
        return self.learner.status

    def prepare(self, components: NodeComponents, members: tuple[MemberInfo, ...]) -> bool:
        """Request a recent snapshot ahead of a membership change, and return whether this node is ready.

        A node that has no state yet fetches it from one of `members`.
        """
        driver, learner = components.driver, self.learner
        initial_members = driver.join_guard.metadata.initial_members
        if not (initial_members or learner.has_state):
            self._seed_members = members
            return True
        if initial_members:
            return not driver.join_guard.is_participating or driver.prepare_transition()
        now_s = self._node.reactor.seconds()
        # Read the flag first: the learner thread clears it after staging a snapshot.
        is_requested, staged = learner.is_snapshot_requested, learner.staged_snapshot
        # Do not stage on top of a restored backup, since the store keeps only the newer snapshot.
        can_write = driver.snapshots.base_slot == NO_SLOT
        if can_write and not is_requested and staged is None:
            is_requested = learner.is_snapshot_requested = True
            self._reschedule_poll(0)
        self._prepared_until_s = now_s + TRANSITION_PREPARATION_TTL_MS / 1000
        return not (can_write and (is_requested or staged is None or staged.completion_record is None))

    @property
    def _has_more_chunks(self) -> bool:
        learner = self.learner
        # The order of these reads matters; see `prepare`.
        is_requested, staged = learner.is_snapshot_requested, learner.staged_snapshot
        return learner.has_state and (is_requested or (staged is not None and staged.completion_record is None))

    def join_times_ms(self) -> dict[str, int]:
        """Return each member's join time in Unix milliseconds, keyed by node ID, and persist any new entries."""
        if self._node.components is None:
            return {}
        members = self._node.components.driver.join_guard.metadata.initial_members
        if self._join_times.update(storage_id for _, storage_id in members):
            self.run_in_thread(self._join_times.save)
        return {str(node): self._join_times.join_times_ms[storage_id] for node, storage_id in members}

    def on_reconfigured(self, reconfiguration: Reconfiguration) -> None:
        """Freeze the replicated state after a reconfiguration is applied, and schedule the epoch transition."""
        if problem := describe_incompatibility(reconfiguration.format):
            self._node.fail(f"the next epoch {problem}", None)
            return
        assert self._node.components is not None
        metadata = self._node.components.driver.join_guard.metadata
        components, epoch = (
            self._pause(),
            EpochInfo(
                reconfiguration.epoch + 1,
                reconfiguration.members,
                metadata.forced_recovery_id,
                reconfiguration.leader,
                is_applied=True,
            ),
        )
        # Defer the transition so that this turn's replies and peer messages are still sent.
        self._node.reactor.callLater(
            0, lambda: self._run_transition(self._transition_as_member(components, reconfiguration, epoch))
        )
        self._node.turn.schedule_flush()  # Otherwise the poller would wait for another event before timers run.

    def _pause(self) -> NodeComponents:
        components = self._node.components
        assert components is not None
        pause_clients(components, self._node.inputs)
        self._node.inputs.is_stopped = components.clients.availability.is_draining = True
        return components

    def _run_transition(self, transition: Coroutine[Any, Any, None]) -> None:
        Deferred.fromCoroutine(transition).addErrback(
            lambda failure: self._node.fail("epoch transition failed", failure)
        )

    async def _transition_as_member(
        self, components: NodeComponents, reconfiguration: Reconfiguration, epoch: EpochInfo
    ) -> None:
        driver, state = components.driver, components.driver.state
        last_slot, formats = state.applied, (state.application.format, reconfiguration.format)
        state.finish_epoch(reconfiguration)
        self.ended_logs = driver.tail.close_epoch(last_slot, state.applied)
        metadata = self._leave_epoch(components, epoch)
        if (new_metadata := switch_epoch(driver, metadata, formats)) is not None:
            await self._node.switch_epoch(new_metadata)
        else:
            await self._replace_log(components, metadata, lambda: make_initial_state(state))

    async def _transition_as_learner(
        self, components: NodeComponents, metadata: NodeMetadata, catch_up_result: CatchUpResult
    ) -> None:
        """Promote the learner, using its staged snapshot if possible and writing a new log otherwise."""
        state, staged = catch_up_result
        # A bootstrap since the last poll may have discarded the staged chunks.
        has_bootstrapped = bool(components.driver.join_guard.metadata.initial_members)
        if (
            has_bootstrapped
            or staged is None
            or staged.completion_record is None
            or staged.completion_record.slot >= state.applied
        ):
            await self._replace_log(components, metadata, lambda: make_initial_state(state))
            return
        metadata = msgspec.structs.replace(metadata, epoch_base_slot=state.applied)
        formats = staged.format_version, state.application.format
        await self._node.switch_epoch(
            switch_epoch_as_learner(components.driver, staged.completion_record, staged.runs, metadata, formats), state
        )

    def _leave_epoch(self, components: NodeComponents, epoch: EpochInfo) -> NodeMetadata:
        """Shut down the old epoch's components, and return the node's metadata for the new epoch."""
        node, join_guard = self._node.node, components.driver.join_guard
        member_ids = sorted(member.node for member in epoch.members)
        names = ", ".join(map(str, member_ids))
        log.info("entering epoch {epoch} with members {members}", epoch=epoch.number, members=names)
        self._node.events.event_log.record("reconfigured")
        self.leader = epoch.leader
        components.links.stop()
        components.hasher.stop()
        components.clients.announce_members(epoch.members)
        successor = node if epoch.leader == NO_NODE else epoch.leader
        redirect_target = next(
            (member for member in epoch.members if member.node == successor and epoch.is_applied), None
        )
        components.clients.pending.abort_all(
            f"membership changed at node {node}; retry the request with the same seq", redirect_target
        )
        components.driver.reads.abort_pending()
        self._has_epoch_hint = self._is_saving = False
        self._seed_members = ()
        old_metadata = msgspec.structs.replace(join_guard.metadata, forced_recovery_id=epoch.forced_recovery_id)
        new_metadata = metadata_for_epoch(
            epoch.number, epoch.members, node, join_guard.storage_id, old_metadata, join_guard.file_id
        )
        components.clients.availability.is_removed = lambda: bool(new_metadata.fence_reason)
        return join_guard.prepare_next_epoch(new_metadata)

    async def _replace_log(
        self, components: NodeComponents, metadata: NodeMetadata, build_state: Callable[[], InitialState]
    ) -> None:
        node, storage_id = self._node, components.driver.join_guard.storage_id

        async def replace_log() -> None:
            initial_state = await self.run_in_thread(build_state)
            write_log = partial(enter_epoch, node.store.path, node.config.shared.cluster, node.node, storage_id)
            has_warned = False
            while True:
                try:
                    await self.run_in_thread(partial(write_log, metadata, initial_state, node.store.durable_seq))
                    break
                except (OSError, sqlite3.Error) as error:
                    if not is_disk_full_error(error) or node.is_stopping:
                        raise
                if not has_warned:
                    has_warned = True
                    log.warn("disk is full; the epoch transition needs space for two copies of the state")
                await deferLater(cast(IReactorTime, node.reactor), POLL_INTERVAL_S)
            node.application.format = initial_state.format

        await node.restart_with_new_log(metadata, lambda: Deferred.fromCoroutine(replace_log()))

    def run_in_thread(self, function: Callable[[], Any]) -> "Deferred[Any]":
        """Run a blocking function in the reactor's thread pool, and return a Deferred of its result."""
        reactor: Any = self._node.reactor
        return deferToThreadPool(reactor, reactor.getThreadPool(), function)

    # Discovery of missed reconfigurations

    def on_newer_epoch(self) -> None:
        """Poll early because a peer has reported a newer epoch."""
        self._has_epoch_hint = True
        self._reschedule_poll(FAST_POLL_INTERVAL_S if self._node.inputs.driver.join_guard.is_participating else 0)

    def _reschedule_poll(self, delay_s: float) -> None:
        if self._poll_timer is not None and self._poll_timer.active():
            self._poll_timer.cancel()
            self._schedule_poll(delay_s)

    def _schedule_poll(self, delay_s: float) -> None:
        if self.running:
            self._poll_timer = self._node.reactor.callLater(delay_s, self._poll)

    def _poll(self) -> None:
        """Check whether this node has missed a membership change."""
        components, has_epoch_hint, self._has_epoch_hint, self._poll_timer = (
            self._node.components,
            self._has_epoch_hint,
            False,
            None,
        )
        self.join_times_ms()  # Record the join times of new members.
        if components is None or self._node.inputs.is_stopped:
            self._schedule_poll(FAST_POLL_INTERVAL_S)
        elif components.driver.join_guard.is_participating and not (
            has_epoch_hint or components.links.has_epoch_mismatch
        ):
            self._schedule_poll(POLL_INTERVAL_S)
        else:
            if self._node.reactor.seconds() >= self._prepared_until_s:
                self.learner.staged_snapshot, self.learner.is_snapshot_requested = None, False
            join_guard, tail = components.driver.join_guard, components.driver.tail
            search_args = join_guard.metadata, join_guard.storage_id, (tail.log_id, tail.last_slot)
            deferred = self.run_in_thread(lambda: self._discover_epoch(*search_args)).addCallback(
                self._on_discovery, components
            )
            deferred.addCallback(self._write_chunks, components)
            deferred.addErrback(lambda failure: log.failure("membership poll failed", failure))
            deferred.addCallback(self._schedule_next_poll, self._node.reactor.seconds())

    def _write_chunks(self, _: object, components: NodeComponents) -> "Deferred[None] | None":
        """Write the next chunks of the staged snapshot, provided that the previous batch is durable.

        Polling is suspended until the chunks are queued, so they always precede the epoch transition record.
        """
        if self._is_saving or not self._has_more_chunks:
            return None
        self._is_saving = True
        writes = components.driver.writes

        def write(chunks: list[SnapshotChunkRecord]) -> None:
            if (
                not chunks
                or components is not self._node.components
                or components.driver.join_guard.metadata.initial_members
            ):
                self._is_saving = False
                return
            writes.add(*chunks)
            writes.call_when_durable(on_saved)

        def on_saved() -> None:
            self._is_saving = False
            self._reschedule_poll(0)

        return self.run_in_thread(self.learner.next_chunks).addCallback(write)

    def _schedule_next_poll(self, _: object, started_s: float) -> None:
        if self._has_epoch_hint:
            self._schedule_poll(0)
        elif self.learner.is_replicating:
            self._schedule_poll(max(started_s + FAST_POLL_INTERVAL_S - self._node.reactor.seconds(), 0))
        else:
            # Members reject polls while they switch epochs. Quick retries would exhaust the learner's attempts and
            # make it discard its state. The first handshake from the new epoch ends this wait early.
            self._schedule_poll(POLL_INTERVAL_S)

    def _make_admin_clients(self, members: Sequence[MemberInfo]) -> dict[NodeId, AdminClient]:
        """Return admin clients for `members` and all configured nodes, excluding this node."""
        node = self._node
        apis = {
            member.node: AdminClient(member.node, parse_address(member.http), SNAPSHOT_FETCH_TIMEOUT_S, node.identity)
            for member in members
            if member.http
        }
        apis = make_admin_clients(node.config, SNAPSHOT_FETCH_TIMEOUT_S, node.identity) | apis
        return {peer: api for peer, api in apis.items() if peer != node.node}

    def _discover_epoch(self, metadata: NodeMetadata, storage_id: str, position: LogPosition) -> EpochDiscovery | None:
        """Query other nodes for a newer epoch, and advance the learner if this node is new.

        This blocks and must run in a thread. `position` is the end of this node's log in its current epoch.
        """
        learner = self.learner
        if metadata.initial_members:
            learner.discard_state()
        if not learner.has_state:
            apis = self._make_admin_clients(
                [*metadata.members, *self._node.last_known_members.get_members(metadata)] or self._seed_members
            )
            statuses = self._fetch_statuses(apis)
            discovery = _find_newest_epoch(statuses, apis, metadata, storage_id, position)
            if metadata.has_participated and (discovery is None or discovery.state is None):
                latest_metadata = (
                    metadata if discovery is None else msgspec.structs.replace(metadata, epoch=discovery.epoch.number)
                )
                return self._discover_from_config(apis, latest_metadata, storage_id, position) or discovery
            if not metadata.initial_members and (discovery is None or discovery.state is None):
                if not any(status.ready for status in statuses):
                    learner.status = LearnerStatus(error="no known node is serving clients", needs_source=True)
                elif learner.status.needs_source:
                    learner.status = LearnerStatus()
                learner.fetch_state(statuses, storage_id)
            return discovery
        if (outcome := learner.catch_up(storage_id)) is None:
            return None
        reconfiguration, catch_up_result = outcome
        return EpochDiscovery(
            EpochInfo(
                reconfiguration.epoch + 1,
                reconfiguration.members,
                learner.forced_recovery_id,
                reconfiguration.leader,
                is_applied=True,
            ),
            catch_up_result=catch_up_result,
        )

    def _discover_from_config(
        self, queried_apis: dict[NodeId, AdminClient], metadata: NodeMetadata, storage_id: str, position: LogPosition
    ) -> EpochDiscovery | None:
        """Query the remaining nodes in the configuration file, in case all known members have been replaced.

        Such a node is trusted only if it lists `storage_id` as a member, because it could belong to a different cluster
        with the same name.
        """
        node = self._node
        apis = {
            peer: api
            for peer, api in make_admin_clients(node.file_config, SNAPSHOT_FETCH_TIMEOUT_S, node.identity).items()
            if peer != node.node and (peer not in queried_apis or api.address != queried_apis[peer].address)
        }
        statuses = [
            status
            for status in self._fetch_statuses(apis)
            if storage_id in [member.storage_id for member in status.members]
        ]
        return _find_newest_epoch(statuses, apis, metadata, storage_id, position)

    def _fetch_statuses(self, apis: dict[NodeId, AdminClient]) -> list[NodeStatus]:
        """Return the statuses of the reachable nodes that have this node's cluster name."""
        responses = fetch_statuses({node: api.with_timeout(TIMEOUT_S) for node, api in apis.items()}).values()
        return [
            status
            for status in responses
            if isinstance(status, NodeStatus) and status.cluster == self._node.config.shared.cluster
        ]

    def _on_discovery(self, discovery: EpochDiscovery | None, components: NodeComponents) -> None:
        if (
            discovery is None
            or components is not self._node.components
            or self._node.inputs.is_stopped
            or not self.running
        ):
            return
        epoch, state, missed_segments, catch_up_result = discovery
        if catch_up_result is not None:
            self._run_transition(
                self._transition_as_learner(components, self._leave_epoch(self._pause(), epoch), catch_up_result)
            )
        elif state is not None:
            self.ended_logs = _complete_log_tail(components.driver.tail, missed_segments) if missed_segments else ()
            self._run_transition(self._replace_log(components, self._leave_epoch(self._pause(), epoch), lambda: state))
        else:
            last_known_members, metadata = self._node.last_known_members, components.driver.join_guard.metadata
            if metadata.initial_members and last_known_members.update(
                epoch.number, epoch.forced_recovery_id, epoch.members
            ):
                self.run_in_thread(last_known_members.save)
            components.clients.announce_members(last_known_members.get_members(metadata) or epoch.members)
            self._node.inputs.call(
                components.driver.join_guard.leave, describe_removal(self._node.node, epoch.number, epoch.members)
            )


def pause_clients(components: NodeComponents, inputs: FailStopDriver) -> None:
    """Pause client requests until the next epoch can accept or redirect them."""
    old_driver = components.driver

    def can_resume() -> bool:
        new_driver = inputs.driver
        if new_driver is old_driver:
            return components.clients.availability.is_removed()
        return new_driver.accepts_commands or new_driver.leader != NO_NODE or not new_driver.join_guard.is_participating

    components.clients.admission.pause(can_resume)


def _find_newest_epoch(
    statuses: Sequence[NodeStatus],
    apis: dict[NodeId, AdminClient],
    metadata: NodeMetadata,
    storage_id: str,
    position: LogPosition,
) -> EpochDiscovery | None:
    """Find the newest epoch after the local one, and download its snapshot if this node is a member.

    Nodes with a different forced recovery ID are ignored, unless this node is new or they list it as a member.
    """
    candidates = [
        status
        for status in statuses
        if status.epoch > metadata.epoch
        and (
            not metadata.initial_members
            or status.recovery_id == metadata.forced_recovery_id
            or storage_id in [member.storage_id for member in status.members]
        )
    ]
    if not candidates:
        return None
    newest = max(candidates, key=lambda status: (status.epoch, status.ready, status.applied))
    epoch = EpochInfo(newest.epoch, newest.member_infos, newest.recovery_id)
    if storage_id not in [member.storage_id for member in epoch.members]:
        return EpochDiscovery(epoch)
    api = apis[NodeId(newest.node)]
    try:
        with api.post_streaming("backup", {"stale": True, "include_engine_state": True}) as response:
            backup = BackupReader(response)
            chunks = list(backup)
    except (NodeError, BackupError) as error:
        log.warn("cannot fetch snapshot from node {node}: {error}", node=newest.node, error=error)
        return None
    # The source has changed epochs or lost its snapshot.
    if backup.header.epoch != epoch.number or backup.header.slot == NO_SLOT:
        return None
    completion_record = SnapshotCompleteRecord(backup.header.slot, len(chunks), backup.digest)
    return EpochDiscovery(
        epoch, InitialState(completion_record, chunks, backup.header.format), _fetch_missed_segments(api, position)
    )


def _fetch_missed_segments(api: AdminClient, position: LogPosition) -> list[LogSegment]:
    """Fetch the log from `position` to the end of its epoch, or return an empty list on failure."""
    segments: list[LogSegment] = []
    while not (segments and segments[-1].next_position):
        try:
            segments.append(fetch_log_segment(api, position))
        except (NodeError, SegmentError):
            return []
        position = segments[-1].end_position
    return segments


def _complete_log_tail(tail: LogTail, missed_segments: Sequence[LogSegment]) -> tuple[ClosedLog, ...]:
    """Append the missed segments to the log tail, and close it."""
    now_ms, last_slot = time.monotonic_ns() // 1_000_000, tail.last_slot
    for segment in missed_segments:
        for decided_ms, run in segment.runs:
            if run.slot + run.count - 1 > last_slot:
                tail.add(now_ms - (segment.now_ms - decided_ms), run)
    _, end = missed_segments[-1].end_position
    return tail.close_epoch(end, end)

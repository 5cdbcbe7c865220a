"""Non-voting catch-up for a new node: download a snapshot, then poll the members for new log entries.

A learner makes no promises. When it applies the reconfiguration that adds it, it has the initial state of the next
epoch. Just before that, `paxosctl member` has it stage a snapshot, so that only the epoch transition record remains to
be written while clients wait.

The code in this module blocks. It runs in the thread pool, one call at a time.
"""

import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from twisted.logger import Logger

from paxos_twisted.admin.admin_client import TIMEOUT_S, AdminClient, LearnerStatus, NodeError, NodeStatus
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.format_version import describe_incompatibility
from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId
from paxos_twisted.config.config import ClusterSettings, describe_mismatch
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.records import SnapshotChunkRecord, SnapshotCompleteRecord
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol.command import MemberInfo, Reconfiguration
from paxos_twisted.replica.log_tail import RUN_OVERHEAD_BYTES, LogPosition
from paxos_twisted.statemachine.replicated_state import ReplicatedState, SnapshotError, SnapshotLoader, replay
from paxos_twisted.statemachine.users import UserTable
from paxos_twisted.storage.archive import LogSegment, SegmentError, decode_segment
from paxos_twisted.storage.backup import BackupError, BackupHeader, BackupReader

FAILURES_MAX: Final = 3
"""Number of consecutive failed polls after which the learner discards its state."""

REFETCH_INTERVAL_S: Final = 5.0
"""Minimum time between snapshot downloads, which are expensive for the source node."""

MIN_CHUNKS_PER_BATCH: Final = 16
"""Minimum number of snapshot chunks to produce between polls. Batches grow with the write rate."""

LOG_BUDGET_FACTOR: Final = 3
"""A learner discards its snapshot once the commands after it exceed this multiple of `Limits.log_retention_bytes`."""

log = Logger()


class StagedSnapshot:
    """A snapshot that is written ahead of a learner's promotion, and the commands applied since."""

    def __init__(self, state: ReplicatedState, limits: Limits) -> None:
        self.format_version = state.application.format
        self.completion_record: SnapshotCompleteRecord | None = None
        """The record that completes the snapshot, or None until all chunks have been produced."""
        self.runs: list[DecidedRun] = []
        """Commands applied after the snapshot, for the transition record."""
        self._limits = limits
        self._builder = state.begin_snapshot()
        self._chunk_count = 0
        self._remaining_bytes = LOG_BUDGET_FACTOR * limits.log_retention_bytes
        self._new_log_bytes = 0  # Added since the last call to `next_chunks`.

    def add(self, run: DecidedRun) -> bool:
        """Append a run of commands, and return False if so many have accumulated that the snapshot is stale."""
        self.runs.append(run)
        self._new_log_bytes += len(run.body)
        self._remaining_bytes -= len(run.body) + RUN_OVERHEAD_BYTES
        return self._remaining_bytes > 0

    def next_chunks(self) -> list[SnapshotChunkRecord]:
        """Return the next snapshot chunks, in the order in which they must be written."""
        builder, chunks = self._builder, list[SnapshotChunkRecord]()
        count = max(
            MIN_CHUNKS_PER_BATCH, min(self._new_log_bytes, self._limits.window_bytes) // self._limits.chunk_bytes
        )
        while self.completion_record is None and len(chunks) < count:
            if (data := builder.next_chunk()) is None:
                self.completion_record = SnapshotCompleteRecord(builder.slot, self._chunk_count, builder.digest())
            else:
                chunks.append(SnapshotChunkRecord(builder.slot, self._chunk_count, data))
                self._chunk_count += 1
        self._new_log_bytes = 0
        return chunks


class CatchUpResult(NamedTuple):
    """A learner's state and staged snapshot after it applied the reconfiguration that adds it."""

    state: ReplicatedState
    staged_snapshot: StagedSnapshot | None


class Learner:
    """A non-voting replica of the cluster state.

    Args:
        node: This node's ID.
        shared_config: The cluster-wide settings.
        make_admin_clients: Returns admin clients by node ID for the other nodes, including the given members.
        limits: The size limits for snapshots and the log.
    """

    def __init__(
        self,
        node: NodeId,
        shared_config: ClusterSettings,
        make_admin_clients: Callable[[Sequence[MemberInfo]], dict[NodeId, AdminClient]],
        limits: Limits = LIMITS,
    ) -> None:
        self.status = LearnerStatus()
        """Replication progress. It is read from the reactor thread."""
        self.users = UserTable()
        """The latest known user table. It is read from the reactor thread."""
        self.is_stopped = False
        """Flag that the reactor thread sets to interrupt replication."""
        self.is_snapshot_requested = False
        """Flag that the reactor thread sets to start a staged snapshot."""
        self.staged_snapshot: StagedSnapshot | None = None
        """The snapshot staged in the current epoch, if any."""
        self.forced_recovery_id = ""
        """ID of the cluster's last forced recovery, or an empty string."""
        self.members: tuple[MemberInfo, ...] = ()
        """The members of the epoch being replicated."""
        self._node = node
        self._shared_config = shared_config
        self._limits = limits
        self._make_admin_clients = make_admin_clients
        self._state: ReplicatedState | None = None
        self._position: LogPosition = ("", NO_SLOT)
        self._sources: list[AdminClient] = []  # The source that responded most recently comes first.
        self._failures = 0
        self._last_fetch_s = float("-inf")

    @property
    def has_state(self) -> bool:
        """Whether a snapshot has been loaded."""
        return self._state is not None

    @property
    def is_replicating(self) -> bool:
        """Whether the learner has a state and its last poll succeeded."""
        return self._state is not None and not self._failures

    def fetch_state(self, statuses: Sequence[NodeStatus], storage_id: str) -> None:
        """Download a snapshot from a ready member, if there is one, preferring a follower to the busier leader."""
        ready_nodes = [status for status in statuses if status.ready and status.cluster == self._shared_config.cluster]
        if not ready_nodes or time.monotonic() - self._last_fetch_s < REFETCH_INTERVAL_S:
            return
        source = max(ready_nodes, key=lambda status: (status.epoch, status.role != "leader"))
        if storage_id in [member.storage_id for member in source.member_infos]:
            return  # This node is already a member.
        if source.settings and source.settings != self._shared_config.join_settings:
            self.discard_state(
                describe_mismatch(self._node, self._shared_config.join_settings, source.node, source.settings)
            )
            return  # After promotion, the members would reject this node and could lose their quorum.
        self._sources = sorted(
            self._make_admin_clients(source.member_infos).values(), key=lambda api: api.node != source.node
        )
        self.forced_recovery_id, self.members, self._failures = source.recovery_id, source.member_infos, 0
        try:
            with self._sources[0].post_streaming("backup", {"stale": True, "learner": self._node}) as response:
                backup = BackupReader(response)
                if backup.header.epoch == source.epoch:
                    self._install(backup)
        except (NodeError, BackupError, SnapshotError) as error:
            self.discard_state(f"cannot fetch snapshot from node {source.node}: {error}")
        self._last_fetch_s = time.monotonic()

    def _make_empty_state(self, header: BackupHeader) -> ReplicatedState:
        application = APPLICATIONS[header.application].state_machine()
        application.format = header.format
        is_ordered = ENGINES[header.engine].is_totally_ordered
        return ReplicatedState(
            application, header.session_ttl_slots, is_ordered=is_ordered, state_quota_mib=header.state_quota_mib
        )

    def _install(self, backup: BackupReader) -> None:
        header, shared_config = backup.header, self._shared_config
        if (header.engine, header.application) != (shared_config.engine, shared_config.application):
            raise BackupError(f"the source runs engine {header.engine} and application {header.application}")
        state = self._make_empty_state(header)
        state.is_awaited = lambda client: False  # A learner has no clients, so reads can be skipped.
        loader = SnapshotLoader(state, header.slot)
        for chunk in backup:
            if self.is_stopped:
                return
            loader.add(chunk)
        loader.verify(backup.digest)
        state.install_from(loader)
        state.start_epoch(header.epoch)
        self.users = state.users
        self._state, self._position, self.status = state, (header.log_id, header.slot), LearnerStatus(header.slot)
        log.info("loaded snapshot at slot {slot}; replicating as a learner", slot=header.slot)

    def catch_up(self, storage_id: str) -> tuple[Reconfiguration, CatchUpResult | None] | None:
        """Fetch and apply new commands, stopping at a reconfiguration.

        Returns:
            None if no reconfiguration was applied. Otherwise the command and, if it makes the data directory
            `storage_id` a member, the state, which the caller then owns.
        """
        state = self._state
        assert state is not None
        while not self.is_stopped and (segment := self._fetch_next_segment()) is not None:
            for _, run in segment.runs:
                replay(state, run.slot, run.count, run.body)
                if (staged_snapshot := self.staged_snapshot) is not None and not staged_snapshot.add(run):
                    self.staged_snapshot = None
            self._position, self.status = segment.end_position, LearnerStatus(state.applied, segment.is_complete)
            if (reconfiguration := state.reconfiguration) is not None:
                if problem := describe_incompatibility(reconfiguration.format):
                    self.discard_state(f"the cluster {problem}")
                    return None
                state.finish_epoch(reconfiguration)
                state.start_epoch(reconfiguration.epoch + 1)
                self.members, member_ids = reconfiguration.members, [member.node for member in reconfiguration.members]
                self._sources = sorted(
                    self._make_admin_clients(reconfiguration.members).values(),
                    key=lambda api: api.node not in member_ids,
                )
                result, self.staged_snapshot = CatchUpResult(state, self.staged_snapshot), None
                if storage_id not in [member.storage_id for member in reconfiguration.members]:
                    return reconfiguration, None
                self._state = None
                return reconfiguration, result
            if segment.is_complete:
                break
        return None

    def next_chunks(self) -> list[SnapshotChunkRecord]:
        """Return the next chunks of the staged snapshot, starting one if it was requested."""
        if self.is_snapshot_requested and self._state is not None:
            self.staged_snapshot = StagedSnapshot(self._state, self._limits)
            self.is_snapshot_requested = False
        return [] if self.staged_snapshot is None else self.staged_snapshot.next_chunks()

    def _fetch_next_segment(self) -> LogSegment | None:
        """Fetch the next log segment from the first source that responds, or return None.

        The timeout starts short, to skip a stalled node, and doubles after each failed round in case all are busy.
        """
        errors, timeout_s = [], TIMEOUT_S * 2**self._failures
        for api in self._sources:
            try:
                segment = fetch_log_segment(api.with_timeout(timeout_s), self._position, self._node)
            except (NodeError, SegmentError) as error:
                errors.append(f"node {api.node}: {error}")
            else:
                self._sources, self._failures = [api, *(other for other in self._sources if other is not api)], 0
                return segment
        self._failures += 1
        if self._failures >= FAILURES_MAX:
            self.discard_state("; ".join(errors))
        return None

    def discard_state(self, reason: str = "") -> None:
        """Discard the replicated state, and report `reason` in the status and the log."""
        if reason and reason != self.status.error:
            log.warn("learner replication failed: {reason}", reason=reason)
        self._state, self.staged_snapshot, self.status = None, None, LearnerStatus(error=reason)


def fetch_log_segment(api: AdminClient, position: LogPosition, learner: NodeId = NO_NODE) -> LogSegment:
    """Fetch the next commands that a node has applied after `position`.

    If `learner` is given, the node retains the remaining log for that learner.

    Raises:
        NodeError: The request failed.
        SegmentError: The response is corrupt.
    """
    log_name, slot = position
    with api.post_streaming("archive", {"log": log_name, "slot": slot, "learner": learner, "wait": False}) as response:
        return decode_segment(response.read())

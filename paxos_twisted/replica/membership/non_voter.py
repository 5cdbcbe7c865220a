"""Non-voting catch-up for a new node: download a snapshot, then poll the members for new log entries.

A learner makes no promises. When it applies the reconfiguration that adds it, it has the initial state of the next
epoch. Just before that, `paxosctl member` has it stage a snapshot, so that only the epoch transition record remains to
be written while clients wait.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from paxos_twisted.common.format_version import LATEST_FORMAT, OLDEST_FORMAT, describe_incompatibility
from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_SLOT, NodeId
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.node_metadata import LearnerStatus
from paxos_twisted.consensus.records import SnapshotChunkRecord, SnapshotCompleteRecord
from paxos_twisted.replica.catch_up.exported_state import LogSegment
from paxos_twisted.replica.catch_up.log_tail import RUN_OVERHEAD_BYTES, LogPosition
from paxos_twisted.replica.membership.peer_requests import (
    Compute,
    EpochInfo,
    Exchange,
    FetchLog,
    FetchState,
    LogMessage,
    Peer,
    PeerReport,
    RequestError,
    SnapshotDownload,
    merge_peers,
)
from paxos_twisted.statemachine.applications.versions import ApplicationVersionError
from paxos_twisted.statemachine.effects import ReplayMismatchError
from paxos_twisted.statemachine.replay import replay
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import SnapshotError, SnapshotLoader
from paxos_twisted.statemachine.users import UserTable

FAILURES_MAX: Final = 3
"""Number of consecutive failed polls after which the learner discards its state."""

POLL_TIMEOUT_S: Final = 2.0
"""Initial timeout for fetching a log segment."""

BATCH_BYTES_MAX: Final = 10 * 1024 * 1024
"""Size at which a batch of snapshot chunks ends early, because large rows make chunks exceed their target size."""

MIN_CHUNKS_PER_BATCH: Final = 16
"""Minimum number of snapshot chunks to produce between polls. Batches grow with the write rate."""

LOG_BUDGET_FACTOR: Final = 3
"""A learner discards its snapshot once the commands after it exceed this multiple of `Limits.log_retention_bytes`."""


class ReconfigurationConfig(NamedTuple):
    """The settings with which a node follows membership changes."""

    node: NodeId
    cluster: str
    configured_peers: Sequence[Peer] = ()
    """The nodes in the configuration file, which need not be members."""
    newest_format: int = LATEST_FORMAT
    limits: Limits = LIMITS
    poll_interval_ms: int = 1000
    """Time between checks for a membership change."""
    fast_poll_interval_ms: int = 200
    """Polling interval of a learner, and the time a member waits to apply a reconfiguration that a peer reported."""
    refetch_interval_ms: int = 5000
    """Minimum time between a learner's snapshot downloads, which are expensive for the source."""

    def supports(self, format_version: int) -> bool:
        """Return whether this release can run a cluster format."""
        return OLDEST_FORMAT <= format_version <= self.newest_format


class StagedSnapshot:
    """A snapshot that is written ahead of a learner's promotion, and the commands applied since."""

    def __init__(self, state: ReplicatedState, limits: Limits) -> None:
        self.format_version = state.application.format
        self.application_version = state.application_version
        self.checksum = state.checksum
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
        builder = self._builder
        chunks = list[SnapshotChunkRecord]()
        count = max(
            MIN_CHUNKS_PER_BATCH, min(self._new_log_bytes, self._limits.window_bytes) // self._limits.chunk_bytes
        )
        size = 0
        while self.completion_record is None and len(chunks) < count and size < BATCH_BYTES_MAX:
            if (data := builder.next_chunk()) is None:
                self.completion_record = SnapshotCompleteRecord(builder.slot, self._chunk_count, builder.digest())
            else:
                chunks.append(SnapshotChunkRecord(builder.slot, self._chunk_count, data))
                self._chunk_count += 1
                size += len(data)
        self._new_log_bytes = 0
        return chunks


class NonVoter:
    """A non-voting replica of the cluster state. At most one of its exchanges may be in progress."""

    def __init__(self, config: ReconfigurationConfig) -> None:
        self.status = LearnerStatus()
        self.users = UserTable()
        """The latest known user table."""
        self.state: ReplicatedState | None = None
        """The replicated state, once a snapshot has been loaded."""
        self._config = config
        self._is_staging = False
        self._staged: StagedSnapshot | None = None
        self._forced_recovery_id = ""
        self._incarnation = ""
        self._position: LogPosition = ("", NO_SLOT)
        self._sources: list[Peer] = []  # The source that responded most recently comes first.
        self._failures = 0

    @property
    def is_replicating(self) -> bool:
        """Whether the learner has a state and its last poll succeeded."""
        return self.state is not None and not self._failures

    def select_source(self, reports: Sequence[PeerReport], storage_id: str) -> Exchange[PeerReport | None]:
        """Select a ready member to fetch the state from, preferring a follower to the busier leader."""
        ready = [report for report in reports if report.is_ready]
        if not ready:
            self.status = LearnerStatus(error="no known node is serving clients", needs_source=True)
            return None
        if self.status.needs_source:
            self.status = LearnerStatus()
        source = max(ready, key=lambda report: (report.epoch.number, not report.is_leader))
        if source.epoch.admits(storage_id):
            return None
        if source.settings_mismatch:
            # After promotion, the members would reject this node and could lose their quorum.
            yield from self.discard_state(source.settings_mismatch)
            return None
        return source

    def fetch_state(self, source: PeerReport, peers: Sequence[Peer]) -> Exchange[None]:
        """Load a snapshot from `source`. Its members and `peers` become the sources of the log."""
        node = self._config.node
        epoch = source.epoch
        others = merge_peers(node, peers, epoch.members)  # After a move, the recorded addresses are outdated.
        self._sources = [source.peer, *(peer for peer in others if peer != source.peer)]
        self._forced_recovery_id = epoch.forced_recovery_id
        self._failures = 0
        self._incarnation = epoch.incarnation
        try:
            state, self._position = yield FetchState(self._sources[0], partial(self._load, epoch.number), node)
        except RequestError as error:
            yield from self.discard_state(f"cannot fetch snapshot from node {source.peer.node}: {error}")
            return
        self.state = state
        self.users = state.users
        self.status = LearnerStatus(state.applied)
        yield LogMessage(f"loaded snapshot at slot {state.applied}; replicating as a learner")

    def _load(self, epoch: int, download: SnapshotDownload) -> tuple[ReplicatedState, LogPosition]:
        check_epoch(download, epoch)
        if not self._config.supports(download.format):
            raise RequestError(f"it {describe_incompatibility(download.format)}")
        state = download.make_empty_state()
        state.application.format = download.format
        state.is_awaited = lambda client: False  # A learner has no clients, so reads can be skipped.
        try:
            state.activate_version(download.application_version)
            loader = SnapshotLoader(state, download.slot)
            for chunk in download.chunks:
                loader.add(chunk)
            loader.verify(download.get_digest())
        except (SnapshotError, ApplicationVersionError) as error:
            raise RequestError(str(error)) from error
        state.install_from(loader)
        state.start_epoch(epoch)
        return state, (download.log_id, download.slot)

    def catch_up(self, peers: Sequence[Peer]) -> Exchange[tuple[EpochInfo, StagedSnapshot | None] | None]:
        """Fetch and apply new commands, stopping at a reconfiguration.

        Returns:
            None if no reconfiguration was applied. Otherwise the next epoch, whose initial state is now `state`, and
            the snapshot that was staged for it.
        """
        state = self.state
        assert state is not None
        while (segment := (yield from self._fetch_next_segment())) is not None:
            runs = [run for _, run in segment.runs]
            if runs and (mismatch := (yield Compute(partial(_replay_runs, state, runs)))):
                # The commands had other effects here than on the source, as with different application code. If the
                # learner carried on, it would be promoted with a wrong state and serve it to clients.
                yield from self.discard_state(mismatch)
                return None
            if self._staged is not None and not all(map(self._staged.add, runs)):
                self.cancel_staging()
            self._position = segment.end_position
            self.status = LearnerStatus(state.applied, segment.is_complete)
            if (command := state.reconfiguration) is not None:
                # A learner that was promoted without support for the next epoch's versions would apply that epoch's
                # commands by other rules than its peers, and would return different results for the same log.
                if not self._config.supports(command.format):
                    yield from self.discard_state(f"the cluster {describe_incompatibility(command.format)}")
                    return None
                if problem := state.installed_versions.describe_incompatibility(command.application_version):
                    yield from self.discard_state(f"the cluster {problem}")
                    return None
                state.finish_epoch(command)
                state.start_epoch(command.epoch + 1)
                member_ids = [member.node for member in command.members]
                self._sources = sorted(
                    merge_peers(self._config.node, peers, command.members), key=lambda peer: peer.node not in member_ids
                )
                staged = self._staged
                self.cancel_staging()
                return EpochInfo.after(command, self._forced_recovery_id, self._incarnation), staged
            if segment.is_complete:
                break
        return None

    def _fetch_next_segment(self) -> Exchange[LogSegment | None]:
        """Fetch the next log segment from the first source that responds, or return None.

        The timeout starts short, to skip a stalled node, and doubles after each failed round in case all are busy.
        """
        errors = []
        timeout_s = POLL_TIMEOUT_S * 2**self._failures
        for source in self._sources:
            try:
                segment: LogSegment = yield FetchLog(source, self._position, timeout_s, self._config.node)
            except RequestError as error:
                errors.append(f"node {source.node}: {error}")
            else:
                self._sources = [source, *(other for other in self._sources if other != source)]
                self._failures = 0
                return segment
        self._failures += 1
        if self._failures >= FAILURES_MAX:
            yield from self.discard_state("; ".join(errors))
        return None

    def release_state(self) -> None:
        """Stop replicating, but keep the last status."""
        self.state = None
        self.cancel_staging()

    def discard_state(self, reason: str = "") -> Exchange[None]:
        """Discard the replicated state, and report `reason` in the status and the log."""
        is_new = reason not in ("", self.status.error)
        self.status = LearnerStatus(error=reason)
        if self.state is not None:
            # The state is part of reference cycles, so it could still be in memory when the next one is fetched.
            self.state.discard()
        self.release_state()
        if is_new:
            yield LogMessage(f"learner replication failed: {reason}", is_warning=True)

    # Snapshot staging

    def start_staging(self) -> bool:
        """Request a staged snapshot, and return False if one has already been requested."""
        was_staging, self._is_staging = self._is_staging, True
        return not was_staging

    def cancel_staging(self) -> None:
        """Discard the staged snapshot, if any."""
        self._is_staging = False
        self._staged = None

    @property
    def has_more_chunks(self) -> bool:
        """Whether a requested snapshot is incomplete."""
        return self._is_staging and (self._staged is None or self._staged.completion_record is None)

    def next_chunks(self) -> Exchange[list[SnapshotChunkRecord]]:
        """Produce the next chunks of the staged snapshot."""
        assert self.state is not None
        if self._staged is None:
            self._staged = yield Compute(partial(StagedSnapshot, self.state, self._config.limits))
        chunks: list[SnapshotChunkRecord] = yield Compute(self._staged.next_chunks)
        return chunks


def check_epoch(download: SnapshotDownload, epoch: int) -> None:
    """Raise `RequestError` unless a snapshot is from the epoch that the source's status reported.

    The members come from the status, so they would not match the state of any other epoch.
    """
    if download.epoch != epoch:
        raise RequestError(f"it has moved from epoch {epoch} to epoch {download.epoch}")


def _replay_runs(state: ReplicatedState, runs: Sequence[DecidedRun]) -> str:
    """Apply runs, and return an error message if their effects on the source cannot be reproduced."""
    try:
        for run in runs:
            replay(state, run.slot, run.count, run.body, checksum=run.checksum)
    except ReplayMismatchError as error:
        return str(error)
    return ""

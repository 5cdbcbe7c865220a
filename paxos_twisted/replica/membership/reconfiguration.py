"""The state machine that moves a node from one membership epoch to the next, without performing I/O.

    reconfiguration applied as a member or learner ──> append one transition record ───┐
      without a recent snapshot ─────┐                                                 ├──> new driver
    peers are in a newer epoch ──────┴───────────────> write a new log with a snapshot ┘

The server and the simulator both run it. After each input, the host calls `next_output` until it returns None, and
executes each output before it takes the next.
"""

from collections.abc import Callable, Generator, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, Final, NamedTuple

import msgspec

from paxos_twisted.common.format_version import describe_incompatibility
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId
from paxos_twisted.consensus.node_metadata import (
    LearnerStatus,
    NodeMetadata,
    describe_removal,
    has_quorum_joined,
    metadata_for_epoch,
)
from paxos_twisted.consensus.records import SnapshotCompleteRecord
from paxos_twisted.protocol.command import ApplicationVersion, MemberInfo, Reconfiguration
from paxos_twisted.replica.catch_up.exported_state import (
    UNKNOWN_TIME_MS,
    InitialState,
    LogSegment,
    stream_initial_state,
)
from paxos_twisted.replica.catch_up.log_tail import ClosedLog, LogPosition, LogTail, TailPage
from paxos_twisted.replica.catch_up.snapshots import TRANSITION_PREPARATION_TTL_MS
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.membership.epoch_transition import start_epoch, switch_epoch, switch_epoch_as_learner
from paxos_twisted.replica.membership.non_voter import NonVoter, ReconfigurationConfig, StagedSnapshot, check_epoch
from paxos_twisted.replica.membership.peer_requests import (
    EpochInfo,
    Exchange,
    FetchLog,
    FetchState,
    LogMessage,
    Peer,
    PeerReport,
    QueryPeers,
    Request,
    RequestError,
    SnapshotDownload,
    merge_peers,
)
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import SnapshotError, SnapshotVerifier

MISSED_LOG_TIMEOUT_S: Final = 10.0
"""Timeout for each segment of the log that a lagging member fetches for its archivers."""


class SuspendDriver(NamedTuple):
    """Output: stop delivering input to the driver, and pause client requests."""


class FinishTurn(NamedTuple):
    """Output: call `on_response` once the current turn's replies and peer messages have been sent."""


class LeaveEpoch(NamedTuple):
    """Output: close the old epoch's peer links, and ask its waiting clients to retry."""

    next_epoch: EpochInfo
    is_removed: bool
    successor: MemberInfo | None
    """The member to redirect the waiting clients to, if it is known."""


class WriteTransition(NamedTuple):
    """Output: flush the disk's queue, which ends with the transition record, and report it to `on_persisted`."""

    write_no: int


class StartEpoch(NamedTuple):
    """Output: build the next driver on the same store, and pass it to `on_driver_started`."""

    metadata: NodeMetadata
    learner_state: ReplicatedState | None
    """The state of a promoted learner, which replaces that of the old driver."""


class ReplaceLog(NamedTuple):
    """Output: atomically replace the log, recover from it, and pass the new driver to `on_driver_started`."""

    metadata: NodeMetadata
    build_state: Callable[[], InitialState]
    """Returns the new log's snapshot. It may run in another thread."""
    learner_state: ReplicatedState | None = None
    """The state of a promoted learner. Like that of the old driver, it is discarded before the new log is read."""


class AnnounceMembers(NamedTuple):
    """Output: direct clients to these members, because this node is not one of them."""

    members: tuple[MemberInfo, ...]


class SaveLastKnown(NamedTuple):
    """Output: cache the latest membership that this removed node has learned of, for its next start."""

    last_known: NodeMetadata


class StopForUpgrade(NamedTuple):
    """Output: stop the node, because the next epoch has a format or application version that it does not support."""

    format: int
    problem: str


Output = (
    Request
    | LogMessage
    | SuspendDriver
    | FinishTurn
    | LeaveEpoch
    | WriteTransition
    | StartEpoch
    | ReplaceLog
    | AnnounceMembers
    | SaveLastKnown
    | StopForUpgrade
)

_AWAITED_OUTPUTS: Final = Request | FinishTurn | WriteTransition | StartEpoch | ReplaceLog | StopForUpgrade
"""The outputs after which a procedure cannot continue by itself."""

type Procedure = Generator[Output, Any]


class _Handover(NamedTuple):
    """The data that the next epoch's driver inherits in memory."""

    old_metadata: NodeMetadata
    leader: NodeId
    closed_logs: tuple[ClosedLog, ...]


class Reconfigurator:
    """The reconfiguration state machine of one process.

    It runs one procedure at a time: either a poll of the other nodes, or the transition after a locally applied
    reconfiguration, which cancels any poll. Procedures are generators that yield outputs.

    Args:
        config: The node's settings.
        driver: The driver that was recovered at startup.
        peers: The nodes to query in that driver's epoch.
        last_known: The value of the last `SaveLastKnown` output, or empty metadata.
        now_ms: The current time on the monotonic clock.
    """

    def __init__(
        self,
        config: ReconfigurationConfig,
        driver: Driver,
        peers: Sequence[Peer],
        last_known: NodeMetadata,
        now_ms: int,
    ) -> None:
        self.learner = NonVoter(config)
        self._config = config
        self._driver = driver
        self._peers = peers
        self._last_known = last_known
        self._now_ms = now_ms
        self._procedure: Procedure | None = None
        self._awaited: Output | None = None  # The output on which the procedure is blocked.
        self._response: object = None
        self._handover: _Handover | None = None
        self._next_poll_ms = now_ms + config.fast_poll_interval_ms
        self._next_fetch_ms = now_ms
        self._highest_epoch = driver.state.epoch
        self._has_epoch_hint = False  # A peer reported a newer epoch, and may need this node for a quorum.
        self._dialer: Peer | None = None  # A node that has dialed from a newer epoch since the last poll.
        # Supplied by the operator, since an empty node's configuration may be stale.
        self._seed_members: tuple[MemberInfo, ...] = ()
        self._is_writing_chunks = False
        self._staged_until_ms = now_ms
        if members := self.last_known_members:
            driver.join_guard.latest_members = members

    @property
    def learner_status(self) -> LearnerStatus | None:
        """The learner's progress, or None if the node has joined a cluster."""
        return None if self._has_joined else self.learner.status

    @property
    def last_known_members(self) -> tuple[MemberInfo, ...]:
        """The members of the latest known epoch after this node's own, if any."""
        return self._last_known.get_members_if_newer(self._driver.join_guard.metadata)

    @property
    def _has_joined(self) -> bool:
        return bool(self._driver.join_guard.metadata.initial_members)

    def next_output(self) -> Output | None:
        """Return the next output to execute, or None if there is none until the next input."""
        procedure = self._procedure
        if procedure is None or self._awaited is not None:
            return None
        response, self._response = self._response, None
        try:
            output = procedure.throw(response) if isinstance(response, RequestError) else procedure.send(response)
        except StopIteration:
            self._procedure = None
            return None
        if isinstance(output, _AWAITED_OUTPUTS):
            self._awaited = output
        return output

    def _run(self, procedure: Procedure | None) -> None:
        self._procedure = procedure
        self._awaited = None
        self._response = None

    # Inputs

    def on_reconfiguration(self, command: Reconfiguration) -> None:
        """Begin the transition after the driver has applied a reconfiguration."""
        self._run(self._transition_as_member(command))

    def on_peer_epoch(self, epoch: int, peer: Peer) -> None:
        """Have the next poll query a node that has dialed from `epoch`, and poll early if that epoch is news.

        The node may be a new member that is the only reachable source of the state, and whose address is unknown here.
        """
        state = self._driver.state
        users = state.users if self._has_joined else self.learner.users
        if epoch <= state.epoch or peer.node in users.revoked_nodes():
            return
        self._dialer = peer
        if epoch <= self._highest_epoch:
            return
        self._highest_epoch = epoch
        self._has_epoch_hint = True
        is_participating = self._driver.join_guard.is_participating
        self._next_poll_ms = self._now_ms + (self._config.fast_poll_interval_ms if is_participating else 0)

    def on_tick(self, now_ms: int, *, has_epoch_mismatch: bool) -> None:
        """Start a poll if one is due. `has_epoch_mismatch` is whether a peer rejects this node's epoch."""
        self._now_ms = now_ms
        if now_ms < self._next_poll_ms or self._procedure is not None:
            return
        if self._dialer is not None or has_epoch_mismatch or not self._driver.join_guard.is_participating:
            self._run(self._poll([] if self._dialer is None else [self._dialer]))
            self._has_epoch_hint = False
            self._dialer = None
        else:
            self._next_poll_ms = now_ms + self._config.poll_interval_ms

    def on_response(self, request: Request | FinishTurn, response: object = None) -> None:
        """Accept a request's response or `RequestError`. Responses to a canceled poll are ignored."""
        # A transition can replace a poll whose request is still in flight. Its late response must not resume the
        # transition, which could then start the next epoch before the transition record is durable.
        if request is self._awaited:
            self._awaited = None
            self._response = response

    def on_persisted(self, write_no: int) -> None:
        """Continue the transition if its record is among the writes up to `write_no`."""
        if isinstance(self._awaited, WriteTransition) and write_no >= self._awaited.write_no:
            self._awaited = None

    def on_driver_started(self, driver: Driver, peers: Sequence[Peer], now_ms: int) -> None:
        """Complete the transition with the new epoch's driver and peers."""
        handover, self._handover = self._handover, None
        assert handover is not None
        self._run(None)
        self._driver = driver
        self._peers = peers
        self._now_ms = now_ms
        self._highest_epoch = driver.state.epoch
        self._has_epoch_hint = False
        self._dialer = None
        self._next_poll_ms = now_ms + self._config.fast_poll_interval_ms
        driver.tail.closed_logs = handover.closed_logs
        start_epoch(driver, handover.old_metadata, handover.leader, now_ms)

    def prepare(self, members: tuple[MemberInfo, ...]) -> bool:
        """Request a recent snapshot ahead of a membership change, and return whether this node is ready.

        A node that has no state yet fetches it from one of `members`.
        """
        driver = self._driver
        if self._has_joined:
            return not driver.join_guard.is_participating or driver.prepare_transition()
        if self.learner.state is None:
            self._seed_members = members
            return True
        # Do not stage on top of a restored backup, since the store keeps only the newer snapshot.
        if driver.snapshots.base_slot == NO_SLOT and self.learner.start_staging():
            self._next_poll_ms = self._now_ms
        self._staged_until_ms = self._now_ms + TRANSITION_PREPARATION_TTL_MS
        return not self.learner.has_more_chunks

    # Polling

    def _poll(self, dialers: Sequence[Peer]) -> Procedure:
        learner = self.learner
        started_ms = self._now_ms
        if self._has_joined:
            yield from learner.discard_state()
        if started_ms >= self._staged_until_ms:
            learner.cancel_staging()
        try:
            yield from self._discover_epoch(dialers) if learner.state is None else self._advance_learner(learner.state)
        except RequestError as error:  # The state may be partially updated.
            yield from learner.discard_state(str(error))
        if self._has_epoch_hint:
            self._next_poll_ms = self._now_ms
        elif learner.is_replicating:
            self._next_poll_ms = started_ms + self._config.fast_poll_interval_ms
        else:
            # Members reject polls while they switch epochs. Quick retries would exhaust the learner's attempts and
            # make it discard its state. The first handshake from the new epoch ends this wait early.
            self._next_poll_ms = self._now_ms + self._config.poll_interval_ms

    def _discover_epoch(self, dialers: Sequence[Peer]) -> Procedure:
        """Query other nodes for a newer epoch, and start replicating as a learner if this node is new."""
        config = self._config
        join_guard = self._driver.join_guard
        metadata = join_guard.metadata
        storage_id = join_guard.storage_id
        peers = merge_peers(
            config.node, self._peers, [*metadata.members, *self.last_known_members] or self._seed_members
        )
        reports = yield from self._query(peers)
        sources = self._rank_sources(reports, metadata.epoch)
        removal = sources[0].epoch if sources and not sources[0].epoch.admits(storage_id) else None
        yield from self._transition_from_peers(self._select_admissions(sources, removal))
        if metadata.has_participated or not any(report.is_ready for report in reports):
            # All known members may have been replaced. Any other node is trusted only if it lists this data directory,
            # because it could belong to a different cluster with the same name.
            others = merge_peers(config.node, [*config.configured_peers, *dialers], ())
            other_reports = yield from self._query([peer for peer in others if peer not in peers])
            other_sources = self._rank_sources(other_reports, metadata.epoch)
            yield from self._transition_from_peers(self._select_admissions(other_sources, removal))
        if not self._has_joined:
            source = yield from self.learner.select_source(reports, storage_id)
            if source is not None and self._now_ms >= self._next_fetch_ms:
                yield from self.learner.fetch_state(source, self._peers)
                self._next_fetch_ms = self._now_ms + config.refetch_interval_ms
        if removal is not None and (yield from self._is_needed_by(removal)):
            yield from self._transition_from_peers(sources)
        elif removal is not None:
            yield from self._fence(removal)

    def _select_admissions(self, sources: Sequence[PeerReport], removal: EpochInfo | None) -> list[PeerReport]:
        """Return the sources whose epoch lists this data directory, and is not superseded by the epoch `removal`."""
        # The node ID alone is not enough. Suppose that node 2 has voted in the source's epoch, and then returns with an
        # empty disk. If it entered that epoch with a peer's state, it would act as node 2 without those votes, and
        # could help to overwrite a decided value [rule 37].
        return [
            source
            for source in sources
            if source.epoch.admits(self._driver.join_guard.storage_id)
            and (
                removal is None
                or source.epoch.number > removal.number
                or source.epoch.incarnation > removal.incarnation
            )
        ]

    def _is_needed_by(self, epoch: EpochInfo) -> Exchange[bool]:
        """Return whether this node must keep voting until it has the state of `epoch`, which removed it [rule 38].

        Until a quorum has entered that epoch, all nodes with its state may fail. The other members then need either
        this node's vote to complete the old log, or its copy of the state. A node that is further behind can be fenced,
        because it still enters any epoch in between that lists it.
        """
        join_guard = self._driver.join_guard
        if not join_guard.is_participating or epoch.number > join_guard.metadata.epoch + 1:
            return False
        peers = merge_peers(NO_NODE, self._config.configured_peers, epoch.members)  # A successor may have this ID.
        storage_ids = {member.node: member.storage_id for member in epoch.members}
        reports = yield from self._query([peer for peer in peers if peer.node in storage_ids])
        entered = [storage_ids[report.peer.node] for report in reports if report.epoch.number >= epoch.number]
        return not has_quorum_joined(storage_ids.values(), entered)

    def _query(self, peers: Sequence[Peer]) -> Exchange[list[PeerReport]]:
        """Return the reports of the reachable peers that have this node's cluster name."""
        reports = (yield QueryPeers(peers)) if peers else []
        return [report for report in reports if report.cluster == self._config.cluster]

    def _rank_sources(self, reports: Sequence[PeerReport], after_epoch: int) -> list[PeerReport]:
        """Return the nodes in epochs after `after_epoch`, starting with the best source in the newest epoch.

        Nodes from before or after a restore or forced recovery are ignored, unless this node is new or they list it as
        a member. A cluster that preceded this node's own may have listed it before the recovery, so it is ignored even
        then, except by a founder, whose storage ID was new.
        """
        join_guard = self._driver.join_guard
        candidates = [
            report
            for report in reports
            if report.epoch.number > after_epoch
            # A diverged node's state is known to be wrong, and this node would replace its own with it.
            and not report.is_diverged
            # A node that was restored from a converted backup can meet the old cluster, which may have changed members.
            and not report.is_obsolete
            # Suppose that this node's cluster was recovered by force, and that nodes of the old cluster come back in a
            # higher epoch that still lists this node. Following them would replace its state with theirs, and discard
            # the writes that were acknowledged since the recovery [rule 36].
            and not "" < report.epoch.incarnation < join_guard.metadata.inherited_incarnation
            and (
                not self._has_joined
                or _has_same_history(report.epoch, join_guard.metadata)
                or report.epoch.admits(join_guard.storage_id)
            )
        ]
        return sorted(candidates, key=attrgetter("epoch.number", "is_ready", "applied"), reverse=True)

    def _advance_learner(self, state: ReplicatedState) -> Procedure:
        if (epoch_end := (yield from self.learner.catch_up(self._peers))) is not None:
            epoch, staged = epoch_end
            # Having the state does not make a learner a member. If it voted under an ID that the reconfiguration gave
            # to another data directory, two nodes would count as one voter, and each could complete a quorum for a
            # different value [rule 37].
            if epoch.admits(self._driver.join_guard.storage_id):
                yield from self._transition_as_learner(epoch, state, staged)
            else:
                yield from self._fence(epoch)
        elif self.learner.has_more_chunks and not self._is_writing_chunks:
            # Chunks are queued within a poll, so they always precede the epoch transition record.
            chunks = yield from self.learner.next_chunks()
            if chunks and not self._has_joined:
                self._is_writing_chunks = True
                self._driver.writes.add(*chunks)
                self._driver.writes.call_when_durable(self._on_chunks_durable)

    def _on_chunks_durable(self) -> None:
        self._is_writing_chunks = False
        self._next_poll_ms = self._now_ms

    def _fence(self, epoch: EpochInfo) -> Procedure:
        """Stop participating because a newer epoch does not include this node."""
        known = self._last_known
        if self._has_joined and (epoch.forced_recovery_id != known.forced_recovery_id or epoch.number > known.epoch):
            self._last_known = NodeMetadata(
                epoch=epoch.number, forced_recovery_id=epoch.forced_recovery_id, members=epoch.members
            )
            yield SaveLastKnown(self._last_known)
        members = self.last_known_members or epoch.members
        yield AnnounceMembers(members)
        self._driver.join_guard.latest_members = members
        self._driver.join_guard.leave(describe_removal(self._config.node, epoch.number, epoch.members))

    # Transitions. A procedure is never resumed after `StartEpoch`, `ReplaceLog` or `StopForUpgrade`.

    def _transition_as_member(self, command: Reconfiguration) -> Procedure:
        driver = self._driver
        state = self._driver.access.unchecked_state
        yield from self._require_support(command.format, command.application_version)
        # The old engine must get no further input. A vote that it wrote after the transition record would be read back
        # as a vote in the new epoch, where phase 1 could revive a command that this epoch discarded [rule 33].
        yield SuspendDriver()
        yield FinishTurn()
        last_slot = state.applied
        formats = (state.application.format, command.format)
        previous_version = state.application_version
        state.finish_epoch(command)
        epoch = EpochInfo.after(command, driver.join_guard.metadata.forced_recovery_id, state.incarnation)
        metadata = yield from self._leave_epoch(
            epoch, driver.tail.close_epoch(last_slot, state.applied), state.application_version
        )
        if (written := switch_epoch(driver, metadata, formats, previous_version)) is None:
            yield ReplaceLog(metadata, partial(stream_initial_state, state))
        else:
            yield from self._start_when_durable(written, None)

    def _transition_as_learner(
        self, epoch: EpochInfo, state: ReplicatedState, staged: StagedSnapshot | None
    ) -> Procedure:
        """Promote the learner, using its staged snapshot if possible and writing a new log otherwise."""
        yield SuspendDriver()
        metadata = yield from self._leave_epoch(epoch, (), state.application_version)
        snapshot = None if staged is None else staged.completion_record
        # A bootstrap during this poll may have discarded the staged chunks.
        if self._has_joined or staged is None or snapshot is None or snapshot.slot >= state.applied:
            yield ReplaceLog(metadata, partial(stream_initial_state, state), state)
        else:
            metadata = msgspec.structs.replace(metadata, epoch_base_slot=state.applied)
            written = switch_epoch_as_learner(self._driver, state, staged, metadata)
            yield from self._start_when_durable(written, state)

    def _transition_from_peers(self, sources: Sequence[PeerReport]) -> Procedure:
        """Try each source in turn, because even the best one may never provide its state, as when it is fenced."""
        for source in sources:
            yield from self._transition_from_peer(source)

    def _transition_from_peer(self, source: PeerReport) -> Procedure:
        """Enter a peer's epoch with its snapshot. This returns only if the download fails."""
        tail = self._driver.tail
        try:
            state = yield FetchState(source.peer, partial(_read_initial_state, self._config, source.epoch.number))
        except RequestError as error:
            yield LogMessage(f"cannot fetch snapshot from node {source.peer.node}: {error}", is_warning=True)
            return
        yield from self._require_support(state.format, state.application_version)
        segments = yield from _fetch_missed_segments(source.peer, (tail.log_id, tail.last_slot))
        yield SuspendDriver()
        closed_logs = _complete_log_tail(tail, segments, self._now_ms) if segments else ()
        metadata = yield from self._leave_epoch(source.epoch, closed_logs, state.application_version)
        yield ReplaceLog(metadata, lambda: state)

    def _require_support(self, format_version: int, application_version: ApplicationVersion | None) -> Procedure:
        # A node that continued with its old code would apply the next epoch's commands by other rules than its peers,
        # and would return different results for the same log [rule 32].
        if not self._config.supports(format_version):
            yield StopForUpgrade(format_version, describe_incompatibility(format_version))
        if problem := self._driver.state.installed_versions.describe_incompatibility(application_version):
            yield StopForUpgrade(format_version, problem)

    def _leave_epoch(
        self, epoch: EpochInfo, closed_logs: tuple[ClosedLog, ...], application_version: ApplicationVersion | None
    ) -> Generator[Output, Any, NodeMetadata]:
        """End the current epoch, and return the node's metadata for the next one [rule 35]."""
        node = self._config.node
        join_guard = self._driver.join_guard
        self._handover = _Handover(join_guard.metadata, epoch.leader, closed_logs)
        self._is_writing_chunks = False
        self._seed_members = ()
        previous = msgspec.structs.replace(
            join_guard.metadata, forced_recovery_id=epoch.forced_recovery_id, inherited_incarnation=epoch.incarnation
        )
        metadata = metadata_for_epoch(
            epoch.number, epoch.members, node, join_guard.storage_id, previous, join_guard.file_id
        )
        successor_id = node if epoch.leader == NO_NODE else epoch.leader
        # A redirect tells the waiting clients that their commands were not applied. Only a node that has applied the
        # whole log knows that. Suppose that this node proposed a command and was cut off, and that the others applied
        # it before they changed the membership. Its client must be told that the outcome is unknown [rule 36].
        successor = next((member for member in epoch.members if member.node == successor_id and epoch.is_applied), None)
        yield LeaveEpoch(epoch, bool(metadata.fence_reason), successor)
        self.learner.release_state()
        return join_guard.prepare_next_epoch(msgspec.structs.replace(metadata, application_version=application_version))

    def _start_when_durable(self, metadata: NodeMetadata, learner_state: ReplicatedState | None) -> Procedure:
        # Suppose that the new epoch's first leader started at once, proposed a command, and lost power before this
        # write. It would restart in the old epoch, where it could apply the reconfiguration again and skip phase 1 a
        # second time. Unless a peer noticed the rollback and fenced it, it could then propose a different command in
        # the same slot and round [rule 34].
        yield WriteTransition(self._driver.writes.last_write_no)
        yield StartEpoch(metadata, learner_state)


def may_be_outdated(driver: Driver, page: TailPage | None) -> bool:
    """Return whether a node must refuse `FetchLog`, because other nodes may have entries after `page`.

    A node that is cut off would otherwise present the end of its own log as the end of the cluster's. A learner or an
    archiver would keep polling it, and believe that it is caught up while it misses acknowledged writes.
    """
    return bool(driver.not_ready_reason) and driver.state.reconfiguration is None and (page is None or page.is_complete)


def _has_same_history(epoch: EpochInfo, metadata: NodeMetadata) -> bool:
    """Return whether `epoch` can belong to this node's cluster. A node that missed the bootstrap has no incarnation."""
    incarnations = {epoch.incarnation, metadata.cluster_incarnation} - {""}
    return epoch.forced_recovery_id == metadata.forced_recovery_id and len(incarnations) <= 1


def _read_initial_state(config: ReconfigurationConfig, epoch: int, download: SnapshotDownload) -> InitialState:
    """Receive a snapshot, and verify that it can be loaded before it replaces this node's log."""
    check_epoch(download, epoch)
    if download.slot == NO_SLOT:
        # Every epoch after the first starts with a state, so this source has none to give. Entering the epoch with its
        # empty state would replace this node's log, and discard the acknowledged writes in it [rule 34].
        raise RequestError("it has lost its snapshot")
    chunks = download.spool(download.chunks)
    snapshot = SnapshotCompleteRecord(download.slot, sum(1 for _ in chunks), download.get_digest())
    state = download.make_empty_state()
    version = download.application_version
    # Only a supported format and version can be verified. For any other, the caller stops the node and asks for an
    # upgrade.
    if config.supports(download.format) and not state.installed_versions.describe_incompatibility(version):
        state.application.format = download.format
        state.activate_version(version)
        verifier = SnapshotVerifier(state, snapshot.slot)
        try:
            for chunk in chunks:
                verifier.add(chunk)
            verifier.verify(snapshot.digest)
        except SnapshotError as error:
            raise RequestError(str(error)) from error
    return InitialState(snapshot, chunks, download.format, version)


def _fetch_missed_segments(source: Peer, position: LogPosition) -> Exchange[list[LogSegment]]:
    """Fetch the log from `position` to the end of its epoch for archivers, or return an empty list on failure."""
    segments: list[LogSegment] = []
    while not (segments and segments[-1].next_position):
        try:
            segments.append((yield FetchLog(source, position, MISSED_LOG_TIMEOUT_S)))
        except RequestError:
            return []
        if segments[-1].is_complete:  # The source is back in the old epoch, so its log has no end.
            return []
        position = segments[-1].end_position
    return segments


def _complete_log_tail(tail: LogTail, segments: Sequence[LogSegment], now_ms: int) -> tuple[ClosedLog, ...]:
    """Append the missed segments to the log tail, and close it."""
    last_slot = tail.last_slot
    for segment in segments:
        for decided_ms, run in segment.runs:
            if run.slot + run.count - 1 > last_slot:
                local_ms = decided_ms if decided_ms == UNKNOWN_TIME_MS else now_ms - (segment.now_ms - decided_ms)
                # Nodes divide the log into runs differently.
                tail.add(local_ms, run if run.slot > last_slot else run.split(last_slot + 1)[1])
    _, end = segments[-1].end_position
    return tail.close_epoch(end, end)

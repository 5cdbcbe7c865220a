"""The driver, which feeds inputs to the consensus engine and acts on its output.

Once per reactor turn, it starts the disk write, sends the messages that do not depend on it, releases messages whose
writes have become durable, applies decided commands and replies to clients.

The driver does no I/O itself. It is hosted by both the Twisted node (`paxos_twisted.server`) and the simulator
(`paxos_twisted_lab.simulator.world.node`), so the simulator runs production code.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, get_args

import msgspec

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Role, Slot, StateStatus
from paxos_twisted.consensus.engine import Batch, DecidedRun, DiskState, LinkState, Output
from paxos_twisted.consensus.events import (
    StateDiverged,
    StepDownCause,
)
from paxos_twisted.consensus.node_metadata import DIVERGED_REASON, JoinHandshake
from paxos_twisted.consensus.read_index import ReadIndexMessage
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.protocol.command import (
    ApplicationVersion,
    Command,
    HashCheckpoint,
    InternalCommand,
    MemberInfo,
    Reconfiguration,
    Run,
    SettingsChange,
    UserChange,
)
from paxos_twisted.protocol.forwarding import ExpediteDecisions, ForwardedRun, ForwardingMessage, ForwardRejected
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.replica.catch_up.log_tail import LogTail
from paxos_twisted.replica.catch_up.snapshots import SnapshotManager
from paxos_twisted.replica.catch_up.state_transfer import (
    ProgressReport,
    SnapshotMessage,
    SnapshotRequest,
    Throttle,
    TransferMessage,
)
from paxos_twisted.replica.config import RecoveredState, ReplicaConfig
from paxos_twisted.replica.durability.join_guard import JoinGuard
from paxos_twisted.replica.durability.write_barrier import WriteBarrier
from paxos_twisted.replica.integrity.divergence import DivergenceDetector, hash_executed_set
from paxos_twisted.replica.integrity.peer_progress import PeerProgress
from paxos_twisted.replica.integrity.replay_check import ChecksumRecorder, ReplayVerifier
from paxos_twisted.replica.integrity.state_access import Outlet, StateAccess
from paxos_twisted.replica.interfaces import ReplicaIO, ReplicaObservers
from paxos_twisted.replica.requests.expediter import DecisionExpediter
from paxos_twisted.replica.requests.flow_control import FlowControl, LoadSample
from paxos_twisted.replica.requests.forwarding import Forwarder, ForwardReceiver
from paxos_twisted.replica.requests.proposal_queue import ProposalQueue
from paxos_twisted.replica.requests.reads import ReadBatch, ReadCoordinator
from paxos_twisted.replica.requests.reconfiguration_proposer import ReconfigurationProposer
from paxos_twisted.replica.requests.request_handler import RequestHandler
from paxos_twisted.replica.requests.retries import RetryFilter
from paxos_twisted.replica.status import ReplicaStatus, StatusReader
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.statemachine.metadata import StateMetadata
from paxos_twisted.statemachine.optional import UsesLocalClock, has_deadlines
from paxos_twisted.statemachine.replicated_state import ReplicatedState, UnsupportedCommandError
from paxos_twisted.statemachine.snapshot_format import SnapshotBuilder, SnapshotError
from paxos_twisted.statemachine.users import UserChangeOutcome

THROTTLE_DURATION_MS = 3 * TICK_MS
"""Duration of the backpressure from one `Throttle` message. The sender repeats it every tick as needed."""

OUTAGE_STALENESS_MS = 1500
"""Time without a confirmed and applied read index after which a node assumes that clients cannot write."""

OUTAGE_SLOW_LINK_MS = 15_000
"""Upper bound on that time, which grows by two read index requests on a slow or busy link."""


def _noop(*_: object) -> None:
    pass


class ReplicaComponents(msgspec.Struct, frozen=True, kw_only=True):
    """The components of a replica. Each depends only on those listed before it, and none on the driver."""

    writes: WriteBarrier
    join_guard: JoinGuard
    apply_queue: ApplyQueue
    tail: LogTail
    verifier: ReplayVerifier
    recorder: ChecksumRecorder
    divergence: DivergenceDetector
    snapshots: SnapshotManager
    access: StateAccess
    progress: PeerProgress
    status_reader: StatusReader
    reads: ReadCoordinator
    retries: RetryFilter
    proposal_queue: ProposalQueue
    flow_control: FlowControl
    request_handler: RequestHandler
    expediter: DecisionExpediter
    forwarder: Forwarder
    forward_receiver: ForwardReceiver
    reconfiguration_proposer: ReconfigurationProposer


class Driver:
    """Dispatcher of a replica's inputs, which also orders each turn: propose, persist, send, apply, read.

    Use `paxos_twisted.replica.build.build_replica` to create one.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        recovered: RecoveredState,
        state: ReplicatedState,
        io: ReplicaIO,
        *,
        observers: ReplicaObservers,
        components: ReplicaComponents,
    ) -> None:
        self.node = config.node
        self.limits = config.limits
        self.addresses = config.addresses
        self.engine = recovered.engine
        self._state = state
        self.state: StateMetadata = state
        """What the server may know about the state at any time. For its data, ask `access`."""
        self.access = components.access
        self.host = io.host
        self.message_type: Any = self.engine.message_type | TransferMessage | ReadIndexMessage | ForwardingMessage
        """Union of all peer message types, for the codec."""
        self.is_ordered = recovered.partial_order_engine is None
        """Whether all replicas apply commands in the same total order."""
        self.now_ms = 0
        self._last_commit_s = 0.0
        self._outage_ms = OUTAGE_STALENESS_MS
        self._last_tick_round = self.engine.round
        self.applied_hooks = [] if observers.on_applied is None else [observers.on_applied]
        """Observers that receive the first slot and the commands of each applied run.

        After a snapshot is installed, they receive the next slot and no commands.
        """
        self.writes = components.writes
        self.join_guard = components.join_guard
        self.apply_queue = components.apply_queue
        self.tail = components.tail
        self.snapshots = components.snapshots
        self.reads = components.reads
        self._retries = components.retries
        self.proposal_queue = components.proposal_queue
        self.expediter = components.expediter
        self.forwarder = components.forwarder
        self._forward_receiver = components.forward_receiver
        self.divergence = components.divergence
        self._verifier = components.verifier
        self._recorder = components.recorder
        self._is_stopping = False
        self._progress = components.progress
        self._status_reader = components.status_reader
        self._flow_control = components.flow_control
        self._request_handler = components.request_handler
        self._reconfiguration_proposer = components.reconfiguration_proposer
        self._peers = config.peers
        self._partial_order_engine = recovered.partial_order_engine
        self._disk = io.disk
        self._clients = io.clients
        self._clock = io.clock
        self._bytes_received = io.bytes_received
        self._make_nonce = io.make_nonce
        self._metrics = observers.metrics
        self._subscriptions = observers.subscriptions
        self._handlers: dict[type[Any], Callable[[Any], None]] = {
            **dict.fromkeys(get_args(SnapshotMessage), self.snapshots.on_message),
            **dict.fromkeys(get_args(ReadIndexMessage), self.reads.on_message),
            SnapshotRequest: self._on_snapshot_request,
            ProgressReport: self._on_progress,
            Throttle: self._on_throttle,
            ForwardedRun: self._forward_receiver.on_run,
            ForwardRejected: self.forwarder.on_rejected,
            ExpediteDecisions: self.expediter.on_request,
        }

    # Inputs

    def on_message(self, src: NodeId, message: Any) -> None:
        """Dispatch a message from peer `src`."""
        handler = self._handlers.get(type(message))
        if type(message) is JoinHandshake:
            self.join_guard.on_handshake(message)
        elif not (self.join_guard.is_participating and src in self.join_guard.confirmed_peers):
            # Until the handshake, either node may have lost its disk. Its vote could then contradict one that it has
            # forgotten, and a message to this node may be a reply to a process with another data directory [rule 53].
            return
        elif handler is None:
            self.engine.on_clock(self._clock())
            self.engine.on_message(src, message)
            if not self.engine.has_output:
                return
        else:
            handler(message)
        self.host.flush_soon()

    def on_requests(self, body: Run, commands: Sequence[Command[Any]], cost: int = 0) -> None:
        """Handle commands that arrived together. `cost` is their total cost, or 0 for one unit each."""
        # While any commands are held, new ones wait too, because they would otherwise overtake those.
        if self._retries.held_cost or self._must_hold_commands:
            body, commands = self._retries.drop_repeats(body, commands)
            if commands:
                self._retries.hold(partial(self.on_requests, body, commands, cost), cost or len(commands), len(body))
        elif self.accepts_commands:
            body, commands = self._retries.filter(body, commands)
            if commands:
                self._request_handler.on_requests(body, commands, cost)
        else:
            self._request_handler.redirect(commands, self.status)

    def forward(self, body: Run, commands: Sequence[Command[Any]], cost: int) -> None:
        """Send commands of one user to the leader instead of redirecting their clients."""
        body, commands = self._retries.filter(body, commands)
        if commands:
            self.forwarder.submit(body, commands, cost, is_filtered=self._retries.is_active)
        self.host.flush_soon()

    def on_forwarded(self, run: ForwardedRun, is_draining: bool = False) -> None:
        """Handle a follower's run that has passed admission control."""
        if self._retries.held_cost or self._must_hold_commands:
            self._retries.hold(partial(self.on_forwarded, run, is_draining), run.cost, len(run))
            return
        self._forward_receiver.on_admitted(run, is_serving=self.accepts_commands and not is_draining)
        if run.sender in self._peers:  # The run may have been queued before its sender was removed.
            self.expediter.on_forwarded(run.sender, self.proposal_queue.pending_count)

    def on_reads(self, batch: ReadBatch) -> None:
        """Handle reads that bypass the log."""
        if self.join_guard.is_participating:
            self.expediter.request()
            self.reads.submit(batch)
            self.host.flush_soon()
        else:
            batch.redirect(self.status.make_redirect)

    def on_persisted(self, write_no: int) -> None:
        """Release the messages and callbacks that were waiting for writes up to `write_no`."""
        needs_flush = True
        if self.writes.on_persisted(write_no):
            if self.writes.release(self.join_guard):
                self.host.flush_io(is_write_awaited=False)
            self.engine.on_persisted(self.writes.durable_engine_write_no)
            needs_flush = self.engine.has_output
        for action in self.writes.pop_ready_callbacks():
            needs_flush = True
            action()
            if self.snapshots.receiver.is_ready_to_install:
                self._install_snapshot()
        if needs_flush:
            self.host.flush_soon()

    def on_tick(self, now_ms: int) -> None:
        """Advance timers to the monotonic time `now_ms`. The host calls this every `TICK_MS`."""
        self.now_ms = now_ms
        self._tick_components()
        if not self.join_guard.is_participating:
            return
        self._tick_engine()
        self._detect_outage()
        self.proposal_queue.propose_due(now_ms)
        self._tick_snapshots()
        self._throttle_for_transfers()
        self.proposal_queue.propose_barrier_if_due(now_ms)
        self._propose_checkpoint_if_due()
        self.reads.on_tick()
        self._report_progress()
        self.host.flush_soon()

    def _tick_components(self) -> None:
        """Advance the timers that also run while this node waits to join."""
        now_ms = self.now_ms
        self.tail.learners.now_ms = now_ms
        self.writes.on_tick(now_ms)
        self.proposal_queue.on_tick(now_ms)
        self._flow_control.on_tick(now_ms)
        self.forwarder.on_tick(now_ms)
        self.expediter.on_tick(now_ms)
        self.join_guard.on_tick(now_ms)
        self._status_reader.on_tick(now_ms)
        self._recorder.on_tick(now_ms)
        try:
            self.snapshots.receiver.on_load_tick()
        except SnapshotError as error:
            self.host.stop(f"disk failure: {error}")
            raise

    def _tick_engine(self) -> None:
        """Tell the engine about the disk and the traffic from its peers, and then run its timers."""
        assert self.join_guard.is_participating, "a node that may have lost promises must not campaign or vote"
        self._report_disk_state()
        self.engine.on_disk_latency(self.writes.timer.waited_ms, self.writes.timer.recent_wait_ms)
        self.engine.on_clock(self._clock())
        for peer in self._peers:
            self.engine.on_received(peer, self._bytes_received(peer))
        self.engine.on_loading(self._state.is_discarded)
        self.engine.on_tick(self.now_ms)

    def _detect_outage(self) -> None:
        """Tell an application with deadlines if its clients may have been unable to renew them."""
        application = self._state.application
        if not (self.is_ordered and isinstance(application, UsesLocalClock) and has_deadlines(application)):
            return
        if self.engine.round != self._last_tick_round or not self.reads.is_fresh(self._outage_ms):
            self._last_tick_round = self.engine.round
            self.call_guarded("propose", application.on_outage)
        # This takes effect at the next tick, so that a stall cannot excuse itself.
        self._outage_ms = min(OUTAGE_STALENESS_MS + 2 * self.reads.round_trip_ms, OUTAGE_SLOW_LINK_MS)

    def _tick_snapshots(self) -> None:
        """Install a downloaded snapshot, and continue to write, send or fetch snapshots."""
        if self.snapshots.receiver.is_ready_to_install:
            self._install_snapshot()
        self.snapshots.on_tick(
            self.now_ms,
            may_store=self.access.permits(Outlet.STORED_SNAPSHOT),
            is_disk_full=self.writes.disk_state is DiskState.FULL,
            is_low_on_space=not (self._progress.has_free_space and self._progress.quorum_has_space),
        )

    def _throttle_for_transfers(self) -> None:
        """Slow down the clients of all nodes if they outpace a node that is catching up, or a compaction."""
        is_outpacing_peer = self.snapshots.should_throttle_for_peer or self.tail.learners.should_throttle
        is_outpacing_compaction = not self._progress.quorum_has_space and self.snapshots.writer.must_block_writes
        if is_outpacing_peer or is_outpacing_compaction or self.snapshots.should_throttle_for_load:
            throttle = Throttle(self.node)
            self._on_throttle(throttle)
            self.join_guard.send(self._peers, throttle)

    def _propose_checkpoint_if_due(self) -> None:
        """Continue hashing the state, and ask all nodes to hash theirs at the same slot when that is due."""
        if self.access.permits(Outlet.DIGEST) and self.divergence.on_tick(self.now_ms) and self.accepts_commands:
            self._propose_change(HashCheckpoint(self._make_nonce()))

    def _report_progress(self) -> None:
        """Send the peers this node's periodic report, if it is due."""
        spare_bytes = self._disk.free_bytes - self.snapshots.writer.reserve_bytes
        if self.writes.disk_state is DiskState.FULL:  # Writes can fail although the measurement shows free space.
            spare_bytes = 0
        # Only durable records are reported. A peer takes a shorter log after a restart as proof of a lost disk.
        self._progress.on_tick(self.now_ms, spare_bytes, self.writes.durable_record_no)

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a state change of the connection to `node`."""
        self.join_guard.on_link(node, state)
        self.forwarder.on_link(node, state)
        self._progress.on_link(node, state)
        self.host.flush_soon()

    def on_disk(self, state: DiskState) -> None:
        """Handle a change of the disk state."""
        self.writes.on_disk(state)
        self.join_guard.on_disk(state)
        self._report_disk_state()
        self.host.flush_soon()

    # Queries and requests from the host

    @property
    def leader(self) -> NodeId:
        """The node that accepts commands, or `NO_NODE` if it is unknown."""
        return self._status_reader.leader

    @property
    def accepts_commands(self) -> bool:
        """Whether this node currently accepts client commands."""
        return self.engine.accepts_proposals and self.join_guard.is_participating

    def executed_set_hash(self) -> str:
        """Return an identifier of the set of applied commands, or "" if the applied slot determines it."""
        return hash_executed_set(self.node, self._partial_order_engine, self.apply_queue)

    @property
    def not_ready_reason(self) -> str:
        """The reason this node is not ready, or "" if it is caught up and can serve or redirect clients."""
        return self._status_reader.not_ready_reason

    @property
    def admission_budget(self) -> int:
        """The remaining cost budget for new requests."""
        return self._flow_control.compute_budget(self._sample_load())

    @property
    def inflight_cost(self) -> int:
        """The total cost of the admitted requests that were neither executed nor forwarded."""
        return self._flow_control.compute_inflight_cost(self._sample_load())

    @property
    def quorum_latency_s(self) -> float:
        """The time that the latest run or read index took, whichever is longer."""
        return max(self._last_commit_s if self.engine.accepts_proposals else 0.0, self.reads.round_trip_ms / 1000)

    @property
    def is_throttled(self) -> bool:
        """Whether backpressure currently restricts admission to cheap requests."""
        return self._flow_control.is_throttled(self._sample_load())

    @property
    def is_busy(self) -> bool:
        """Whether replies are delayed by load."""
        # Commands stay queued between turns only if they are slower than the admission budget assumes.
        has_backlog = self.apply_queue.command_count > 0 and self.accepts_commands
        return has_backlog or self._flow_control.is_busy(self._sample_load())

    @property
    def is_transferring(self) -> bool:
        """Whether replies may be delayed by bulk data that is moving to or from a peer whose vote may be needed."""
        return any(map(self.engine.voters.can_vote, self.engine.links.list_congested()))

    @property
    def has_free_space(self) -> bool:
        """Whether the local disk has free space beyond its reserves."""
        return self._progress.has_free_space

    @property
    def status(self) -> ReplicaStatus:
        """An immutable view of this replica, built on each access."""
        return self._status_reader.read()

    def describe(self) -> dict[str, Any]:
        """Return the engine and state machine fields of the /status response."""
        engine = self.engine
        state = self._state
        snapshot = self.snapshots.latest
        return {
            "engine": engine.name,
            "application": state.application.name,
            **engine.status(),
            **({} if self.join_guard.is_participating else {"role": Role(self.join_guard.state.value)}),
            "leader": self.leader,
            "leader_address": self.addresses.get(self.leader),
            "adu": engine.adu,
            "applied": state.applied,
            "state_status": self.access.status,
            "snapshot": None if snapshot is None else {"slot": snapshot.slot, "chunks": snapshot.chunk_count},
            "sessions": len(state.sessions),
            "commands": {
                "applied": state.commands_applied,
                "noops": state.noops,
                "duplicates": state.duplicates,
            },
        }

    def call_guarded(self, phase: str, function: Callable[..., object], *args: object) -> None:
        """Call a function that does not modify the state, reporting exceptions instead of stopping the node."""
        try:
            function(*args)
        except Exception as error:
            self.host.on_event(ApplicationFailed.from_exception(phase, error, args))

    def begin_snapshot(self, callback: Callable[[SnapshotBuilder], None]) -> None:
        """Pass `callback` a snapshot builder, including engine state, once the queued commands are applied."""
        self.snapshots.export(callback, is_engine_running=self.join_guard.is_participating)

    def prepare_transition(self) -> bool:
        """Keep the next epoch transition record small, and return False if the caller should poll again first."""
        has_space = self.writes.disk_state is DiskState.GOOD and self._progress.has_free_space
        return self.snapshots.prepare_transition(self.now_ms, self.tail, self.limits.window_bytes, has_space=has_space)

    def propose_reconfiguration(
        self,
        members: tuple[MemberInfo, ...],
        format_version: int = LATEST_FORMAT,
        on_proposed: Callable[[], None] = _noop,
        application_version: ApplicationVersion | None = None,
    ) -> None:
        """Propose a membership change or an upgrade. See `ReconfigurationProposer.propose`."""
        self._reconfiguration_proposer.propose(members, format_version, on_proposed, application_version)

    def change_users(self, change: UserChange, on_done: Callable[[UserChangeOutcome], object]) -> None:
        """Propose a user change. `on_done` receives the outcome, and is never called if the proposal is lost."""
        self._state.users.pending_changes[change.nonce] = on_done
        self._propose_change(change)

    def change_settings(self, change: SettingsChange, on_done: Callable[[], object]) -> None:
        """Propose a settings change. `on_done` is called when it is applied, and never if the proposal is lost."""
        self._state.settings.pending_changes[change.nonce] = on_done
        self._propose_change(change)

    def _propose_change(self, change: InternalCommand) -> None:
        self.proposal_queue.propose()  # The commands that arrived earlier get the earlier slots.
        self.engine.on_propose(Batch(msgspec.msgpack.encode(change), 1))
        self.host.flush_soon()

    def stop(self) -> None:
        """Begin a graceful shutdown by resigning. The host then flushes and waits for pending writes."""
        self.engine.resign(StepDownCause.STOPPING)
        self._is_stopping = True
        self._recorder.on_stopping()
        self.host.flush_soon()

    def resign(self, successor: NodeId = NO_NODE) -> None:
        """Give up leadership at the operator's request, in favor of `successor` if one is given."""
        self.engine.resign(StepDownCause.REQUESTED, successor)
        self.host.flush_soon()

    def request_snapshot(self) -> None:
        """Request a snapshot regardless of the configured interval."""
        self.snapshots.request_snapshot()

    @property
    def _must_hold_commands(self) -> bool:
        return self._retries.is_recovering and self.accepts_commands and self.writes.disk_state is DiskState.GOOD

    def _release_held_commands(self) -> None:
        """Propose or redirect the held commands if their wait is over. When an epoch ends, the host redirects them."""
        if not self._must_hold_commands and self._state.reconfiguration is None:
            self._retries.release()

    def _sample_load(self) -> LoadSample:
        proposals = self.proposal_queue
        count = proposals.pending_count + self.apply_queue.command_count
        return LoadSample(
            count,
            (count and proposals.estimate_bytes(count)) + self._retries.held_bytes,
            self.reads.pending_cost,
            self.writes.queued_bytes,
            self.snapshots.writer.excess_bytes,
            self.engine.accepts_proposals,
            self.forwarder.pending_cost,
            self._retries.held_cost,
        )

    def _on_progress(self, report: ProgressReport) -> None:
        if self.divergence.detect_mismatch(report):
            slot = self._state.applied if report.slot == NO_SLOT else report.slot
            self.host.on_event(StateDiverged(report.sender, slot, self.divergence.find_differing_tables(report)))
            if self.divergence.is_outvoted:  # This node would otherwise serve its wrong state, and copy it to peers.
                self._progress.send_report(self.writes.durable_record_no)  # Only the peers remain to raise the alert.
                self.join_guard.leave(
                    f"{DIVERGED_REASON} at slot {slot} (see `paxosctl guide runbooks PaxosStateDiverged`)",
                    is_diverged=True,
                )
        self.join_guard.on_progress(report.sender, report.last_record_no)
        self._progress.on_progress(report)

    def _on_snapshot_request(self, request: SnapshotRequest) -> None:
        if self.access.permits(Outlet.PEER_SNAPSHOT):
            self.snapshots.on_message(request)

    def _on_throttle(self, _: Throttle) -> None:
        if self._progress.quorum_has_space:
            self._flow_control.throttle(THROTTLE_DURATION_MS)
        else:
            # Compaction can take seconds, so reject commands instead of pausing connections, which would block reads.
            self._flow_control.block_writes(THROTTLE_DURATION_MS)

    def _report_disk_state(self) -> None:
        """Report the disk state to the engine. A backlogged disk counts as full, which stops votes and proposals."""
        self.engine.on_disk(DiskState.FULL if self.writes.is_backlogged() else self.writes.disk_state)

    # End-of-turn processing

    def flush(self) -> None:
        """Process the effects of this turn's inputs: propose, persist, send, apply and read."""
        if self._retries.held_cost:
            self._release_held_commands()  # If this node no longer leads, their clients are redirected now.
        if not self._is_engine_running:
            self.writes.submit((), 0)  # The join protocol has records of its own.
            return
        self._begin_turn()
        self._propose_and_forward()
        self._expedite_decisions()
        self._drain_engine()
        if self.access.recovered_slot is None:
            self._note_recovery()
        if self.expediter.peers:
            self._expedite_late_decisions()
        self._serve_readers()
        if self._retries.held_cost:
            self._release_held_commands()  # Applying may have finished the recovery for which they were held.
        self._schedule_remaining_work()

    @property
    def _is_engine_running(self) -> bool:
        """Whether the engine's output may be carried out.

        At the start of an epoch, the engine gets inputs a moment earlier. Its first write waits for the first peer's
        record, so that one `fsync` covers both.
        """
        return self.join_guard.is_participating and not self.join_guard.awaits_first_peer

    def _begin_turn(self) -> None:
        """Start to verify the replay of the log if this is the first turn, and renew the budget for applying."""
        self._verifier.start()
        self.apply_queue.begin_turn()

    def _propose_and_forward(self) -> None:
        """Pass this turn's commands to the engine, or to the leader, as one batch."""
        assert self._is_engine_running, "a node that may have lost promises must not propose"
        self.engine.prefer_receivers(self.expediter.peers, may_share_votes=self._progress.peers_have_space)
        if self.proposal_queue.has_due_backlog:
            # The process may have stalled since the last tick. Leases that nobody could renew would then look expired.
            self._detect_outage()
            self.proposal_queue.propose_due(self.now_ms)
        self.proposal_queue.flush()
        if self.forwarder.pending_cost:
            self.forwarder.flush()

    def _expedite_decisions(self) -> None:
        """Ask the leader for prompt decisions if subscribers wait here, and send them to the followers that asked."""
        if self._subscriptions is not None and self._subscriptions.has_subscribers:
            self.expediter.request()
        if self.expediter.peers:
            self.expediter.announce()

    def _drain_engine(self) -> None:
        """Persist, send and apply the engine's output, beginning with the part that peers are waiting for."""
        assert not self._verifier.is_waiting_to_start, "the replay would be applied without being verified"
        if self._is_stopping:
            self.engine.persist_adu()  # The next start can verify only the commands that it replays without peers.
        if not (self.engine.has_output or self.apply_queue.command_count):
            self.writes.submit((), 0)  # Snapshots and the join protocol have records of their own.
            return
        output = self.engine.take_output(urgent_only=True)
        self._process_output(output)
        # If messages are waiting for this write, leave deferred work for the flush that sends them. Doing it now would
        # delay noticing that the write is durable.
        if output.is_partial and not output.sends_after:
            self._process_output(self.engine.take_output())

    def _note_recovery(self) -> None:
        """Record the slot up to which this node must apply before its state is as recent as before the restart.

        A node that has lost records does not know that slot until it has caught up. A backup that was taken before
        then could lack acknowledged writes, and the operator might then delete the data directory.
        """
        if not (self.access.has_lost_records and self.not_ready_reason):
            self.access.recovered_slot = self.engine.adu

    def _expedite_late_decisions(self) -> None:
        """Announce the slots that were decided while the output was taken. That takes another flush."""
        if self.expediter.announce():
            self.host.flush_soon()

    def _serve_readers(self) -> None:
        """Execute the reads that are ready, and send new events to subscribers."""
        if not self.reads.is_idle:
            self._serve_reads()
        self._report_failures()
        if self._subscriptions is None:
            return
        if self.access.permits(Outlet.WATCH):
            self.call_guarded("subscription", self._subscriptions.push)
        elif self.access.status is StateStatus.LOST:  # Unlike a replay or a load, this may last indefinitely.
            self._subscriptions.redirect_all()

    def _serve_reads(self) -> None:
        # Once a reconfiguration is applied, the next epoch can acknowledge writes that never reach this log. The old
        # members would still confirm their leader, and the read would miss those writes [rule 40].
        if self.access.permits(Outlet.READ) and self._state.reconfiguration is None:
            self.reads.flush(max(self.apply_queue.remaining_s, self.limits.turn_budget_s / 4))
        elif self._state.is_discarded or self.access.status is StateStatus.LOST:  # Another node can answer sooner.
            self.reads.abort_pending()

    def _schedule_remaining_work(self) -> None:
        """Continue in the next turn if the budget has run out, so that heartbeats and votes get through in between."""
        if (self.apply_queue.command_count and not self._state.is_discarded) or self.reads.has_ready_reads:
            self.host.flush_soon()

    # The engine's output

    def _process_output(self, output: Output) -> None:
        """Carry out one output of the engine."""
        self.writes.submit(output.records, output.write_no)
        if output.sends or output.sends_after:
            self._send_messages(output)
        if output.decided:
            self._queue_decided(output.decided)
        if self.apply_queue.command_count or output.is_partial:
            self.host.flush_io(is_write_awaited=bool(output.sends_after))  # Start I/O first. Applying may be slow.
            self._apply()
        for returned in output.returned:
            self._request_handler.on_returned(returned, self.status)
        for event in output.events:
            self.host.on_event(event)
        for peer in output.snapshot_requesters:
            if self.access.permits(Outlet.PEER_SNAPSHOT):
                self.snapshots.sender.offer(peer)
        if output.is_snapshot_stale:
            self.snapshots.request_snapshot()

    def _send_messages(self, output: Output) -> None:
        """Send the messages that depend on no write, and hold the others until their writes are durable.

        A vote that left earlier could be counted by a peer, and then be lost in a crash of this node [rule 49].
        """
        for receivers, message in output.sends:
            self.join_guard.send(receivers, message)
        if output.sends_after:
            assert output.sends_after[-1][0] <= output.write_no, "a message waits for a write that was not submitted"
            self.writes.hold(output.sends_after)
            self.writes.release(self.join_guard)

    def _queue_decided(self, runs: list[DecidedRun]) -> None:
        """Queue decided runs for applying. Those that this node proposed need not be decoded again."""
        for run in runs:
            self.snapshots.writer.log_bytes += len(run.body)
            self.tail.add(self.now_ms, run)
            proposal = self.proposal_queue.pop_decoded(run.body)
            if proposal is None:
                self.apply_queue.add(run, None)
                continue
            commands, proposed_s = proposal
            self.apply_queue.add(run, commands)
            self._last_commit_s = self._clock() - proposed_s
            if self._metrics is not None:
                self._metrics.on_commit(self._last_commit_s)
        self._recorder.on_decided()
        if self._is_stopping:
            self.host.flush_soon()  # The next flush records the new `adu`.

    def _apply(self) -> None:
        """Apply decided commands and deliver their results. A failing observer does not prevent the replies."""
        reconfiguration = None
        try:
            for slot, commands, results, seconds in self.apply_queue.apply():
                self.snapshots.writer.replay_s += seconds
                if self.proposal_queue.has_deadlines:
                    self.proposal_queue.on_applied(commands, seconds)
                self._report_failures()
                for hook in self.applied_hooks:
                    self.call_guarded("log", hook, slot, commands)
                # The results of a replay are unverified, and may differ from those that clients received before the
                # restart. A client's retry gets its result from a later slot.
                if not self.access.permits(Outlet.REPLY):
                    continue
                if self.forwarder.pending_cost:
                    self.forwarder.on_applied(commands)
                self._clients.send_results(commands, results)
                reconfiguration = self._state.reconfiguration
                if self.apply_queue.command_count:  # These replies need not wait for the next batch, which may be slow.
                    self.host.flush_io(is_write_awaited=False)
        except UnsupportedCommandError as error:  # Skipping it would make this state differ from the other nodes'.
            self.host.stop(str(error))
            raise
        if reconfiguration is not None:
            self.end_epoch(reconfiguration)

    def _report_failures(self) -> None:
        """Emit an event for each application exception that the state machine has caught."""
        if failures := self._state.failures:
            for failure in failures:
                self.host.on_event(failure)
            failures.clear()

    def end_epoch(self, reconfiguration: Reconfiguration) -> None:
        """Shut down the engine and notify the host after a reconfiguration has been applied."""
        # Ticking and resigning announce the final decisions to peers immediately. EPaxos also writes its commits then.
        self.engine.on_tick(self.now_ms)
        self.engine.resign(StepDownCause.RECONFIGURED)
        output = self.engine.take_output()
        output.returned.clear()  # The host redirects these clients to the next epoch.
        self._process_output(output)
        self.host.on_reconfigured(reconfiguration)

    def _install_snapshot(self) -> None:
        """Process the decisions that belong to the current state, and then replace it with a downloaded snapshot."""
        self.flush()
        self._process_output(self.engine.take_output())  # Work that `flush` has deferred can decide more slots.
        if self.apply_queue.command_count and not self.is_ordered:
            return  # Clients may be waiting for these results. The engine has paused, so a later tick can install it.
        if self.snapshots.install():
            self._verifier.on_installed()
            self.forwarder.abandon_all("installed a snapshot")
            # The snapshot may include commands that were waiting to be applied. If they stayed pending until the end of
            # the epoch, the host would report that they were not applied.
            self._clients.abort_all(f"node {self.node} installed a snapshot; retry the request with the same seq")
            installed_slot = self.snapshots.receiver.installed_slot
            self.tail.reset(installed_slot)
            for hook in self.applied_hooks:
                self.call_guarded("log", hook, Slot(installed_slot + 1), ())
            if self._subscriptions is not None:
                self._subscriptions.on_installed()

"""The driver, which feeds inputs to the consensus engine and acts on its output.

Once per reactor turn, it starts the disk write, sends the messages that do not depend on it, releases messages whose
writes have become durable, applies decided commands and replies to clients.

The driver does no I/O itself. It is hosted by both the Twisted node (`paxos_twisted.server.service`) and the simulator
(`paxos_twisted_lab.simulator.node`), so the simulator runs production code.
"""

import secrets
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast, get_args

import msgspec

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import Batch, DecidedRun, DiskState, Engine, LinkState, Output, PartialOrderEngine
from paxos_twisted.consensus.node_metadata import JoinHandshake, NodeMetadata
from paxos_twisted.consensus.read_index import ReadIndexMessage
from paxos_twisted.consensus.records import SnapshotCompleteRecord
from paxos_twisted.consensus.state_transfer import ProgressReport, SnapshotMessage, Throttle, TransferMessage
from paxos_twisted.protocol.command import (
    Command,
    MemberInfo,
    OpBatch,
    Reconfiguration,
    Run,
    SettingsChange,
    UserChange,
)
from paxos_twisted.replica.applier import Applier
from paxos_twisted.replica.apply_queue import ApplyQueue, Commands
from paxos_twisted.replica.idle_state_hash import IdleStateHasher
from paxos_twisted.replica.interfaces import Disk, DriverHost, EventPublisher, LatencyRecorder, Network, ReplySink
from paxos_twisted.replica.join_guard import JoinGuard
from paxos_twisted.replica.log_tail import LogTail
from paxos_twisted.replica.periodic_proposals import PeriodicProposer
from paxos_twisted.replica.progress_reports import ProgressReporter
from paxos_twisted.replica.proposal_queue import Entry, ProposalQueue
from paxos_twisted.replica.proposer_time import ProposerTimeSource
from paxos_twisted.replica.reads import ReadBatch, ReadCoordinator
from paxos_twisted.replica.request_handler import RequestHandler
from paxos_twisted.replica.snapshots import SnapshotManager
from paxos_twisted.replica.status import ReplicaStatus
from paxos_twisted.replica.writes import WriteQueue
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.statemachine.replicated_state import ReplicatedState, SnapshotBuilder, UnsupportedCommandError
from paxos_twisted.statemachine.users import UserChangeOutcome

TRANSITION_PREPARATION_TTL_MS = 10_000
"""Time after the last request at which the preparation for a membership change expires."""

TICK_MS = 20
"""Interval between calls to `on_tick`."""

THROTTLE_DURATION_MS = 3 * TICK_MS
"""Duration of the backpressure from one `Throttle` message. The sender repeats it every tick as needed."""

INITIAL_METADATA = NodeMetadata()
"""Metadata of a node that has never participated."""


def _noop(*_: object) -> None:
    pass


class Driver:
    """The logic of one node, independent of sockets, files and clocks.

    Args:
        node: This node's ID.
        engine: The consensus engine, restored from the log.
        state: The replicated state, restored from the durable snapshot.
        disk: Storage for the log and snapshots.
        network: Transport to peers.
        clients: Destination for replies to clients.
        host: The runtime that schedules the driver.
        addresses: The client address (`host:port`) of each member.
        snapshot_interval_slots: Number of slots between snapshots.
        snapshot: The durable snapshot, if any.
        floor: Highest slot that may have been compacted out of the log.
        last_record: Sequence number of the last record in the log.
        storage_id: Random ID of the data directory.
        file_id: File system identity of the database, or "" if unavailable.
        metadata: The node metadata stored in the data directory.
        is_epoch_transition: True if this process wrote `metadata` while switching epochs, False after a restart.
        bootstrap_blocker: Returns the reason a new cluster cannot bootstrap yet, or "" if it can.
        make_nonce: Returns a random hex string.
        metrics: Receives latency measurements.
        clock: Returns monotonic time in seconds.
        time: Source of wall-clock time for proposals. Required if the application uses timestamps or deadlines.
        subscriptions: Delivers events to subscribed clients.
        on_applied: Called with the first slot and the commands of each applied run.
        limits: Resource limits.
    """

    def __init__(
        self,
        *,
        node: NodeId,
        engine: Engine,
        state: ReplicatedState,
        disk: Disk,
        network: Network,
        clients: ReplySink,
        host: DriverHost,
        addresses: Mapping[NodeId, str],
        snapshot_interval_slots: int,
        snapshot: SnapshotCompleteRecord | None = None,
        floor: Slot = NO_SLOT,
        last_record: int = 0,
        storage_id: str = "",
        file_id: str = "",
        metadata: NodeMetadata = INITIAL_METADATA,
        is_epoch_transition: bool = False,
        bootstrap_blocker: Callable[[], str] = lambda: "",
        make_nonce: Callable[[], str] = lambda: secrets.token_hex(4),
        metrics: LatencyRecorder | None = None,
        clock: Callable[[], float] = lambda: 0.0,
        time: ProposerTimeSource | None = None,
        subscriptions: EventPublisher | None = None,
        on_applied: Callable[[Slot, Sequence[Entry]], None] | None = None,
        limits: Limits = LIMITS,
    ) -> None:
        self.node = node
        self.limits = limits
        self.engine = engine
        self.state = state
        self.clients = clients
        self.host = host
        self.addresses = addresses
        self.message_type: Any = engine.message_type | TransferMessage | ReadIndexMessage
        """Union of all peer message types, for the codec."""
        partial_order_engine: PartialOrderEngine | None = (
            cast(PartialOrderEngine, engine) if hasattr(engine, "snapshot_state") else None
        )
        self.is_ordered = partial_order_engine is None
        """Whether all replicas apply commands in the same total order."""
        self._partial_order_engine = partial_order_engine
        self._initial_applied = state.applied
        self.apply_queue = ApplyQueue(state.application, self._decode)
        """Decided commands that have not been applied yet."""
        self.writes = WriteQueue(disk, last_record, host.flush_soon, limits)
        self.now_ms = 0
        self._peers = tuple(sorted(peer for peer in addresses if peer != node))
        self.join_guard = JoinGuard(
            node=node,
            peers=self._peers,
            storage_id=storage_id,
            file_id=file_id,
            metadata=metadata,
            writes=self.writes,
            network=network,
            on_link=self._on_peer_link,
            on_event=host.on_event,
            stop=host.stop,
            make_nonce=make_nonce,
            is_epoch_transition=is_epoch_transition,
            bootstrap_blocker=bootstrap_blocker,
        )
        self.network: Network = self.join_guard
        self.tail = LogTail(engine.adu, self.join_guard, state)
        self.idle_hasher = IdleStateHasher(state, self.executed_set_hash)
        self.snapshots = SnapshotManager(
            node=node,
            engine=engine,
            partial_order_engine=partial_order_engine,
            state=state,
            disk=disk,
            network=self.network,
            is_reachable=self.join_guard.is_established,
            writes=self.writes,
            interval_slots=snapshot_interval_slots,
            latest=snapshot,
            floor=floor,
            drain_engine=self._drain_engine,
            call_when_applied=self.apply_queue.call_when_applied,
            on_installed=self._on_installed,
            on_durable=_noop if metrics is None else metrics.on_snapshot,
            clock=clock,
            limits=limits,
        )
        self._preparation_slot = NO_SLOT  # Last applied slot when the current preparation started.
        self._preparation_expiry_ms = 0
        self.disk_state = DiskState.GOOD
        # Messages waiting for a write to become durable.
        self._pending_sends: deque[tuple[int, tuple[NodeId, ...], Any]] = deque()
        self._metrics = metrics
        self._clock = clock
        self._time = time if time is not None and (time.uses_timestamps or time.has_deadlines) else None
        self.progress_reporter = ProgressReporter(self, disk, self._peers, None if time is None else time.cluster_clock)
        self.request_handler = RequestHandler(self, disk, self._time)
        self._periodic_proposer = PeriodicProposer(self, time)
        self.applier = Applier(self, subscriptions, metrics, clock)
        self.on_applied = on_applied
        self.reads = ReadCoordinator(
            node=node,
            engine=engine,
            state=state,
            network=self.network,
            clock=lambda: int(clock() * 1000),
            wall_time_ms=(lambda: 0) if time is None else time.cluster_clock,
            make_redirect=self.request_handler.make_redirect,
            last_request_id=int(make_nonce(), 16) << 20 if self.is_ordered else 0,
        )
        self.proposal_queue = ProposalQueue(
            engine=engine,
            apply_queue=self.apply_queue,
            writes=self.writes,
            snapshots=self.snapshots,
            reads=self.reads,
            # Without a leader, the replicas share the budget.
            max_cost=limits.inflight_cost if self.is_ordered else limits.inflight_cost // len(addresses),
            limits=limits,
            clock=clock,
            flush_soon=host.flush_soon,
        )
        self._handlers: dict[type[Any], Callable[[Any], None]] = {
            **dict.fromkeys(get_args(SnapshotMessage), self.snapshots.on_message),
            **dict.fromkeys(get_args(ReadIndexMessage), self.reads.on_message),
            ProgressReport: self.progress_reporter.on_progress,
            Throttle: self._on_throttle,
        }

    # Inputs

    def on_message(self, src: NodeId, message: Any) -> None:
        """Dispatch a message from peer `src`."""
        handler = self._handlers.get(type(message))
        if type(message) is JoinHandshake:
            self.join_guard.on_handshake(message)
        elif not self.join_guard.is_participating:
            if type(message) is ProgressReport:  # A joining node needs the cluster time before it can lead.
                self.progress_reporter.record_peer_time(message)
            return
        elif handler is None:
            self.engine.on_message(src, message)
        else:
            handler(message)
        self.host.flush_soon()

    def on_requests(self, body: Run, commands: Sequence[Command[Any]], cost: int = 0) -> None:
        """Handle commands that arrived together. `cost` is their total cost, or 0 for one unit each."""
        self.request_handler.on_requests(body, commands, cost)

    def on_request(self, raw: bytes, command: Command[Any] | OpBatch[Any]) -> None:
        """Handle one client command, whose original encoding is `raw`."""
        self.request_handler.on_request(raw, command)

    def on_reads(self, batch: ReadBatch) -> None:
        """Handle reads that bypass the log."""
        if self.join_guard.is_participating:
            self.reads.submit(batch)
            self.host.flush_soon()
        else:
            batch.redirect(self.request_handler.make_redirect)

    def on_persisted(self, write_no: int) -> None:
        """Release the messages and callbacks that were waiting for writes up to `write_no`."""
        if self.writes.on_persisted(write_no):
            if self._release_pending_sends():
                self.host.flush_io(is_write_awaited=False)
            self.engine.on_persisted(self.writes.durable_engine_write_no)
        for action in self.writes.pop_ready_callbacks():
            action()
        self.host.flush_soon()

    def on_tick(self, now_ms: int) -> None:
        """Advance timers to the monotonic time `now_ms`. The host calls this every `TICK_MS`."""
        self.now_ms = self.tail.learners.now_ms = now_ms
        self.proposal_queue.on_tick(now_ms)
        self.join_guard.on_tick(now_ms)
        if not self.join_guard.is_participating:
            return
        self._report_disk_state()
        self.engine.on_tick(now_ms)
        self._periodic_proposer.propose_due(now_ms)
        quorum_has_space = self.progress_reporter.quorum_has_space
        self.snapshots.is_low_on_space = self.disk_state is not DiskState.FULL and not (
            self.progress_reporter.has_free_space and quorum_has_space
        )
        self.snapshots.on_tick(now_ms, is_disk_full=self.disk_state is DiskState.FULL)
        should_throttle = self.snapshots.should_throttle_for_peer or self.tail.learners.should_throttle
        if should_throttle or (not quorum_has_space and self.snapshots.must_block_writes):
            self._on_throttle(throttle := Throttle(self.node))
            self.network.send(self._peers, throttle)
        self._periodic_proposer.propose_barrier_if_due(now_ms)
        self.idle_hasher.on_tick(now_ms)
        self.reads.on_tick()
        self.progress_reporter.on_tick(now_ms)
        self.host.flush_soon()

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a state change of the connection to `node`."""
        self.join_guard.on_link(node, state)
        if state is LinkState.UP:
            self.progress_reporter.send_soon()  # A newly connected peer needs this node's clock reading.
        self.host.flush_soon()

    def on_disk(self, state: DiskState) -> None:
        """Handle a change of the disk state."""
        self.disk_state = state
        self.join_guard.on_disk(state)
        self._report_disk_state()
        self.host.flush_soon()

    # Queries and requests from the host

    @property
    def leader(self) -> NodeId:
        """The node that accepts commands, or `NO_NODE` if it is unknown."""
        return self.engine.leader if self.join_guard.is_participating else NO_NODE

    @property
    def accepts_commands(self) -> bool:
        """Whether this node currently accepts client commands."""
        return self.engine.accepts_proposals and self.join_guard.is_participating

    def executed_set_hash(self) -> str:
        """Return an identifier of the set of applied commands, or "" if the applied slot determines it."""
        if self._partial_order_engine is None:
            return ""
        return (
            self._partial_order_engine.executed_set_hash()
            if not self.apply_queue.command_count
            else f"node {self.node} is applying"
        )

    @property
    def not_ready_reason(self) -> str:
        """The reason this node is not ready, or "" if it is caught up and can serve or redirect clients."""
        if not self.join_guard.is_participating:
            return self.join_guard.describe_problem()
        if self.engine.not_ready_reason:
            return self.engine.not_ready_reason
        if self.engine.leader == NO_NODE:
            return "no leader is known" if self.is_ordered else "this node cannot serve clients now"
        if self._time is not None and not self._time.cluster_clock.is_ready:
            return "waiting for clock readings from peers"
        count = self.apply_queue.command_count
        return f"{count} decided commands are waiting to be applied" if count > self.limits.inflight_cost else ""

    @property
    def admission_budget(self) -> int:
        """The remaining cost budget for new requests."""
        return self.proposal_queue.admission_budget

    @property
    def is_throttled(self) -> bool:
        """Whether backpressure currently restricts admission to cheap requests."""
        return self.proposal_queue.is_throttled

    @property
    def is_busy(self) -> bool:
        """Whether replies are delayed by load."""
        return self.proposal_queue.is_busy

    @property
    def durable_write_no(self) -> int:
        """The number of the last durable write."""
        return self.writes.durable_write_no

    @property
    def status(self) -> ReplicaStatus:
        """An immutable view of this replica, built on each access."""
        join_guard, snapshot, leader = self.join_guard, self.snapshots.latest, self.leader
        return ReplicaStatus(
            node=self.node,
            is_ordered=self.is_ordered,
            leader=leader,
            leader_address=self.addresses.get(leader, ""),
            not_ready_reason=self.not_ready_reason,
            join_state=join_guard.state,
            join_problems=tuple(join_guard.list_problems()),
            established_peers=frozenset(filter(join_guard.is_established, self._peers)),
            is_fully_connected=join_guard.is_fully_connected,
            storage_id=join_guard.storage_id,
            metadata=join_guard.metadata,
            snapshot_slot=NO_SLOT if snapshot is None else snapshot.slot,
            disk_state=self.disk_state,
            has_free_space=self.progress_reporter.has_free_space,
            last_write_no=self.writes.last_write_no,
            durable_write_no=self.writes.durable_write_no,
        )

    def describe(self) -> dict[str, Any]:
        """Return the engine and state machine fields of the /status response."""
        engine, state, snapshot = self.engine, self.state, self.snapshots.latest
        return {
            "engine": engine.name,
            "application": state.application.name,
            **engine.status(),
            **({} if self.join_guard.is_participating else {"role": self.join_guard.state.value}),
            "leader": self.leader,
            "leader_address": self.addresses.get(self.leader),
            "adu": engine.adu,
            "applied": state.applied,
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
        engine_state = self.state.engine_state  # Still current if the engine has not run since the snapshot.
        if self._partial_order_engine is not None and (
            self.join_guard.is_participating or self.state.applied != self._initial_applied
        ):
            engine_state = self._partial_order_engine.snapshot_state()

        def capture() -> None:
            builder = self.state.begin_snapshot()
            builder.set_engine_state(engine_state)
            callback(builder)

        self.apply_queue.call_when_applied(capture)

    def prepare_transition(self) -> bool:
        """Request a snapshot if the epoch transition record would otherwise be large.

        Returns:
            False if the caller should poll again before changing the membership. The caller waits for at most one
            new snapshot, so that heavy write load cannot postpone the change indefinitely.
        """
        if self.now_ms >= self._preparation_expiry_ms:
            self._preparation_slot = self.state.applied
        self._preparation_expiry_ms = self.now_ms + TRANSITION_PREPARATION_TTL_MS
        base, latest = self.snapshots.base_slot, self.snapshots.latest
        if base is not None and self.tail.fits_since(base, self.limits.window_bytes):
            return True
        if not self.snapshots.is_in_progress:
            self.snapshots.request_snapshot()
        has_space = self.disk_state is DiskState.GOOD and self.progress_reporter.has_free_space
        is_unchanged = self.state.applied == (NO_SLOT if latest is None else latest.slot)
        return is_unchanged or not has_space or (base is not None and base >= self._preparation_slot)

    def propose_reconfiguration(
        self,
        members: tuple[MemberInfo, ...],
        format_version: int = LATEST_FORMAT,
        on_proposed: Callable[[], None] = _noop,
    ) -> None:
        """Propose a new membership or cluster format version.

        The command is piggybacked on the next run, at which point `on_proposed` is called. This node then serves no
        linearizable reads for the rest of its round, because it may be the last to learn that the epoch has ended.
        """

        def add_reconfiguration() -> None:
            if self.engine.accepts_proposals:
                self.reads.reconfiguration_round = self.engine.round
                position = Slot(self.state.applied + self.proposal_queue.pending_count + 1)
                candidates = self._rank_leader_candidates(members)
                ordered_members = sorted(members, key=lambda member: [*candidates, member.node].index(member.node))
                reconfiguration = Reconfiguration(
                    self.state.epoch,
                    tuple(ordered_members),
                    position,
                    format_version,
                    candidates[0] if candidates else NO_NODE,
                )
                self.proposal_queue.add(msgspec.msgpack.encode(reconfiguration), [cast(Entry, reconfiguration)])
                on_proposed()

        if self.proposal_queue.piggyback is not None:  # Propose an earlier reconfiguration first.
            self.proposal_queue.propose()
        self.proposal_queue.piggyback = add_reconfiguration
        self.host.flush_soon()

    def _rank_leader_candidates(self, members: tuple[MemberInfo, ...]) -> list[NodeId]:
        """Return the reachable members that remain in the next epoch, in order of preference as leader."""
        if not self.is_ordered:
            return []
        join_guard = self.join_guard
        remaining = [
            member.node for member in members if (member.node, member.storage_id) in join_guard.metadata.initial_members
        ]
        reachable = [self.node, *filter(join_guard.is_established, reversed(self._peers))]
        return [node for node in reachable if node in remaining]

    def change_users(self, change: UserChange, on_done: Callable[[UserChangeOutcome], object]) -> None:
        """Propose a user change. `on_done` receives the outcome, and is never called if the proposal is lost."""
        self.state.users.pending_changes[change.nonce] = on_done
        self._propose_change(change)

    def change_settings(self, change: SettingsChange, on_done: Callable[[], object]) -> None:
        """Propose a settings change. `on_done` is called when it is applied, and never if the proposal is lost."""
        self.state.settings.pending_changes[change.nonce] = on_done
        self._propose_change(change)

    def _propose_change(self, change: UserChange | SettingsChange) -> None:
        self.proposal_queue.propose()
        self.engine.on_propose(Batch(msgspec.msgpack.encode(change), 1))
        self.host.flush_soon()

    def stop(self) -> None:
        """Begin a graceful shutdown by resigning. The host then flushes and waits for pending writes."""
        self.engine.resign("stopping")
        self.host.flush_soon()

    def resign(self) -> None:
        """Give up leadership at the operator's request."""
        self.engine.resign("requested")
        self.host.flush_soon()

    def request_snapshot(self) -> None:
        """Request a snapshot regardless of the configured interval."""
        self.snapshots.request_snapshot()

    def _on_peer_link(self, node: NodeId, state: LinkState) -> None:
        self.engine.on_link(node, state)
        if state is LinkState.UP and self.state.epoch and self.now_ms:
            self.engine.on_tick(self.now_ms)  # Clients may be waiting for the epoch's first election.

    def _on_throttle(self, _: Throttle) -> None:
        if self.progress_reporter.quorum_has_space:
            self.proposal_queue.throttle(THROTTLE_DURATION_MS)
        else:
            # Compaction can take seconds, so reject commands instead of pausing connections, which would block reads.
            self.request_handler.reject_until_ms = self.now_ms + THROTTLE_DURATION_MS

    def _report_disk_state(self) -> None:
        """Report the disk state to the engine. A backlogged disk counts as full, which stops votes and proposals."""
        self.engine.on_disk(DiskState.FULL if self.writes.is_backlogged() else self.disk_state)

    # End-of-turn processing

    def flush(self) -> None:
        """Process the effects of this turn's inputs, applying commands up to the per-turn budget."""
        if not self.join_guard.is_participating or self.join_guard.awaits_first_peer:
            self.writes.submit((), 0)
            return
        self.applier.remaining_budget = self.limits.apply_cost_per_turn
        self.proposal_queue.flush()
        output = self.engine.take_output(urgent_only=True)
        self._process_output(output)
        # If messages are waiting for this write, leave deferred work for the flush that sends them. Doing it now would
        # delay noticing that the write is durable.
        if output.is_partial and not output.sends_after:
            self._process_output(self.engine.take_output())
        self.reads.flush(max(self.applier.remaining_budget, self.limits.apply_cost_per_turn // 4))
        self.applier.report_failures()
        if self.applier.subscriptions is not None:
            self.call_guarded("subscription", self.applier.subscriptions.push)
        if self.apply_queue.command_count or self.reads.has_ready_reads:
            self.host.flush_soon()

    def _drain_engine(self) -> None:
        """Flush, and also process any output that the engine has deferred."""
        self.flush()
        self._process_output(self.engine.take_output())

    def _process_output(self, output: Output) -> None:
        writes = self.writes
        writes.submit(output.records, output.write_no)
        send = self.network.send
        for receivers, message in output.sends:
            send(receivers, message)
        self._pending_sends.extend(output.sends_after)
        self._release_pending_sends()
        apply_queue, metrics = self.apply_queue, self._metrics
        for run in output.decided:
            self.snapshots.log_bytes += len(run.body)
            self.tail.add(self.now_ms, run)
            decoded = self.proposal_queue.pop_decoded(run.body)
            if decoded is None:
                apply_queue.add(run, None)
                continue
            apply_queue.add(run, decoded[0])
            if metrics is not None:
                metrics.on_commit(self._clock() - decoded[1])
        if apply_queue.command_count or output.is_partial:  # Start I/O first, because the remaining work may be slow.
            self.host.flush_io(is_write_awaited=bool(output.sends_after))
            self.applier.apply()
        for returned in output.returned:
            self.request_handler.on_returned(returned)
        for event in output.events:
            self.host.on_event(event)
        for peer in output.snapshot_requesters:
            self.snapshots.offer(peer)
        if output.is_snapshot_stale:
            self.snapshots.request_snapshot()

    def _release_pending_sends(self) -> bool:
        """Send the messages whose writes are now durable, and return whether there were any."""
        pending_sends, durable = self._pending_sends, self.writes.durable_engine_write_no
        if not pending_sends or pending_sends[0][0] > durable:
            return False
        while pending_sends and pending_sends[0][0] <= durable:
            _, receivers, message = pending_sends.popleft()
            self.network.send(receivers, message)
        return True

    def _decode(self, run: DecidedRun) -> Commands:
        try:
            return self.state.decode_run(run.slot, run.count, run.body)
        except UnsupportedCommandError as error:
            self.host.stop(str(error))
            raise

    def end_epoch(self, reconfiguration: Reconfiguration) -> None:
        """Shut down the engine and notify the host after a reconfiguration has been applied."""
        # Ticking and resigning announce the final decisions to peers immediately.
        self.engine.on_tick(self.now_ms)
        self.engine.resign("reconfigured")
        output = self.engine.take_output()
        output.returned.clear()  # The host redirects these clients to the next epoch.
        self._process_output(output)
        self.host.on_reconfigured(reconfiguration)

    def _on_installed(self) -> None:
        """Reset the components that depend on the state after a snapshot has replaced it."""
        self.apply_queue.clear()
        self.tail.reset(self.state.applied)
        if self.applier.subscriptions is not None:
            self.applier.subscriptions.on_installed()

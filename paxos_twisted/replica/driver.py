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

from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import Batch, DecidedRun, DiskState, Engine, LinkState, Output, OwnPart
from paxos_twisted.consensus.node_metadata import Introduction, Standing
from paxos_twisted.consensus.read_index import ReadingMessage
from paxos_twisted.consensus.records import SnapshotTaken
from paxos_twisted.consensus.state_transfer import Progress, SlowDown, SnapshotMessage, TransferMessage
from paxos_twisted.protocol.command import Command, Run, Seal, Seat, Series, UserChange
from paxos_twisted.replica.applier import Applier
from paxos_twisted.replica.apply_queue import Backlog, Commands
from paxos_twisted.replica.idle_state_hash import QuietDigest
from paxos_twisted.replica.interfaces import Clients, Disk, Feeds, Meter, Network, Shell
from paxos_twisted.replica.join_guard import Participation
from paxos_twisted.replica.log_tail import Tail
from paxos_twisted.replica.periodic_proposals import Chores
from paxos_twisted.replica.progress_reports import Reports
from paxos_twisted.replica.proposal_queue import Entry, Intake
from paxos_twisted.replica.proposer_time import ProposerTime
from paxos_twisted.replica.reads import Asked, Reads
from paxos_twisted.replica.request_handler import Reception
from paxos_twisted.replica.snapshots import Snapshots
from paxos_twisted.replica.writes import Writes
from paxos_twisted.statemachine.failures import ApplicationFailed, failure_text
from paxos_twisted.statemachine.replicated_state import Picture, ReplicatedState, UnsupportedCommandError
from paxos_twisted.statemachine.users import Outcome

PREPARE_TTL_MS = 10_000
"""Time after the last request at which the preparation for a membership change expires."""

TICK_MS = 20
"""Interval between calls to `on_tick`."""

SLOW_MS = 3 * TICK_MS
"""Duration of the backpressure from one `Throttle` message. The sender repeats it every tick as needed."""

NEW = Standing()
"""Metadata of a node that has never participated."""


def _nothing(*_: object) -> None:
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
        clients: Clients,
        shell: Shell,
        addresses: Mapping[NodeId, str],
        snapshot_every: int,
        snapshot: SnapshotTaken | None = None,
        floor: Slot = NO_SLOT,
        last_record: int = 0,
        identity: str = "",
        place: str = "",
        standing: Standing = NEW,
        goes_on: bool = False,
        obstacle: Callable[[], str] = str,
        word: Callable[[], str] = lambda: secrets.token_hex(4),
        meter: Meter | None = None,
        clock: Callable[[], float] = float,
        time: ProposerTime | None = None,
        feeds: Feeds | None = None,
        on_applied: Callable[[Slot, Sequence[Entry]], None] | None = None,
        limits: Limits = LIMITS,
    ) -> None:
        self.node = node
        self.limits = limits
        self.engine = engine
        self.state = state
        self.clients = clients
        self.shell = shell
        self.addresses = addresses
        self.message_type: Any = engine.message_type | TransferMessage | ReadingMessage
        """Union of all peer message types, for the codec."""
        own_part: OwnPart | None = cast(OwnPart, engine) if hasattr(engine, "snapshot_part") else None
        self.is_ordered = own_part is None
        """Whether all replicas apply commands in the same total order."""
        self._own_part = own_part
        self._first_applied = state.applied
        self.backlog = Backlog(state.application, self._decode)
        """Decided commands that have not been applied yet."""
        self.writes = Writes(disk, last_record, shell.flush_soon, limits)
        self.now_ms = 0
        self._other_peers = tuple(sorted(other for other in addresses if other != node))
        self.participation = Participation(
            node=node,
            others=self._other_peers,
            identity=identity,
            place=place,
            standing=standing,
            writes=self.writes,
            network=network,
            on_link=self._on_peer,
            on_event=shell.on_event,
            stop=shell.stop,
            word=word,
            goes_on=goes_on,
            obstacle=obstacle,
        )
        self.network: Network = self.participation
        self.tail = Tail(engine.adu, self.participation, state)
        self.digest = QuietDigest(state, self.coverage)
        self.snapshots = Snapshots(
            node=node,
            engine=engine,
            own_part=own_part,
            state=state,
            disk=disk,
            network=self.network,
            speaks_with=self.participation.speaks_with,
            writes=self.writes,
            every=snapshot_every,
            newest=snapshot,
            floor=floor,
            settle=self._settle,
            once_applied=self.backlog.once_applied,
            on_installed=self._on_installed,
            on_durable=_nothing if meter is None else meter.on_snapshot,
            clock=clock,
            limits=limits,
        )
        self._prepare_slot = NO_SLOT  # Last applied slot when the current preparation started.
        self._prepare_until_ms = 0
        self.disk_state = DiskState.GOOD
        # Messages waiting for a write to become durable.
        self._held: deque[tuple[int, tuple[NodeId, ...], Any]] = deque()
        self._meter = meter
        self._clock = clock
        self._time = time if time is not None and (time.stamps or time.has_deadlines) else None
        self.reports = Reports(self, disk, self._other_peers, None if time is None else time.date)
        self.reception = Reception(self, disk, self._time)
        self._chores = Chores(self, time)
        self.applier = Applier(self, feeds, meter, clock)
        self.on_applied = on_applied
        self.reads = Reads(
            node=node,
            engine=engine,
            state=state,
            network=self.network,
            clock=lambda: int(clock() * 1000),
            date_ms=int if time is None else time.date,
            direction=self.reception.direction,
            number=int(word(), 16) << 20 if self.is_ordered else 0,
        )
        self.intake = Intake(
            engine=engine,
            backlog=self.backlog,
            writes=self.writes,
            snapshots=self.snapshots,
            reads=self.reads,
            # Without a leader, the replicas share the budget.
            price_max=limits.price_open if self.is_ordered else limits.price_open // len(addresses),
            limits=limits,
            clock=clock,
            soon=shell.flush_soon,
        )
        self._handlers: dict[type[Any], Callable[[Any], None]] = {
            **dict.fromkeys(get_args(SnapshotMessage), self.snapshots.on_message),
            **dict.fromkeys(get_args(ReadingMessage), self.reads.on_message),
            Progress: self.reports.on_progress,
            SlowDown: self._on_slow_down,
        }

    # Inputs

    def on_message(self, src: NodeId, message: Any) -> None:
        """Dispatch a message from peer `src`."""
        handler = self._handlers.get(type(message))
        if type(message) is Introduction:
            self.participation.on_introduction(message)
        elif not self.participation.takes_part:
            if type(message) is Progress:  # A joining node needs the cluster time before it can lead.
                self.reports.hear_date(message)
            return
        elif handler is None:
            self.engine.on_message(src, message)
        else:
            handler(message)
        self.shell.flush_soon()

    def on_requests(self, body: Run, commands: Sequence[Command[Any]], price: int = 0) -> None:
        """Handle commands that arrived together. `cost` is their total cost, or 0 for one unit each."""
        self.reception.on_requests(body, commands, price)

    def on_request(self, raw: bytes, command: Command[Any] | Series[Any]) -> None:
        """Handle one client command, whose original encoding is `raw`."""
        self.reception.on_request(raw, command)

    def on_reads(self, asked: Asked) -> None:
        """Handle reads that bypass the log."""
        if self.participation.takes_part:
            self.reads.take(asked)
            self.shell.flush_soon()
        else:
            asked.turn_away(self.reception.direction)

    def on_persisted(self, write_no: int) -> None:
        """Release the messages and callbacks that were waiting for writes up to `write_no`."""
        if self.writes.on_persisted(write_no):
            if self._release_held():
                self.shell.hurry(is_write_awaited=False)
            self.engine.on_persisted(self.writes.engine_no)
        for action in self.writes.due():
            action()
        self.shell.flush_soon()

    def on_tick(self, now_ms: int) -> None:
        """Advance timers to the monotonic time `now_ms`. The host calls this every `TICK_MS`."""
        self.now_ms = self.tail.learners.now_ms = now_ms
        self.intake.on_tick(now_ms)
        self.participation.on_tick(now_ms)
        if not self.participation.takes_part:
            return
        self._tell_disk()
        self.engine.on_tick(now_ms)
        self._chores.propose_due(now_ms)
        may_grow = self.reports.may_grow
        self.snapshots.is_short = self.disk_state is not DiskState.FULL and not (self.reports.has_room and may_grow)
        self.snapshots.on_tick(now_ms, is_disk_full=self.disk_state is DiskState.FULL)
        is_outrun = self.snapshots.slows_clients or self.tail.learners.are_outrun
        if is_outrun or (not may_grow and self.snapshots.is_awaited):
            self._on_slow_down(slow_down := SlowDown(self.node))
            self.network.send(self._other_peers, slow_down)
        self._chores.propose_barrier_if_due(now_ms)
        self.digest.on_tick(now_ms)
        self.reads.on_tick()
        self.reports.on_tick(now_ms)
        self.shell.flush_soon()

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a state change of the connection to `node`."""
        self.participation.on_link(node, state)
        if state is LinkState.UP:
            self.reports.soon()  # A newly connected peer needs this node's clock reading.
        self.shell.flush_soon()

    def on_disk(self, state: DiskState) -> None:
        """Handle a change of the disk state."""
        self.disk_state = state
        self.participation.on_disk(state)
        self._tell_disk()
        self.shell.flush_soon()

    # Queries and requests from the host

    @property
    def leader(self) -> NodeId:
        """The node that accepts commands, or `NO_NODE` if it is unknown."""
        return self.engine.leader if self.participation.takes_part else NO_NODE

    @property
    def takes_commands(self) -> bool:
        """Whether this node currently accepts client commands."""
        return self.engine.takes_commands and self.participation.takes_part

    def coverage(self) -> str:
        """Return an identifier of the set of applied commands, or "" if the applied slot determines it."""
        if self._own_part is None:
            return ""
        return self._own_part.coverage() if not self.backlog.commands else f"node {self.node} is applying"

    @property
    def lack(self) -> str:
        """The reason this node is not ready, or "" if it is caught up and can serve or redirect clients."""
        if not self.participation.takes_part:
            return self.participation.problem()
        if self.engine.lack:
            return self.engine.lack
        if self.engine.leader == NO_NODE:
            return "no leader is known" if self.is_ordered else "this node cannot serve clients now"
        if self._time is not None and not self._time.date.is_known:
            return "the others have not said what date it is"
        count = self.backlog.commands
        return f"{count} decided commands are still to be applied" if count > self.limits.price_open else ""

    def status(self) -> dict[str, Any]:
        """Return the engine and state machine fields of the /status response."""
        engine, state, snapshot = self.engine, self.state, self.snapshots.newest
        return {
            "engine": engine.name,
            "application": state.application.name,
            **engine.status(),
            **({} if self.participation.takes_part else {"role": self.participation.part.value}),
            "leader": self.leader,
            "leader_address": self.addresses.get(self.leader),
            "adu": engine.adu,
            "applied": state.applied,
            "snapshot": None if snapshot is None else {"slot": snapshot.slot, "pieces": snapshot.pieces},
            "sessions": len(state.sessions),
            "commands": {
                "applied": state.commands_applied,
                "noops": state.noops,
                "duplicates": state.duplicates,
            },
        }

    def contain(self, place: str, call: Callable[..., object], *about: object) -> None:
        """Call a function that does not modify the state, reporting exceptions instead of stopping the node."""
        try:
            call(*about)
        except Exception as error:
            self.shell.on_event(ApplicationFailed(place, failure_text(error, about)))

    def photograph(self, then: Callable[[Picture], None]) -> None:
        """Pass `callback` a snapshot builder, including engine state, once the queued commands are applied."""
        part = self.state.engine_part  # Still current if the engine has not run since the snapshot.
        if self._own_part is not None and (self.participation.takes_part or self.state.applied != self._first_applied):
            part = self._own_part.snapshot_part()

        def take() -> None:
            picture = self.state.photograph()
            picture.add_engine_part(part)
            then(picture)

        self.backlog.once_applied(take)

    def prepare_transition(self) -> bool:
        """Request a snapshot if the epoch transition record would otherwise be large.

        Returns:
            False if the caller should poll again before changing the membership. The caller waits for at most one
            new snapshot, so that heavy write load cannot postpone the change indefinitely.
        """
        if self.now_ms >= self._prepare_until_ms:
            self._prepare_slot = self.state.applied
        self._prepare_until_ms = self.now_ms + PREPARE_TTL_MS
        base, newest = self.snapshots.base, self.snapshots.newest
        if base is not None and self.tail.fits_since(base, self.limits.window_bytes):
            return True
        if not self.snapshots.is_in_progress:
            self.snapshots.take_soon()
        has_space = self.disk_state is DiskState.GOOD and self.reports.has_room
        is_unchanged = self.state.applied == (NO_SLOT if newest is None else newest.slot)
        return is_unchanged or not has_space or (base is not None and base >= self._prepare_slot)

    def seal(self, seats: tuple[Seat, ...], format_no: int = NEWEST, then: Callable[[], None] = _nothing) -> None:
        """Propose a new membership or cluster format version.

        The command is piggybacked on the next run, at which point `on_proposed` is called. This node then serves no
        linearizable reads for the rest of its round, because it may be the last to learn that the epoch has ended.
        """

        def add() -> None:
            if self.engine.takes_commands:
                self.reads.sealed_round = self.engine.round
                position = Slot(self.state.applied + self.intake.waiting + 1)
                heirs = self._heirs(seats)
                in_order = sorted(seats, key=lambda seat: [*heirs, seat.node].index(seat.node))
                seal = Seal(self.state.epoch, tuple(in_order), position, format_no, heirs[0] if heirs else NO_NODE)
                self.intake.add(msgspec.msgpack.encode(seal), [cast(Entry, seal)])
                then()

        if self.intake.add_last is not None:  # Propose an earlier reconfiguration first.
            self.intake.propose()
        self.intake.add_last = add
        self.shell.flush_soon()

    def _heirs(self, seats: tuple[Seat, ...]) -> list[NodeId]:
        """Return the reachable members that remain in the next epoch, in order of preference as leader."""
        if not self.is_ordered:
            return []
        participation = self.participation
        staying = [seat.node for seat in seats if (seat.node, seat.identity) in participation.standing.founders]
        there = [self.node, *filter(participation.speaks_with, reversed(self._other_peers))]
        return [node for node in there if node in staying]

    def change_users(self, change: UserChange, on_done: Callable[[Outcome], object]) -> None:
        """Propose a user change. `on_done` receives the outcome, and is never called if the proposal is lost."""
        self.state.users.waiting[change.word] = on_done
        self.intake.propose()
        self.engine.on_propose(Batch(msgspec.msgpack.encode(change), 1))
        self.shell.flush_soon()

    def stop(self) -> None:
        """Begin a graceful shutdown by resigning. The host then flushes and waits for pending writes."""
        self.engine.resign("stopping")
        self.shell.flush_soon()

    def _on_peer(self, node: NodeId, state: LinkState) -> None:
        self.engine.on_link(node, state)
        if state is LinkState.UP and self.state.epoch and self.now_ms:
            self.engine.on_tick(self.now_ms)  # Clients may be waiting for the epoch's first election.

    def _on_slow_down(self, _: SlowDown) -> None:
        if self.reports.may_grow:
            self.intake.slow_down(SLOW_MS)
        # This can last seconds, so reject commands instead of pausing connections, which would block reads.
        else:
            self.reception.refuses_until_ms = self.now_ms + SLOW_MS

    def _tell_disk(self) -> None:
        """Report the disk state to the engine. A backlogged disk counts as full, which stops votes and proposals."""
        self.engine.on_disk(DiskState.FULL if self.writes.is_behind() else self.disk_state)

    # End-of-turn processing

    def flush(self) -> None:
        """Process the effects of this turn's inputs, applying commands up to the per-turn budget."""
        if not self.participation.takes_part or self.participation.awaits_first_peer:
            self.writes.submit((), 0)
            return
        self.applier.price_left = self.limits.price_at_once
        self.intake.flush()
        out = self.engine.take_output(at_once=True)
        self._carry_out(out)
        # If messages are waiting for this write, leave deferred work for the flush that sends them. Doing it now would
        # delay noticing that the write is durable.
        if out.is_partial and not out.sends_after:
            self._carry_out(self.engine.take_output())
        self.reads.flush(max(self.applier.price_left, self.limits.price_at_once // 4))
        self.applier.tell_failures()
        if self.applier.feeds is not None:
            self.contain("feed", self.applier.feeds.push)
        if self.backlog.commands or self.reads.is_behind:
            self.shell.flush_soon()

    def _settle(self) -> None:
        """Flush, and also process any output that the engine has deferred."""
        self.flush()
        self._carry_out(self.engine.take_output())

    def _carry_out(self, out: Output) -> None:
        writes = self.writes
        writes.submit(out.records, out.write_no)
        send = self.network.send
        for receivers, message in out.sends:
            send(receivers, message)
        self._held.extend(out.sends_after)
        self._release_held()
        backlog, meter = self.backlog, self._meter
        for run in out.decided:
            self.snapshots.log_bytes += len(run.body)
            self.tail.add(self.now_ms, run)
            decoded = self.intake.take_decoded(run.body)
            if decoded is None:
                backlog.add(run, None)
                continue
            backlog.add(run, decoded[0])
            if meter is not None:
                meter.on_commit(self._clock() - decoded[1])
        if backlog.commands or out.is_partial:  # Start I/O first, because the remaining work may be slow.
            self.shell.hurry(is_write_awaited=bool(out.sends_after))
            self.applier.apply()
        for returned in out.returned:
            self.reception.hand_back(returned)
        for event in out.events:
            self.shell.on_event(event)
        for peer in out.snapshot_wanted_by:
            self.snapshots.offer(peer)
        if out.is_snapshot_stale:
            self.snapshots.take_soon()

    def _release_held(self) -> bool:
        """Send the messages whose writes are now durable, and return whether there were any."""
        held, durable = self._held, self.writes.engine_no
        if not held or held[0][0] > durable:
            return False
        while held and held[0][0] <= durable:
            _, receivers, message = held.popleft()
            self.network.send(receivers, message)
        return True

    def _decode(self, run: DecidedRun) -> Commands:
        try:
            return self.state.decode_run(run.slot, run.count, run.body)
        except UnsupportedCommandError as error:
            self.shell.stop(str(error))
            raise

    def end_epoch(self, seal: Seal) -> None:
        """Shut down the engine and notify the host after a reconfiguration has been applied."""
        # Ticking and resigning announce the final decisions to peers immediately.
        self.engine.on_tick(self.now_ms)
        self.engine.resign("sealed")
        out = self.engine.take_output()
        out.returned.clear()  # The host redirects these clients to the next epoch.
        self._carry_out(out)
        self.shell.on_sealed(seal)

    def _on_installed(self) -> None:
        """Reset the components that depend on the state after a snapshot has replaced it."""
        self.backlog.clear()
        self.tail.begin(self.state.applied)
        if self.applier.feeds is not None:
            self.applier.feeds.on_installed()

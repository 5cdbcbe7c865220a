"""The driver: the only caller of the engine. It runs the order "start the write, send what needs none; once durable,
release what waited; apply what is decided; reply", once per reactor turn.

Pure Python: the Twisted node (`paxos_twisted.server.service`) and the simulator (`paxos_twisted_lab.simulator.node`)
are its two shells, so what is simulated is what is shipped.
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
"""Time between two calls of `on_tick`."""

SLOW_MS = 3 * TICK_MS
"""After a SlowDown clients are slowed for so long. While it is needed there is one each tick."""

NEW = Standing()
"""Of a node that has never taken part."""


def _nothing(*_: object) -> None:
    """Nobody wants to know."""


class Driver:
    """One node, without its sockets, files and clocks.

    Args:
        node: this node.
        engine: its engine, restored from the log.
        state: the replicated state, as the durable snapshot has it.
        disk, network, clients, shell: the world.
        addresses: client address (host:port) of each node.
        snapshot_every: take a snapshot after this many slots.
        snapshot: the durable snapshot, if any.
        floor: the log may lack the slots up to this one.
        last_record: number of the last record in the log.
        identity, place, standing, goes_on, obstacle: see `paxos_twisted.replica.join_guard`.
        word: makes random words.
        meter: counts durations, measured by `clock` (seconds, monotonic). Only the pace of snapshots depends on it.
        time: the wall clock for what this node proposes; needed by applications with stamps or deadlines.
        feeds: tells followers what was applied.
        on_applied: is told every run of commands that was applied, with its first slot.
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
        """All messages between nodes, for the codec."""
        own_part: OwnPart | None = cast(OwnPart, engine) if hasattr(engine, "snapshot_part") else None
        self.is_ordered = own_part is None
        """All replicas apply all commands in one order."""
        self._own_part = own_part
        self._first_applied = state.applied
        self.backlog = Backlog(state.application, self._decode)
        """What the engine has given out and the state does not have yet."""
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
        self._held: deque[tuple[int, tuple[NodeId, ...], Any]] = deque()  # messages that wait for an engine write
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
            price_max=limits.price_open if self.is_ordered else limits.price_open // len(addresses),  # all take some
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
        """Take a message from peer `src`."""
        handler = self._handlers.get(type(message))
        if type(message) is Introduction:
            self.participation.on_introduction(message)
        elif not self.participation.takes_part:
            if type(message) is Progress:  # who comes into a cluster had better know what date it is before it may lead
                self.reports.hear_date(message)
            return
        elif handler is None:
            self.engine.on_message(src, message)
        else:
            handler(message)
        self.shell.flush_soon()

    def on_requests(self, body: Run, commands: Sequence[Command[Any]], price: int = 0) -> None:
        """Take the commands that came at once, and their bytes. `price`: of all; 0: they are ordinary ones."""
        self.reception.on_requests(body, commands, price)

    def on_request(self, raw: bytes, command: Command[Any] | Series[Any]) -> None:
        """Take a client's command. `raw`: its bytes, exactly as they came."""
        self.reception.on_request(raw, command)

    def on_reads(self, asked: Asked) -> None:
        """Take reads that need no slot."""
        if self.participation.takes_part:
            self.reads.take(asked)
            self.shell.flush_soon()
        else:
            asked.turn_away(self.reception.direction)

    def on_persisted(self, write_no: int) -> None:
        """All writes up to `write_no` are durable."""
        if self.writes.on_persisted(write_no):
            if self._release_held():
                self.shell.hurry(is_write_awaited=False)
            self.engine.on_persisted(self.writes.engine_no)
        for action in self.writes.due():
            action()
        self.shell.flush_soon()

    def on_tick(self, now_ms: int) -> None:
        """Time, in milliseconds of a monotonic clock; every TICK_MS."""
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
        """The connection to `node` changed."""
        self.participation.on_link(node, state)
        if state is LinkState.UP:
            self.reports.soon()  # whoever comes needs to know what date it is
        self.shell.flush_soon()

    def on_disk(self, state: DiskState) -> None:
        """The disk changed."""
        self.disk_state = state
        self.participation.on_disk(state)
        self._tell_disk()
        self.shell.flush_soon()

    # What the shell asks

    @property
    def leader(self) -> NodeId:
        """The node that takes commands; NO_NODE when none is known."""
        return self.engine.leader if self.participation.takes_part else NO_NODE

    @property
    def takes_commands(self) -> bool:
        """Clients are served here, now."""
        return self.engine.takes_commands and self.participation.takes_part

    def coverage(self) -> str:
        """Names the set of commands that was applied, where the number of them does not say which; else empty."""
        if self._own_part is None:
            return ""
        return self._own_part.coverage() if not self.backlog.commands else f"node {self.node} is applying"

    @property
    def lack(self) -> str:
        """Why this node is not ready, as a clause; empty: clients can be served here or be sent to whoever serves them,
        and this node is where a majority is."""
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
        """What the engine and the state say of themselves, for /status."""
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
        """Call what reads the application's state and changes nothing: an exception in it ends no node."""
        try:
            call(*about)
        except Exception as error:
            self.shell.on_event(ApplicationFailed(place, failure_text(error, about)))

    def photograph(self, then: Callable[[Picture], None]) -> None:
        """Take a picture with which another node can go on: it has the engine's own part."""
        part = self.state.engine_part  # who has taken no part has what the snapshot had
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
        """Propose that the state goes to other members, or goes on in another format. The seal goes with the next
        commands; `then` is called at that moment. Until it is decided, or another node leads, reads wait: this leader
        may be the last to hear that it leads no more."""

        def add() -> None:
            if self.engine.takes_commands:
                self.reads.sealed_round = self.engine.round
                position = Slot(self.state.applied + self.intake.waiting + 1)
                heirs = self._heirs(seats)
                in_order = sorted(seats, key=lambda seat: [*heirs, seat.node].index(seat.node))
                seal = Seal(self.state.epoch, tuple(in_order), position, format_no, heirs[0] if heirs else NO_NODE)
                self.intake.add(msgspec.msgpack.encode(seal), [cast(Entry, seal)])
                then()

        if self.intake.add_last is not None:  # who has asked first comes first
            self.intake.propose()
        self.intake.add_last = add
        self.shell.flush_soon()

    def _heirs(self, seats: tuple[Seat, ...]) -> list[NodeId]:
        """Who may lead the next members, the first one first: this node, and the others that are there and stay."""
        if not self.is_ordered:
            return []
        participation = self.participation
        staying = [seat.node for seat in seats if (seat.node, seat.identity) in participation.standing.founders]
        there = [self.node, *filter(participation.speaks_with, reversed(self._other_peers))]
        return [node for node in there if node in staying]

    def change_users(self, change: UserChange, on_done: Callable[[Outcome], object]) -> None:
        """Propose it. `on_done` is told what has become of it when it is applied here; never, if it gets lost."""
        self.state.users.waiting[change.word] = on_done
        self.intake.propose()
        self.engine.on_propose(Batch(msgspec.msgpack.encode(change), 1))
        self.shell.flush_soon()

    def stop(self) -> None:
        """Clean stop: hand leadership over. The shell flushes, and closes the disk when all writes are durable."""
        self.engine.resign("stopping")
        self.shell.flush_soon()

    def _on_peer(self, node: NodeId, state: LinkState) -> None:
        self.engine.on_link(node, state)
        if state is LinkState.UP and self.state.epoch and self.now_ms:
            self.engine.on_tick(self.now_ms)  # clients may wait for the first election of the epoch

    def _on_slow_down(self, _: SlowDown) -> None:
        if self.reports.may_grow:
            self.intake.slow_down(SLOW_MS)
        else:  # it may take seconds, and reads should go on
            self.reception.refuses_until_ms = self.now_ms + SLOW_MS

    def _tell_disk(self) -> None:
        """A disk that falls behind without end counts as full until it has caught up: no votes, no proposals."""
        self.engine.on_disk(DiskState.FULL if self.writes.is_behind() else self.disk_state)

    # The turn

    def flush(self) -> None:
        """Do everything this turn's inputs have led to, but apply no more than others can wait for."""
        if not self.participation.takes_part or self.participation.awaits_first_peer:
            self.writes.submit((), 0)
            return
        self.applier.price_left = self.limits.price_at_once
        self.intake.flush()
        out = self.engine.take_output(at_once=True)
        self._carry_out(out)
        # What is put off waits for the flush that sends what waits for this write: while we are busy with it, nobody
        # sees that the write is durable.
        if out.is_partial and not out.sends_after:
            self._carry_out(self.engine.take_output())
        self.reads.flush(max(self.applier.price_left, self.limits.price_at_once // 4))
        self.applier.tell_failures()
        if self.applier.feeds is not None:
            self.contain("feed", self.applier.feeds.push)
        if self.backlog.commands or self.reads.is_behind:
            self.shell.flush_soon()

    def _settle(self) -> None:
        """The same, and leave nothing with the engine."""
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
        if backlog.commands or out.is_partial:  # the rest may take a while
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
        """Send what has waited for writes that are durable now; whether there was anything."""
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
        """A seal was applied."""
        self.engine.on_tick(self.now_ms)  # with these two the others hear now how far all is decided
        self.engine.resign("sealed")
        out = self.engine.take_output()
        out.returned.clear()  # they are void; the shell tells their clients where to ask again
        self._carry_out(out)
        self.shell.on_sealed(seal)

    def _on_installed(self) -> None:
        """The state was replaced by one that has everything that was given out here."""
        self.backlog.clear()
        self.tail.begin(self.state.applied)
        if self.applier.feeds is not None:
            self.applier.feeds.on_installed()

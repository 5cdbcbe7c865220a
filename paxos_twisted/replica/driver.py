"""The driver: the only caller of the engine. It runs the order "start the write, send what needs none; once durable,
release what waited; apply what is decided; reply", once per reactor turn.

Pure Python: the Twisted node (`paxos_twisted.node.service`) and the simulator (`paxos_twisted.lab.simulator.node`) are
its two shells, so what is simulated is what is shipped.
"""

import secrets
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, cast, get_args

import msgspec

from paxos_twisted.core.command import (
    WEIGH,
    Command,
    Run,
    Seal,
    Seat,
    Series,
    UserChange,
    array_of,
    as_run,
    split_run,
)
from paxos_twisted.core.engine import Batch, DecidedRun, DiskState, Engine, LinkState, Output, OwnPart, Returned
from paxos_twisted.core.events import ApplicationFailed, StateDiverged, failure_text
from paxos_twisted.core.reading import ReadingMessage
from paxos_twisted.core.records import SnapshotTaken
from paxos_twisted.core.replicated import Picture, ReplicatedState
from paxos_twisted.core.sessions import FAILED
from paxos_twisted.core.standing import Introduction, Standing
from paxos_twisted.core.transfer import Progress, SlowDown, SnapshotMessage, TransferMessage
from paxos_twisted.core.users import Outcome
from paxos_twisted.formats import NEWEST
from paxos_twisted.limits import (
    BYTES_PER_PRICE,
    DISK_RESERVE_BYTES,
    LIMITS,
    ORDERS_ROOM_BYTES,
    SHORT_COMMAND_BYTES,
    Limits,
)
from paxos_twisted.replica.backlog import Backlog, Commands, series_price
from paxos_twisted.replica.intake import Entry, Intake
from paxos_twisted.replica.participation import Participation
from paxos_twisted.replica.proposer_time import ProposerTime
from paxos_twisted.replica.quiet_digest import QuietDigest
from paxos_twisted.replica.reads import Asked, Reads
from paxos_twisted.replica.snapshots import Snapshots
from paxos_twisted.replica.tail import Tail
from paxos_twisted.replica.world import Clients, Disk, Feeds, Meter, Network, Shell
from paxos_twisted.replica.writes import Writes
from paxos_twisted.types import NO_NODE, NO_SLOT, ClientId, NodeId, Slot
from paxos_twisted.wire.client import NoLeader, Redirect, Refused, Reply, Unknown, reply_to

TICK_MS = 20
"""Time between two calls of `on_tick`."""

RETRY_AFTER_MS = 10
"""What clients are told to wait while there is no leader: about as long as an election takes after a crash."""

PROGRESS_MS = 1000
"""Time between two Progress messages."""

SLOW_MS = 3 * TICK_MS
"""After a SlowDown clients are not read for so long. While it is needed there is one each tick."""

BARRIER_STEP_MS = 1000
"""Replicas propose the end of a generation of sessions this far apart; the first one is nearly always enough."""

NEW = Standing()
"""Of a node that has never taken part."""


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
        identity, place, standing, goes_on: of the data directory, see `paxos_twisted.replica.participation`.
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
        self._now_ms = 0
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
        self.disk_state = DiskState.GOOD
        self.has_room = True
        """The disk has space for more than what makes room: see DISK_RESERVE_BYTES."""
        self._disk = disk
        self._full_peers: set[NodeId] = set()  # those that said that theirs has none
        self._held: deque[tuple[int, tuple[NodeId, ...], Any]] = deque()  # messages that wait for an engine write
        self._price_left = 0  # of what may be applied in this turn
        self._meter = meter
        self._clock = clock
        self._time = time if time is not None and (time.stamps or time.has_deadlines) else None
        self._date = None if time is None else time.date  # changes of users need it, whatever the application is
        self._stamp = time.stamp if time is not None and time.stamps else None
        self._due = time.due if time is not None and time.has_deadlines else None
        self._feeds = feeds
        self.on_applied = on_applied
        self.reads = Reads(
            node=node,
            engine=engine,
            state=state,
            network=self.network,
            clock=lambda: int(clock() * 1000),
            date_ms=int if time is None else time.date,
            direction=self.direction,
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
        self._barrier_ms: int | None = None
        self._progress_ms = 0
        self._refuses_until_ms = 0  # on nearly full disks, while some node takes a snapshot
        self._handlers: dict[type[Any], Callable[[Any], None]] = {
            **dict.fromkeys(get_args(SnapshotMessage), self.snapshots.on_message),
            **dict.fromkeys(get_args(ReadingMessage), self.reads.on_message),
            Progress: self._on_progress,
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
                self._hear_date(message)
            return
        elif handler is None:
            self.engine.on_message(src, message)
        else:
            handler(message)
        self.shell.flush_soon()

    def on_requests(self, body: Run, commands: Sequence[Command[Any]], price: int = 0) -> None:
        """Take the commands that came at once, and their bytes. Usually all of them join those that wait for the next
        run. `price`: what they cost together; 0: they are ordinary ones."""
        takes_commands = self.takes_commands
        if takes_commands and not self.may_grow:
            body, commands = self._without_growth(body, commands)
            if not commands:
                return
        if takes_commands:
            self.intake.count_price(len(commands), price or len(commands))
        if self._stamp is None and takes_commands and self.intake.fits(body):
            self.intake.add(body, commands)
            return
        for raw, command in zip(split_run(body, len(commands)), commands, strict=True):
            self.on_request(raw, command)

    def on_request(self, raw: bytes, command: Command[Any] | Series[Any]) -> None:
        """Take a client's command. `raw`: its bytes, exactly as they came."""
        if not self.takes_commands:
            self.clients.reply(command.client, self.direction(command.client, command.seq))
            return
        if type(command) is Series:
            if not self.may_grow and self._needs_room(raw, command.ops):
                self._refuse_growth(command)
                return
            self.intake.count_price(len(command.ops), series_price(command) + len(raw) // BYTES_PER_PRICE)
            self.intake.propose()
            commands: list[Entry] = [command, *[None] * (len(command.ops) - 1)]
            self.intake.hand_over(as_run(raw, command), commands, is_whole=True)
            self.shell.flush_soon()
            return
        if self._stamp is not None:
            if self._time is not None and not self._time.date.is_known:
                text = f"node {self.node} has just started, and does not know yet what date it is"
                self.clients.reply(command.client, NoLeader(command.client, command.seq, RETRY_AFTER_MS, text))
                return
            try:
                raw, command = self._stamp(command)
            except Exception as error:
                self.shell.on_event(ApplicationFailed("propose", failure_text(error, command)))
                self.clients.reply(command.client, reply_to(command, FAILED))
                return
        self.intake.add(raw, (command,))

    def on_reads(self, asked: Asked) -> None:
        """Take reads that need no slot."""
        if self.participation.takes_part:
            self.reads.take(asked)
            self.shell.flush_soon()
        else:
            asked.turn_away(self.direction)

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
        self._now_ms = now_ms
        self.intake.now_ms = self.tail.learners.now_ms = now_ms
        self.participation.on_tick(now_ms)
        if not self.participation.takes_part:
            return
        self._tell_disk()
        self.engine.on_tick(now_ms)
        if self._due is not None and self.engine.takes_commands:
            self.contain("propose", self._propose_due, now_ms)
        self.snapshots.is_short = self.disk_state is not DiskState.FULL and not (self.has_room and self.may_grow)
        self.snapshots.on_tick(now_ms, is_disk_full=self.disk_state is DiskState.FULL)
        is_outrun = self.snapshots.slows_clients or self.tail.learners.are_outrun
        if is_outrun or (not self.may_grow and self.snapshots.is_awaited):
            self._on_slow_down(slow_down := SlowDown(self.node))
            self.network.send(self._other_peers, slow_down)
        self._propose_barrier_if_due()
        self.digest.on_tick(now_ms)
        self.reads.on_tick()
        has_room = self._disk.room_bytes >= DISK_RESERVE_BYTES + self.snapshots.reserve_bytes
        if now_ms - self._progress_ms >= PROGRESS_MS or has_room is not self.has_room:
            self.has_room = has_room
            self._progress_ms = now_ms
            digest = self.digest
            date_ms = 0 if self._date is None else self._date.own_ms
            progress = Progress(
                self.node, self.writes.durable_record, digest.slot, digest.digest, digest.coverage, has_room, date_ms
            )
            self.network.send(self._other_peers, progress)
        self.shell.flush_soon()

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """The connection to `node` changed."""
        self.participation.on_link(node, state)
        if state is LinkState.UP:
            self._progress_ms = -PROGRESS_MS  # at the next tick: whoever comes needs to know what date it is
        self.shell.flush_soon()

    def on_disk(self, state: DiskState) -> None:
        """The disk changed."""
        self.disk_state = state
        self.participation.on_disk(state)
        self._tell_disk()
        self.shell.flush_soon()

    # What the shell asks

    @property
    def may_grow(self) -> bool:
        """A majority has room on its disks. Otherwise only what makes room is taken, and reads: where all disks are
        full nobody could read or delete any more."""
        without_room = len(self._full_peers) + (not self.has_room)
        return len(self.addresses) - without_room > len(self.addresses) // 2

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

    def _without_growth(self, body: Run, commands: Sequence[Command[Any]]) -> tuple[Run, Sequence[Command[Any]]]:
        """Refuse those that need room, and return the others."""
        kept: list[tuple[bytes, Command[Any]]] = []
        for raw, command in zip(split_run(body, len(commands)), commands, strict=True):
            if self._needs_room(raw, (command.op,)):
                self._refuse_growth(command)
            else:
                kept.append((raw, command))
        return b"".join([raw for raw, _ in kept]), [command for _, command in kept]

    def _needs_room(self, raw: bytes, ops: Iterable[Any]) -> bool:
        """Whether a command is too much for nearly full disks. Even one that is turned down later stands in the log."""
        is_tight = self._disk.room_bytes < ORDERS_ROOM_BYTES or self._now_ms < self._refuses_until_ms
        return is_tight or len(raw) > SHORT_COMMAND_BYTES or any(map(self._grows, ops))

    def _grows(self, op: Any) -> bool:
        try:
            return self.state.application.grows(op)
        except Exception as error:
            self.shell.on_event(ApplicationFailed("propose", failure_text(error, op)))
            return True

    def _refuse_growth(self, command: Command[Any] | Series[Any]) -> None:
        text = "the disks of a majority are nearly full: reads go on, and what makes room"
        self.clients.reply(command.client, Refused(command.client, command.seq, "disk-full", text))

    def direction(self, client: ClientId | int, seq: int) -> Reply:
        """Where `client` should go instead: Redirect, or NoLeader when this node knows nobody who takes commands."""
        leader = self.leader
        client = ClientId(client)
        is_full = self.disk_state is DiskState.FULL
        if not self.participation.takes_part:
            return NoLeader(client, seq, RETRY_AFTER_MS, self.participation.problem())
        if leader in (self.node, NO_NODE):
            if not self.is_ordered:  # others may well serve
                why = "its disk is full" if is_full else "ask another one"
                return NoLeader(client, seq, RETRY_AFTER_MS, f"node {self.node} cannot serve now; {why}")
            if is_full:
                return Refused(client, seq, "disk-full", f"the disk of node {self.node} is full; nothing was changed")
            return NoLeader(client, seq, RETRY_AFTER_MS, f"node {self.node} knows no leader at the moment")
        return Redirect(client, seq, leader, self.addresses[leader])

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

    def seal(self, seats: tuple[Seat, ...], format_no: int = NEWEST) -> None:
        """Propose that the state goes to other members, or goes on in another format. Until that is decided, or another
        node leads, reads wait: this leader may be the last to hear that it leads no more."""
        self.reads.sealed_round = self.engine.round
        self.intake.propose()
        position = Slot(self.state.applied + self.intake.waiting + 1)
        seal = Seal(self.state.epoch, seats, position, format_no, self._heir(seats))
        self.engine.on_propose(Batch(msgspec.msgpack.encode(seal), 1))
        self.shell.flush_soon()

    def _heir(self, seats: tuple[Seat, ...]) -> NodeId:
        """Who is to lead the next members: this node, or else one that is there and stays."""
        if not self.is_ordered:
            return NO_NODE
        participation = self.participation
        staying = [seat.node for seat in seats if (seat.node, seat.identity) in participation.standing.founders]
        there = [node for node in self._other_peers if node in staying and participation.speaks_with(node)]
        return self.node if self.node in staying else max(there, default=NO_NODE)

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
        if state is LinkState.UP and self.state.epoch and self._now_ms:
            self.engine.on_tick(self._now_ms)  # clients may wait for the first election of the epoch

    def _on_progress(self, progress: Progress) -> None:
        if self.digest.contradicts(progress):
            self.shell.on_event(StateDiverged(progress.sender, progress.slot))
        self.participation.on_progress(progress.sender, progress.last)
        (self._full_peers.discard if progress.has_room else self._full_peers.add)(progress.sender)
        self._hear_date(progress)

    def _hear_date(self, progress: Progress) -> None:
        if self._date is not None and progress.date_ms:
            self._date.hear(progress.sender, progress.date_ms)

    def _on_slow_down(self, _: SlowDown) -> None:
        if self.may_grow:
            self.intake.slow_down(SLOW_MS)
        else:  # it may take seconds, and reads should go on
            self._refuses_until_ms = self._now_ms + SLOW_MS

    def _tell_disk(self) -> None:
        """A disk that falls behind without end counts as full until it has caught up: no votes, no proposals."""
        self.engine.on_disk(DiskState.FULL if self.writes.is_behind() else self.disk_state)

    # The turn

    def flush(self) -> None:
        """Do everything this turn's inputs have led to, but apply no more than others can wait for."""
        if not self.participation.takes_part:
            self.writes.submit((), 0)
            return
        self._price_left = self.limits.price_at_once
        self.intake.flush()
        out = self.engine.take_output(at_once=True)
        self._carry_out(out)
        # What is put off waits for the flush that sends what waits for this write: while we are busy with it, nobody
        # sees that the write is durable.
        if out.is_partial and not out.sends_after:
            self._carry_out(self.engine.take_output())
        self.reads.flush(max(self._price_left, self.limits.price_at_once // 4))
        self._tell_failures()
        if self._feeds is not None:
            self.contain("feed", self._feeds.push)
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
            self.tail.add(self._now_ms, run)
            decoded = self.intake.take_decoded(run.body)
            if decoded is None:
                backlog.add(run, None)
                continue
            backlog.add(run, decoded[0])
            if meter is not None:
                meter.on_commit(self._clock() - decoded[1])
        if backlog.commands or out.is_partial:  # the rest may take a while
            self.shell.hurry(is_write_awaited=bool(out.sends_after))
            self._apply()
        for returned in out.returned:
            self._hand_back(returned)
        for event in out.events:
            self.shell.on_event(event)
        for peer in out.snapshot_wanted_by:
            self.snapshots.offer(peer)
        if out.is_snapshot_stale:
            self.snapshots.take_soon()

    def _propose_due(self, now_ms: int) -> None:
        assert self._due is not None
        for raw, command in self._due(now_ms, self.state.birth):
            self.on_request(raw, command)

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
            return self.state.decoder.decode(array_of(run.body, run.count))
        except msgspec.DecodeError as error:
            self.shell.stop(f"the commands decided from slot {run.slot} on cannot be read: {error}")
            raise

    def _apply(self) -> None:
        """Apply what is decided, as far as its price allows in this turn, or its bytes would fill the memory."""
        backlog, meter = self.backlog, self._meter
        if self.state.seal is not None:
            backlog.clear()
        while backlog.commands and (self._price_left > 0 or backlog.bytes > self.limits.log_kept_bytes):
            start = self._clock()
            is_first = self._price_left == self.limits.price_at_once or backlog.bytes > self.limits.log_kept_bytes
            slot, commands, price = backlog.take(max(self._price_left, 1), is_first=is_first)
            if not commands:
                return
            self._price_left -= price
            results = self.state.apply(slot, commands)
            if meter is not None:
                meter.on_apply(self._clock() - start)
            self._tell_applied(slot, commands[: len(results)], results)
            if self.state.seal is not None:
                backlog.clear()  # all that is void; clients will repeat it
                self.engine.on_tick(self._now_ms)  # with these two the others hear now how far all is decided
                self.engine.resign("stopping")
                self._carry_out(self.engine.take_output())
                self.shell.on_sealed(self.state.seal)
                return
            backlog.due()

    def _on_installed(self) -> None:
        """The state was replaced by one that has everything that was given out here."""
        self.backlog.clear()
        self.tail.begin(self.state.applied)
        if self._feeds is not None:
            self._feeds.on_installed()

    def _tell_applied(self, slot: Slot, commands: Sequence[Entry], results: Sequence[Any]) -> None:
        """Tell whoever wants to know what was applied. Whatever goes wrong there, clients get their answers."""
        self._tell_failures()
        if self.on_applied is not None:
            self.contain("log", self.on_applied, slot, commands)
        if self._feeds is not None and self._feeds.is_followed:
            self.contain("feed", self._feeds.on_applied, commands, results)
        self.clients.answer(commands, results)

    def _tell_failures(self) -> None:
        failures = self.state.failures
        if failures:
            for failure in failures:
                self.shell.on_event(failure)
            failures.clear()

    def _hand_back(self, returned: Returned) -> None:
        """Tell the clients of commands that this node no longer drives what it knows of them, and where to go."""
        body, count = returned.batch.body, returned.batch.count
        decoded = self.intake.take_decoded(body)
        commands = self.state.decoder.decode(array_of(body, count)) if decoded is None else decoded[0]
        verb = "leads" if self.is_ordered else "serves"
        for command in commands:
            if command is None or command.client < 0:
                continue
            client, seq = command.client, command.seq
            answer: Reply
            if returned.proposed:
                answer = Unknown(
                    client, seq, f"node {self.node} no longer {verb}; repeat the request, with the same seq"
                )
            elif returned.reason == "overloaded":
                answer = Refused(
                    client, seq, "overloaded", f"node {self.node} has {self.limits.proposals} requests under way"
                )
            elif returned.reason == "disk-full" and self.is_ordered:
                answer = Refused(client, seq, "disk-full", f"the disk of node {self.node} is full; nothing was changed")
            else:
                answer = self.direction(client, seq)
            self.clients.reply(client, answer)

    def _propose_barrier_if_due(self) -> None:
        """End a generation of sessions, or weigh the users: one replica after the other may, so that few do at once."""
        wanted = self.state.barrier if self.state.wants_barrier else WEIGH if self.state.wants_weighing else None
        if wanted is None:
            self._barrier_ms = None
            return
        if self._barrier_ms is None:
            nodes = sorted(self.addresses)
            rank = (nodes.index(self.node) - self.state.birth) % len(nodes)
            self._barrier_ms = self._now_ms + rank * BARRIER_STEP_MS
        if self._now_ms >= self._barrier_ms and self.engine.takes_commands:
            self._barrier_ms = self._now_ms + len(self.addresses) * BARRIER_STEP_MS
            self.engine.on_propose(Batch(wanted, 1))


def _nothing(*_: object) -> None:
    """Nobody wants to know."""

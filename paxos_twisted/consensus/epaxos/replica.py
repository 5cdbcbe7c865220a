"""The EPaxos engine: command leader, acceptor, recovery and execution, joined behind the engine contract.

`docs/engines.md` has the picture, `docs/protocol-rules.md` the rules that comments cite.
"""

from collections.abc import Sequence
from random import Random
from typing import Any, assert_never

from paxos_twisted.common.types import NO_NODE, NO_ROUND, NO_SLOT, NodeId, Round, Slot
from paxos_twisted.consensus.base_replica import Member
from paxos_twisted.consensus.engine import Batch, DiskState, LinkState, Output
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.command_leader import Owner
from paxos_twisted.consensus.epaxos.conflicts import ConflictIndex
from paxos_twisted.consensus.epaxos.corruption_recovery import Silence
from paxos_twisted.consensus.epaxos.execution import Executor
from paxos_twisted.consensus.epaxos.execution_tracker import Applied
from paxos_twisted.consensus.epaxos.gap_repair import Missing
from paxos_twisted.consensus.epaxos.gossip import Gossip
from paxos_twisted.consensus.epaxos.heartbeats import Heartbeats
from paxos_twisted.consensus.epaxos.instance import Grid, Instance, InstanceId
from paxos_twisted.consensus.epaxos.interference import footprints_of
from paxos_twisted.consensus.epaxos.journal import Journal
from paxos_twisted.consensus.epaxos.messages import (
    COMMITTED,
    EXECUTED,
    Accept,
    AcceptReply,
    Ask,
    Census,
    CensusReply,
    Collected,
    Commit,
    Heartbeat,
    HeartbeatReply,
    Message,
    PreAccept,
    PreAcceptReply,
    Preempted,
    Prepare,
    PrepareReply,
    Validate,
    ValidateReply,
    Waiting,
)
from paxos_twisted.consensus.epaxos.outbox import Voice
from paxos_twisted.consensus.epaxos.overdue import Watch
from paxos_twisted.consensus.epaxos.peer_requests import Answers
from paxos_twisted.consensus.epaxos.recovery_manager import Recoveries
from paxos_twisted.consensus.epaxos.restore import check_usable, restore
from paxos_twisted.consensus.epaxos.settings import Settings
from paxos_twisted.consensus.epaxos.snapshot_state import decode_part, encode_part, executed_of, nothing
from paxos_twisted.consensus.events import Restored, Suspected
from paxos_twisted.consensus.read_index import Lead
from paxos_twisted.consensus.records import Header, LogRecord
from paxos_twisted.statemachine.application import Application


class EPaxos(Member):
    """One replica of EPaxos. See `paxos_twisted.consensus.engine.Engine` for the contract.

    Args:
        node: this node.
        members: all nodes, this one included. Replica number i is the i-th of them, sorted.
        settings: the cluster's settings.
        rng: jitter of back-offs; nothing else is random.
        entries, lost, snapshot, applied: what the storage recovered, see `paxos_twisted.consensus.epaxos.restore`.
        application: says what commands touch.
        part: the engine's part of the snapshot (`ReplicatedState.engine_part`); empty when there is none.

    Raises:
        LogDamaged: something is lost that this replica had answered to others.
    """

    name = "epaxos"
    message_type: Any = Message
    settings: Settings
    round: Round = NO_ROUND
    lead: Lead | None = None
    """Nobody leads: reads are commands like others."""

    def __init__(
        self,
        node: NodeId,
        members: Sequence[NodeId],
        settings: Settings,
        rng: Random,
        entries: Sequence[LogRecord] = (),
        lost: Sequence[Header] = (),
        snapshot: Slot = NO_SLOT,
        applied: Slot = NO_SLOT,
        *,
        application: Application,
        part: bytes = b"",
    ) -> None:
        lost_votes = check_usable(lost, snapshot, applied, len(members))
        self.counters: dict[str, int] = dict.fromkeys(COUNTERS, 0)
        """What happened since the start, for metrics."""
        self.voice = Voice(self.counters, is_silent=bool(lost_votes))
        super().__init__(node, members, settings, self.voice)
        self.n = len(self.members)
        self.me = self.members.index(node)
        self.grid = Grid(self.n)
        self.index = ConflictIndex(self.n)
        footprints = footprints_of(application)
        self.acceptor = Acceptor(node, self.grid, self.index, footprints)
        self.executor = Executor(self.grid)
        decoded = decode_part(part, self.n) if applied > NO_SLOT else None
        ready = restore(self.acceptor, entries, decoded)
        self.acceptor.changed.clear()
        self.gossip = Gossip(self.others, self.grid, self.index)
        self.watch = Watch(self.grid, self.gossip, self.members, self.me, settings)
        self.silence = Silence(node, self.others, rng.getrandbits(53)) if lost_votes else None
        """Until nothing of what this replica has lost matters any more, it says nothing."""

        self._serve_from_ms = 0
        self._was_serving = False

        covered = decoded.executed if decoded is not None else nothing(self.n)
        self.journal = Journal(self.acceptor, self.gossip, self.voice, applied, covered, self.limits)
        self.recoveries = Recoveries(
            node,
            self.members,
            acceptor=self.acceptor,
            journal=self.journal,
            voice=self.voice,
            watch=self.watch,
            settings=settings,
            rng=rng,
            counters=self.counters,
            on_decided=self.on_decided,
        )
        self.owner = Owner(self, footprints, lost_votes)
        self.answers = Answers(self)
        self.missing = Missing(self)
        self.applied = Applied(self)
        self.heartbeats = Heartbeats(self)
        for instance in ready:
            self.executor.on_committed(instance)

    # What others may ask

    @property
    def leader(self) -> NodeId:
        """Every replica that can serve clients names itself: nobody is sent elsewhere. NO_NODE when it cannot."""
        return self.node if self.is_serving else NO_NODE

    @property
    def is_serving(self) -> bool:
        """A majority is connected, this replica has caught up, its disk works, and it was not told to be quiet."""
        return (
            self.heartbeats.is_caught_up
            and self.silence is None
            and not self.missing.gone
            and self.disk is not DiskState.FULL
            and self.now_ms >= self._serve_from_ms
            and self.heartbeats.has_majority()
        )

    @property
    def takes_commands(self) -> bool:
        """Commands given to `on_propose` now are proposed."""
        return self.is_serving

    @property
    def waiting(self) -> int:
        """Commands queued here, or begun here and not executed."""
        return self.owner.waiting

    @property
    def adu(self) -> Slot:
        """Position of the last command that was given out."""
        return self.journal.position

    @property
    def lack(self) -> str:
        """As in the contract."""
        if self.silence is not None:
            return "this node has lost votes, and keeps silent until all others have executed what it was asked about"
        if self.missing.gone:
            return "the others no longer keep all that this node lacks: it needs a snapshot"
        return self.readiness.lack

    # Inputs

    def on_message(self, src: NodeId, message: Message) -> None:
        """Take a message from peer `src`; `message.sender` was checked against the connection."""
        if isinstance(message, Heartbeat):
            self.heartbeats.on_heartbeat(message)
        elif isinstance(message, HeartbeatReply):
            self.heartbeats.on_reply(message)
        elif isinstance(message, Ask):
            self.answers.on_ask(message)
        elif isinstance(message, Census):
            self.voice.send((message.sender,), CensusReply(self.node, message.nonce, self.grid.highest))
        elif isinstance(message, CensusReply):
            self.heartbeats.on_census_reply(message)
        elif self.answers.is_sane(message):
            self._on_instance_message(message)

    def _on_instance_message(self, message: Any) -> None:
        is_gone = self.grid.columns[message.replica].is_forgotten(message.slot)
        if is_gone:
            self.answers.on_question_about_forgotten(message)
            return
        if isinstance(message, PreAccept | Commit) and self.missing.has_enough(message):
            return
        match message:
            case PreAccept() | Accept() | Prepare() | Validate():
                self.answers.on_question(message)
            case PreAcceptReply():
                self.owner.on_pre_accept_reply(message)
            case AcceptReply():
                (self.recoveries if message.ballot else self.owner).on_accept_reply(message)
            case Commit():
                self._on_commit(message)
            case PrepareReply():
                self.recoveries.on_prepare_reply(message)
            case ValidateReply():
                self.recoveries.on_validate_reply(message)
            case Waiting():
                self.recoveries.on_waiting(message)
            case Preempted():
                self._on_preempted(message)
            case Collected():
                self.missing.on_collected(message)
            case _:
                assert_never(message)

    def on_propose(self, batch: Batch) -> None:
        """Begin an instance with these commands, or queue them."""
        owner = self.owner
        if self.is_serving and owner.waiting + batch.count <= self.limits.proposals:
            owner.intake.add(batch)
            owner.pump()
        else:
            self.refuse(batch)

    def on_tick(self, now_ms: int) -> None:
        """Time goes on."""
        self.pass_time(now_ms)
        self.acceptor.now_ms = self.now_ms
        if self.is_beat():
            self.heartbeats.beat()
        if self.disk is not DiskState.FULL:
            self.owner.press_on()
            self.recoveries.press_on()
            self.missing.on_tick()
        self.check_serving()
        self.owner.pump()
        self.heartbeats.look_where_others_are()

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """The transport saw the connection to `node` change."""
        super().on_link(node, state)
        if state is LinkState.UP:
            self.owner.choice.on_connected(node)
            if node in self.failure_detector.suspected:
                # It has come back, and may begin instances before it has answered us: those are not left behind.
                self.watch.on_suspected(node, self.now_ms + self.settings.answer_ms)
            return
        if self.disk is not DiskState.FULL:
            self.owner.on_lost(node)
        if state is LinkState.REFUSED:
            self.check_serving()

    def on_disk(self, state: DiskState) -> None:
        """A full disk: vote for nothing, begin nothing; heartbeats and answers go on."""
        self.disk = state
        self.check_serving()

    def begin_under(self, leader: NodeId) -> None:
        """Nobody leads."""

    def resign(self, cause: str) -> None:
        """Take no commands for two detector delays: clients go to other replicas."""
        del cause
        self._serve_from_ms = self.now_ms + 2 * self.failure_detector.delay_ms
        self.check_serving()

    def on_snapshot(self, slot: Slot) -> None:
        """The node's own snapshot of `slot` is durable: forget what it covers and nobody is likely to need."""
        self.journal.on_snapshot(slot)

    def on_installed(self, slot: Slot, part: bytes = b"") -> None:
        """The state of a peer, with everything that was executed here, was installed and is durable."""
        decoded = decode_part(part, self.n)
        if slot > self.journal.position:
            self.journal.position = slot
            self.applied.take_over(decoded.executed)
            self.index.merge(decoded.index)
        for column, highest in zip(self.grid.columns, decoded.highest, strict=True):
            column.top = max(column.top, highest)
        self.owner.begin_above(self.grid.columns[self.me].top)  # [rule 77]
        self.journal.on_installed(slot, decoded.executed)

    # Snapshots

    def snapshot_part(self) -> bytes:
        """What belongs into a snapshot of the state after the last `take_output`."""
        self.journal.begin_snapshot()
        return encode_part(self.grid, self.index)

    def accepts_snapshot(self, part: bytes) -> bool:
        """Whether a peer's snapshot covers everything that was given out here."""
        try:
            return decode_part(part, self.n).executed.covers(executed_of(self.grid))
        except ValueError:
            return False

    def coverage(self) -> str:
        """Names the set of commands that were given out."""
        return self.applied.coverage()

    # Ballots of others

    def defer(self, instance: InstanceId, ballot: int) -> None:
        """Somebody else recovers the instance: do not get in the way."""
        self.recoveries.defer(instance, ballot)
        if instance[0] == self.me:
            self.owner.proposals.pop(instance[1], None)
        self.watch.postpone(instance, self.now_ms + self.settings.recover_ms)

    def _on_preempted(self, hint: Preempted) -> None:
        """A hint: our ballot cannot win any more."""
        if hint.ballot:
            self.recoveries.on_preempted(hint)
        elif hint.replica == self.me and self.owner.proposals.pop(hint.slot, None) is not None:
            self.recoveries.see_ballot(hint)

    # Decisions

    def _on_commit(self, commit: Commit) -> None:
        if self.disk is DiskState.FULL:
            return
        instance = self.acceptor.handle_commit(commit)
        if instance is not None:
            self.on_decided(instance)
        if self.watch.catch_up.is_awaited(commit) and self.grid.is_committed(commit.replica, commit.slot):
            self.missing.on_answer(commit)

    def on_decided(self, instance: Instance, *, is_written: bool = False) -> None:
        """An instance is committed: it may run, and others may go on."""
        here = instance.id
        if not is_written:
            self.journal.on_decided(instance)
        self.missing.gone.pop(here, None)
        self.watch.forget(here)
        self.recoveries.forget(here)
        self.executor.on_committed(instance)
        if instance.replica == self.me:
            self.owner.proposals.pop(instance.slot, None)
            if instance.is_noop:
                self.owner.propose_again(instance)
        self.recoveries.on_decided(here)

    # Heartbeats

    def heartbeat(self) -> Heartbeat:
        """Are you there? This is how far I am."""
        return self.heartbeats.own()

    def on_sign_of_life(self, node: NodeId) -> None:
        """`node` has answered."""
        self.heartbeats.heard.add(node)
        super().on_sign_of_life(node)

    def on_restored(self, restored: Restored) -> None:
        """A suspected node is heard again."""
        super().on_restored(restored)
        self.watch.on_restored(restored.node)

    def on_suspected(self, suspicion: Suspected) -> None:
        """A node is not heard any more: finish what it has left open."""
        super().on_suspected(suspicion)
        self.heartbeats.on_suspected(suspicion.node)
        self.watch.on_suspected(suspicion.node, self.now_ms)
        self.missing.look_soon()

    def fall_behind(self) -> None:
        """This replica needs a snapshot."""
        self.heartbeats.is_caught_up = False
        self.check_serving()

    def check_serving(self) -> None:
        """A replica that cannot serve any more tells its clients so: they go elsewhere."""
        is_serving = self.is_serving
        if self._was_serving and not is_serving:
            self.owner.hand_back("disk-full" if self.disk is DiskState.FULL else "not-leader")
        self._was_serving = is_serving

    # Output

    def take_output(self, *, at_once: bool = False) -> Output:
        """Drain."""
        self.voice.hear_self()
        self.applied.run()
        self.owner.pump()
        self.journal.write_decisions()
        return self.voice.take(self.now_ms)

    # For people and tests

    @property
    def own_open(self) -> int:
        """Instances that were begun here and are not executed."""
        return len(self.owner.begun)

    def status(self) -> dict[str, Any]:
        """What is open and how the others are, for /status."""
        return {
            "role": "replica",
            "round": -1,
            "replica": self.me,
            **super().status(),
            "log": {
                "executed": list(self.grid.executed),
                "highest": list(self.grid.highest),
                "instances": len(self.grid),
                "buffered_slots": self.executor.committed_waiting,
                "own_open": len(self.owner.begun),
                "keys": len(self.index),
            },
            "recovering": len(self.recoveries.open),
            "commits": {name: self.counters[name] for name in ("fast", "slow", "recovered", "recovered_noop")},
        }

    def status_of(self, node: NodeId) -> dict[str, Any]:
        """And what it has executed."""
        return super().status_of(node) | {"executed": list(self.gossip.executed[node])}

    def check_invariants(self) -> None:
        """What must hold between any two inputs."""
        assert not self.acceptor.changed
        self.owner.check_invariants()
        self.grid.check_invariants()
        for floor, promised, settled in zip(self.index.floor, self.index.promised, self.index.settled, strict=True):
            assert floor <= promised <= settled
        for here, recovery in self.recoveries.open.items():
            assert recovery.instance.id == here
            assert recovery.instance.status < COMMITTED
        assert self.acceptor.open_bytes == sum(
            len(instance.body) for instance in self.grid if instance.status < EXECUTED
        )


COUNTERS = (
    "fast", "slow", "recovered", "recovered_noop", "proposed_again", "recoveries", "recoveries_failed",
    "thrifty_fallbacks", "executed", "messages",
)  # fmt: skip

"""EPaxos in the simulator: what its replicas have stored and said, instance by instance.

EA is broken by a decision without votes for it (a fast quorum that pre-accepted exactly what the owner had sent, or a
majority that accepted it in one ballot), and by two decisions of one instance.

EV is broken by two decided instances that interfere when neither is among the dependencies of the other.

EX is broken when interfering commands run in different orders, see `paxos_twisted_lab.simulator.adapters.order`, or
when a command runs more often than it is decided.

ONE is broken by two proposals in one instance and ballot; by a ballot or an instance that somebody else uses than its
owner, or another incarnation of it.

PRO is broken by an answer that a crash would take back; by a ballot or a vote that falls; by an answer to Prepare that
hides a vote; by a second answer to PreAccept.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from paxos_twisted.common.limits import ROUND_STRIDE
from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.detectors.failure import DELAY_GROWTH_MAX
from paxos_twisted.consensus.epaxos.messages import (
    ACCEPTED,
    COMMITTED,
    EXECUTED,
    PREACCEPTED,
    Accept,
    AcceptReply,
    Census,
    Commit,
    PreAccept,
    PreAcceptReply,
    Prepare,
    PrepareReply,
    Validate,
)
from paxos_twisted.consensus.epaxos.quorums import fast_quorum
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.consensus.epaxos.settings import Settings
from paxos_twisted.consensus.records import Cell, Decisions, Record
from paxos_twisted.protocol.command import (
    BARRIER_HEAD,
    NOOP,
    WEIGH,
    Command,
    Own,
    Series,
    array_of,
    request_type,
    split_run,
)
from paxos_twisted.statemachine.application import Application, Footprint
from paxos_twisted_lab.simulator.adapters.base import Subject
from paxos_twisted_lab.simulator.adapters.order import PartialOrderInvariants, operations_of
from paxos_twisted_lab.simulator.invariants import Invariants, Violation
from paxos_twisted_lab.simulator.model import Model

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster

SETTINGS = Settings(
    heartbeat_ms=60,
    delay_ms=300,
    delta_ms=60,
    answer_ms=100,
    recover_ms=300,
    catch_up_ms=60,
    hold_ms=300,
)
"""Shorter than the defaults, in the same relations."""

InstanceId = tuple[int, Slot]

FAST = -1
"""Stands for the ballot of a decision that has a fast quorum and nothing else."""


class Value(NamedTuple):
    """What an instance is decided to be. The commands are those that its owner began it with, or none."""

    deps: tuple[int, ...]
    seq: int
    is_noop: bool


class Begun(NamedTuple):
    """What an owner has sent."""

    deps: tuple[int, ...]
    seq: int
    body: bytes
    size: int
    """Number of commands."""


class Touch(NamedTuple):
    """What the commands of an instance touch, worked out from the application's footprints alone."""

    reads: frozenset[Any]
    writes: frozenset[Any]
    reads_all: bool
    writes_all: bool

    def interferes(self, other: "Touch") -> bool:
        """Whether their order can matter."""
        if self.writes_all or other.writes_all:
            return True
        if (self.reads_all and other.writes_a_key) or (other.reads_all and self.writes_a_key):
            return True
        return not (
            self.writes.isdisjoint(other.writes)
            and self.writes.isdisjoint(other.reads)
            and self.reads.isdisjoint(other.writes)
        )

    @property
    def writes_a_key(self) -> bool:
        """Whether it changes any data, and not only the sessions of its clients."""
        return any(key[0] == "key" for key in self.writes)


class EPaxosInvariants(PartialOrderInvariants):
    """Votes, ballots and dependencies."""

    def __init__(self, nodes: Sequence[NodeId], model: Model, application: Application) -> None:
        super().__init__(nodes, model, application.footprint)
        self.fast_size = fast_quorum(len(nodes))
        self.begun: dict[InstanceId, Begun] = {}
        self.owners: dict[tuple[int, Slot, int], int] = {}
        """(replica, slot, ballot) -> incarnation of the node that used it."""
        self.proposed: dict[InstanceId, dict[int, Value]] = {}
        """What was to be accepted, by ballot."""
        self.pre_accepts: dict[InstanceId, dict[NodeId, tuple[tuple[int, ...], int]]] = {}
        """What each replica has durably pre-accepted."""
        self.accepts: dict[InstanceId, dict[NodeId, dict[int, Value]]] = {}
        """What each replica has durably accepted, by ballot."""
        self.ballots: dict[tuple[NodeId, InstanceId], int] = {}
        """The ballot that a replica has durably joined."""
        self.forgetful: set[NodeId] = set()
        """Replicas that have said that they have lost some of their answers."""
        self.decided: dict[InstanceId, Value] = {}
        self.decided_in: dict[InstanceId, int] = {}
        """In which ballot; 0 for a fast quorum, too."""
        self.fast = 0
        """Decisions that had a fast quorum and nothing else."""
        self.decided_times: dict[tuple[int, int], int] = {}
        """(client, seq) -> in how many decided instances the request stands."""
        self._touches: dict[InstanceId, Touch] = {}
        self._by_key: dict[Any, list[InstanceId]] = {}
        command_type = request_type(application.op_type, application.series_type)
        self._decode: Callable[[bytes], list[Any]] = msgspec.msgpack.Decoder(
            list[command_type | Own | None]  # type: ignore[valid-type]
        ).decode

    def go_on(self, before: Invariants) -> None:
        """As in the base class. Instances begin anew."""
        super().go_on(before)
        assert isinstance(before, EPaxosInvariants)
        self.decided_times = before.decided_times

    def owner(self, replica: int) -> NodeId:
        """The node with this number."""
        return self.nodes[replica]

    # ---- messages

    def on_send(self, node: NodeId, message: Any) -> None:
        """ONE, VAL, PRO and EA for what leaves a node."""
        match message:
            case Census():
                self.forgetful.add(node)
            case PreAccept():
                self._on_pre_accept(node, message)
            case PreAcceptReply():
                said = self.pre_accepts.get((message.replica, message.slot), {}).get(node)
                if said != (message.deps, message.seq):
                    self.broken_promise(f"PRO: node {node} answers {message!r}; durable is {said!r}")
            case Accept():
                self._on_accept(node, message)
            case AcceptReply():
                votes = self.accepts.get((message.replica, message.slot), {}).get(node, {})
                if message.ballot not in votes:
                    self.broken_promise(f"PRO: node {node} tells of a vote that is not durable: {message!r}")
            case Commit():
                where = (message.replica, message.slot)
                value = Value(message.deps, message.seq, message.body == NOOP)
                if not value.is_noop and message.body not in (None, self._as_begun(where).body):
                    raise Violation(f"EA: node {node} tells of other commands than the owner's [{message!r}]")
                self.decide(node, where, value)
            case Prepare():
                self._own(node, message.replica, message.slot, message.ballot)
            case PrepareReply():
                self._on_prepare_reply(node, message)
            case Validate():
                self._own(node, message.replica, message.slot, message.ballot)
                begun = self._as_begun((message.replica, message.slot))
                if (message.deps, message.seq, message.body) != begun[:3]:
                    raise Violation(f"EA: node {node} validates something else than the owner sent [{message!r}]")

    def _as_begun(self, where: InstanceId) -> Begun:
        begun = self.begun.get(where)
        if begun is None:
            raise Violation(f"VAL: instance {where} has commands, and its owner has never sent any")
        return begun

    def _own(self, node: NodeId, replica: int, slot: Slot, ballot: int) -> None:
        owner = self.owner(replica) if ballot == 0 else ballot % ROUND_STRIDE
        if owner != node:
            raise Violation(
                f"ONE: node {node} uses ballot {ballot} of instance {(replica, slot)}, which is not its own"
            )
        incarnation = self.views[node].incarnation
        if self.owners.setdefault((replica, slot, ballot), incarnation) != incarnation:
            self.broken_promise(
                f"ONE: node {node} uses ballot {ballot} of instance {(replica, slot)} again after a restart"
            )

    def _on_pre_accept(self, node: NodeId, message: PreAccept) -> None:
        where = (message.replica, message.slot)
        self._own(node, *where, 0)
        self.begin(node, where, Begun(message.deps, message.seq, message.body, message.count))

    def begin(self, node: NodeId, where: InstanceId, begun: Begun) -> None:
        """ONE and VAL: the owner begins an instance, in a message or for itself."""
        known = self.begun.get(where)
        if known is None:
            for raw in split_run(begun.body, begun.size):
                if raw[:2] != BARRIER_HEAD and raw != WEIGH:
                    self.check_sent(raw, f"instance {where}")
            self.begun[where] = begun
        elif known != begun:
            raise Violation(f"ONE: node {node} uses instance {where} twice: {known!r} and {begun!r}")

    def _on_accept(self, node: NodeId, message: Accept) -> None:
        where = (message.replica, message.slot)
        self._own(node, *where, message.ballot)
        self._propose(node, where, message.ballot, Value(message.deps, message.seq, message.body == NOOP))
        if message.body not in (None, NOOP) and message.body != self._as_begun(where).body:
            raise Violation(f"EA: node {node} proposes other commands than the owner's [{message!r}]")

    def _is_alone_with(self, where: InstanceId, node: NodeId) -> bool:
        """Nobody else has ever voted for this instance: it cannot be decided, and may be forgotten after a loss."""
        voters = self.pre_accepts.get(where, {}).keys() | self.accepts.get(where, {}).keys()
        return voters == {node}

    def _propose(self, node: NodeId, where: InstanceId, ballot: int, value: Value) -> None:
        proposed = self.proposed.setdefault(where, {})
        if proposed.setdefault(ballot, value) != value:
            raise Violation(f"ONE: node {node} proposes {value!r} in {where}, ballot {ballot}, after {proposed!r}")
        decided = self.decided.get(where)
        if decided is not None and decided != value and self.decided_in[where] < ballot:
            raise Violation(
                f"EA: instance {where} is decided, and ballot {ballot} proposes something else [{decided!r}, {value!r}]"
            )

    def _on_prepare_reply(self, node: NodeId, reply: PrepareReply) -> None:
        where = (reply.replica, reply.slot)
        if self.ballots.get((node, where), 0) < reply.ballot:
            self.broken_promise(f"PRO: node {node} has not durably joined the ballot of {reply!r}")
        votes = self.accepts.get(where, {}).get(node, {})
        earlier = [ballot for ballot in votes if ballot < reply.ballot]
        pre_accepted = self.pre_accepts.get(where, {}).get(node)
        if reply.status == ACCEPTED:
            vote = Value(reply.deps, reply.seq, reply.body == NOOP)
            if votes.get(reply.vbal) != vote or (earlier and max(earlier) > reply.vbal):
                self.broken_promise(f"PRO: node {node} answers {reply!r}; its durable votes are {votes!r}")
        elif earlier:
            self.broken_promise(f"PRO: node {node} hides its votes {votes!r} in {reply!r}")
        elif reply.status == PREACCEPTED:
            if pre_accepted != (reply.deps, reply.seq):
                self.broken_promise(f"PRO: node {node} answers {reply!r}; pre-accepted durably is {pre_accepted!r}")
        elif pre_accepted is not None and not (node in self.forgetful and self._is_alone_with(where, node)):
            self.broken_promise(f"PRO: node {node} hides that it has pre-accepted {pre_accepted!r}, in {reply!r}")

    # ---- the disk

    def on_record(self, node: NodeId, record: Record) -> None:
        """PRO for what is durable."""
        match record:
            case Cell():
                self._on_cell(node, record)
            case Decisions():
                for replica, slot, seq, is_noop, deps in record.cells:
                    self.decide(node, (replica, slot), Value(deps, seq, is_noop))
            case _:
                super().on_record(node, record)

    def _on_cell(self, node: NodeId, cell: Cell) -> None:
        where = (cell.replica, cell.slot)
        ballot = self.ballots.get((node, where), 0)
        if cell.bal < ballot and cell.status < COMMITTED:  # whoever knows the decision needs no ballot any more
            self.broken_promise(f"PRO: the durable ballot of node {node} in instance {where} falls to {cell.bal}")
        self.ballots[node, where] = max(cell.bal, ballot)
        value = Value(cell.deps, cell.seq, cell.is_noop)
        if cell.status == PREACCEPTED:
            if self.owner(cell.replica) == node and cell.values is not None and cell.vbal == 0:
                self.begin(node, where, Begun(cell.deps, cell.seq, cell.values, cell.count))
            pre_accepts = self.pre_accepts.setdefault(where, {})
            if pre_accepts.setdefault(node, value[:2]) != value[:2]:
                self.broken_promise(f"PRO: node {node} pre-accepts {where} again, otherwise: {cell!r}")
            if self.accepts.get(where, {}).get(node):
                self.broken_promise(f"PRO: node {node} has accepted {where}, and falls back to pre-accepted")
        elif cell.status == ACCEPTED:
            votes = self.accepts.setdefault(where, {}).setdefault(node, {})
            if votes and max(votes) > cell.vbal:
                self.broken_promise(f"PRO: the vote of node {node} in {where} falls to ballot {cell.vbal}")
            if cell.vbal % ROUND_STRIDE == node or (cell.vbal == 0 and self.owner(cell.replica) == node):
                self._propose(node, where, cell.vbal, value)  # to itself: no message need have left yet
            elif self.proposed.get(where, {}).get(cell.vbal) != value:
                raise Violation(f"VAL: node {node} accepts in {where} what nobody has proposed: {cell!r}")
            votes[cell.vbal] = value
        elif cell.status > ACCEPTED:
            self.decide(node, where, value)

    # ---- decisions

    def decide(self, node: NodeId, where: InstanceId, value: Value) -> None:
        """EA and EV: somebody says, or writes, that an instance is decided."""
        known = self.decided.get(where)
        if known is not None:
            if known != value:
                raise Violation(f"EA: instance {where} is decided in two ways [{known!r}; node {node}: {value!r}]")
            return
        ballot = self._deciding_ballot(where, value)
        if ballot is None:
            raise Violation(
                f"EA: node {node} says that instance {where} is decided, and it is not "
                f"[{value!r}; pre-accepted durably: {self.pre_accepts.get(where)!r}, "
                f"accepted: {self.accepts.get(where)!r}, begun: {self.begun.get(where)!r}]"
            )
        self.decided[where] = value
        self.fast += ballot == FAST
        self.decided_in[where] = ballot = max(ballot, 0)
        for later, proposed in self.proposed.get(where, {}).items():
            if later > ballot and proposed != value:
                raise Violation(
                    f"EA: instance {where} is decided, and ballot {later} proposes something else "
                    f"[{value!r}, {proposed!r}]"
                )
        if value.is_noop:
            return
        begun = self._as_begun(where)
        touch = self._touches[where] = self._touch(begun)
        for other in self._neighbours(touch):
            if other != where and self._touches[other].interferes(touch):
                theirs = self.decided[other].deps
                if other[1] > value.deps[other[0]] and where[1] > theirs[where[0]]:
                    raise Violation(
                        f"EV: instance {where} and instance {other} interfere, and neither depends on the other "
                        f"[{value!r}, {self.decided[other]!r}]"
                    )
        for key in touch.reads | touch.writes:
            self._by_key.setdefault(key, []).append(where)

    def _deciding_ballot(self, where: InstanceId, value: Value) -> int | None:
        """The lowest ballot in which this value has a quorum of durable votes; `FAST`; None when it has nowhere."""
        voters: dict[int, int] = {}
        for votes in self.accepts.get(where, {}).values():
            for ballot, vote in votes.items():
                if vote == value:
                    voters[ballot] = voters.get(ballot, 0) + 1
        accepted = [ballot for ballot, count in voters.items() if count >= self.quorum_size]
        if accepted:
            return min(accepted)
        # Only the owner makes a fast quorum a decision. While it has not, others may still decide otherwise.
        begun = self.begun.get(where)
        pre_accepts = self.pre_accepts.get(where, {})
        if begun is None or value != Value(begun.deps, begun.seq, False) or self.owner(where[0]) not in pre_accepts:
            return None
        if sum(vote == begun[:2] for vote in pre_accepts.values()) < self.fast_size:
            return None
        return FAST

    def _touch(self, begun: Begun) -> Touch:
        reads: set[Any] = set()
        writes: set[Any] = set()
        reads_all = writes_all = False
        for command in self._decode(array_of(begun.body, begun.size)):
            if not isinstance(command, Command | Series):
                writes_all = writes_all or command is not None
                continue
            where = (command.client, command.seq)
            self.decided_times[where] = self.decided_times.get(where, 0) + 1
            writes.add(("client", command.client))
            for op in operations_of(command):
                footprint: Footprint = self._footprint(op)
                (writes if footprint.writes else reads).update(("key", key) for key in footprint.keys)
                if footprint.everything:
                    writes_all, reads_all = writes_all or footprint.writes, reads_all or not footprint.writes
        return Touch(frozenset(reads), frozenset(writes), reads_all, writes_all)

    def _neighbours(self, touch: Touch) -> set[InstanceId]:
        """Decided instances that may interfere."""
        if touch.reads_all or touch.writes_all:
            return set(self._touches)
        found = {where for key in touch.reads | touch.writes for where in self._by_key.get(key, ())}
        found.update(where for where, other in self._touches.items() if other.reads_all or other.writes_all)
        return found

    def on_command(self, node: NodeId, command: Command[Any] | Series[Any], times: int) -> None:
        """EX: a command runs only where it is decided."""
        where = (command.client, command.seq)
        if times > self.decided_times.get(where, 0):
            self._find_decisions(node)
        decided = self.decided_times.get(where, 0)
        if times > decided:
            raise Violation(
                f"EX: node {node} executes a command more often than it is decided [{command!r}: {times}, {decided}]"
            )

    def _find_decisions(self, node: NodeId) -> None:
        """A node that is alone may execute what it decided before it has told anybody, and before its disk knows.
        Not on the fast path: only the owner's record decides there. Without it a recovery may choose a no-op."""
        for where in self.begun:
            if where in self.decided:
                continue
            values = {value for votes in self.accepts.get(where, {}).values() for value in votes.values()}
            for value in values:
                if self._deciding_ballot(where, value) not in (None, FAST):
                    self.decide(node, where, value)
                    break


class EPaxosSubject(Subject[EPaxos, Settings]):
    """See `Subject`."""

    name = "epaxos"
    settings = SETTINGS
    message_kinds = (
        ("PreAccept",),
        ("PreAcceptReply",),
        ("Accept",),
        ("AcceptReply",),
        ("Commit",),
        ("Prepare", "PrepareReply"),
        ("Validate", "ValidateReply", "Waiting"),
        ("Heartbeat",),
    )
    proposals = ("PreAccept", "Accept", "Commit")
    has_leader = False

    def invariants(
        self, nodes: Sequence[NodeId], model: Model, application: Application, settings: Settings
    ) -> EPaxosInvariants:
        """Votes, ballots and dependencies."""
        return EPaxosInvariants(nodes, model, application)

    def leader(self, engines: Mapping[NodeId, EPaxos]) -> NodeId | None:
        """There is none."""
        return None

    def describe(self, engine: EPaxos) -> str:
        """How far it is."""
        return f"lacks {engine.lack or None} waiting {engine.waiting} executed {engine.adu}"

    def kept_bytes(self, engine: EPaxos) -> tuple[int, int]:
        """Instances that are not executed, and those that are."""
        executed = sum(len(instance.body) for instance in engine.grid if instance.status == EXECUTED)
        return engine.acceptor.open_bytes, executed

    def election_ms(self, settings: Settings) -> int:
        """An owner that is gone must be missed; then its instances are recovered, and those that wait for them."""
        delay = DELAY_GROWTH_MAX * settings.delay_ms + settings.delay_ms
        return delay + 4 * settings.recover_ms + 20 * settings.answer_ms

    def draw_settings(self, rand: Callable[[], float]) -> Settings:
        """Thrifty or not."""
        return msgspec.structs.replace(
            SETTINGS, thrifty=rand() < 0.6, heartbeat_ms=50 + int(rand() * 50), answer_ms=60 + int(rand() * 100)
        )


def evidence(cluster: "Cluster") -> EPaxosInvariants:
    """What is known of a cluster that runs EPaxos."""
    assert isinstance(cluster.invariants, EPaxosInvariants)
    return cluster.invariants


def engine_of(cluster: "Cluster", node: NodeId) -> EPaxos:
    """The engine of a node that is up."""
    engine = cluster.nodes[node].engine
    assert isinstance(engine, EPaxos)
    return engine

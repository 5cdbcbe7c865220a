"""The simulator adapter and invariant checker for EPaxos.

* Agreement: an instance commits one value, backed by a fast quorum of unchanged pre-accepts or by a majority of accepts
  in one ballot.
* Visibility: of two committed instances that interfere, at least one depends on the other.
* Execution order: interfering commands execute in the same order everywhere, and no more often than they commit.
* Unique proposals: each ballot of an instance has one value and is used by one incarnation of its owner.
* Promise integrity: replies reflect durable state, ballots and votes never regress, a PrepareReply omits no vote, and a
  pre-accept never changes.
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
"""Simulation settings, with proportionally shorter timeouts than in production."""

InstanceId = tuple[int, Slot]

FAST = -1
"""Pseudo-ballot for a commit that is backed only by a fast quorum."""


class Value(NamedTuple):
    """An instance's attributes, and whether a no-op replaces its commands."""

    deps: tuple[int, ...]
    seq: int
    is_noop: bool


class Begun(NamedTuple):
    """The contents of an instance's PreAccept."""

    deps: tuple[int, ...]
    seq: int
    body: bytes
    size: int


class Touch(NamedTuple):
    """An instance's access set, computed from the application's footprints independently of the engine."""

    reads: frozenset[Any]
    writes: frozenset[Any]
    reads_all: bool
    writes_all: bool

    def interferes(self, other: "Touch") -> bool:
        """Return whether the execution order of the two instances can matter."""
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
        """Whether the instance writes application data, as opposed to only sessions."""
        return any(key[0] == "key" for key in self.writes)


class EPaxosInvariants(PartialOrderInvariants):
    """Checker for the votes, ballots and dependencies of an EPaxos cluster."""

    def __init__(self, nodes: Sequence[NodeId], model: Model, application: Application) -> None:
        super().__init__(nodes, model, application.footprint)
        self.fast_size = fast_quorum(len(nodes))
        self.begun: dict[InstanceId, Begun] = {}
        self.owners: dict[tuple[int, Slot, int], int] = {}
        """The incarnation that used each `(replica, slot, ballot)`."""
        self.proposed: dict[InstanceId, dict[int, Value]] = {}
        """The value proposed in each ballot of each instance."""
        self.pre_accepts: dict[InstanceId, dict[NodeId, tuple[tuple[int, ...], int]]] = {}
        """Each node's durable pre-accept vote for each instance."""
        self.accepts: dict[InstanceId, dict[NodeId, dict[int, Value]]] = {}
        """Each node's durable accept votes for each instance, by ballot."""
        self.ballots: dict[tuple[NodeId, InstanceId], int] = {}
        """The highest ballot that each node has durably joined for each instance."""
        self.forgetful: set[NodeId] = set()
        """Nodes that have reported lost votes."""
        self.decided: dict[InstanceId, Value] = {}
        self.decided_in: dict[InstanceId, int] = {}
        """The ballot in which each instance committed. The fast path counts as ballot 0."""
        self.fast = 0
        """The number of commits backed only by a fast quorum."""
        self.decided_times: dict[tuple[int, int], int] = {}
        """The number of committed instances that contain each `(client, seq)` request."""
        self._touches: dict[InstanceId, Touch] = {}
        self._by_key: dict[Any, list[InstanceId]] = {}
        command_type = request_type(application.op_type, application.series_type)
        self._decode: Callable[[bytes], list[Any]] = msgspec.msgpack.Decoder(
            list[command_type | Own | None]  # type: ignore[valid-type]
        ).decode

    def go_on(self, before: Invariants) -> None:
        """Carry the commit counts over from the previous epoch. Instance numbering restarts."""
        super().go_on(before)
        assert isinstance(before, EPaxosInvariants)
        self.decided_times = before.decided_times

    def owner(self, replica: int) -> NodeId:
        """Return the node ID for a replica index."""
        return self.nodes[replica]

    # Messages

    def on_send(self, node: NodeId, message: Any) -> None:
        """Check an outgoing message against the sender's durable state and all earlier proposals."""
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
        """Record a proposal seen in a message or log record, and check that it is valid and unique."""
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
        """Return whether only `node` has voted for the instance, in which case losing that vote is safe."""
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

    # Log records

    def on_record(self, node: NodeId, record: Record) -> None:
        """Check a record that has become durable."""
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
        if cell.bal < ballot and cell.status < COMMITTED:  # The ballot is irrelevant after the commit.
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
                self._propose(node, where, cell.vbal, value)  # A local vote can precede the Accept.
            elif self.proposed.get(where, {}).get(cell.vbal) != value:
                raise Violation(f"VAL: node {node} accepts in {where} what nobody has proposed: {cell!r}")
            votes[cell.vbal] = value
        elif cell.status > ACCEPTED:
            self.decide(node, where, value)

    # Commits

    def decide(self, node: NodeId, where: InstanceId, value: Value) -> None:
        """Check a sent or logged commit for agreement and visibility."""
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
        """Return the lowest ballot with a durable quorum for `value`, or else `FAST_PATH_BALLOT` or None."""
        voters: dict[int, int] = {}
        for votes in self.accepts.get(where, {}).values():
            for ballot, vote in votes.items():
                if vote == value:
                    voters[ballot] = voters.get(ballot, 0) + 1
        accepted = [ballot for ballot, count in voters.items() if count >= self.quorum_size]
        if accepted:
            return min(accepted)
        # Only the command leader can commit on the fast path. Until it does, a recovery may choose another value.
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
        """Return the committed instances that may interfere with `access`."""
        if touch.reads_all or touch.writes_all:
            return set(self._touches)
        found = {where for key in touch.reads | touch.writes for where in self._by_key.get(key, ())}
        found.update(where for where, other in self._touches.items() if other.reads_all or other.writes_all)
        return found

    def on_command(self, node: NodeId, command: Command[Any] | Series[Any], times: int) -> None:
        """Check that a command is not executed more often than it is committed."""
        where = (command.client, command.seq)
        if times > self.decided_times.get(where, 0):
            self._find_decisions(node)
        decided = self.decided_times.get(where, 0)
        if times > decided:
            raise Violation(
                f"EX: node {node} executes a command more often than it is decided [{command!r}: {times}, {decided}]"
            )

    def _find_decisions(self, node: NodeId) -> None:
        """Infer commits from durable accept quorums, since a node can execute before it sends or logs the commit.

        This does not apply to the fast path. Until the command leader's commit is durable, a recovery may choose a
        no-op.
        """
        for where in self.begun:
            if where in self.decided:
                continue
            values = {value for votes in self.accepts.get(where, {}).values() for value in votes.values()}
            for value in values:
                if self._deciding_ballot(where, value) not in (None, FAST):
                    self.decide(node, where, value)
                    break


class EPaxosSubject(Subject[EPaxos, Settings]):
    """The simulator adapter for EPaxos."""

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
        """Create the EPaxos invariant checker."""
        return EPaxosInvariants(nodes, model, application)

    def leader(self, engines: Mapping[NodeId, EPaxos]) -> NodeId | None:
        """Return None, because EPaxos has no leader."""
        return None

    def describe(self, engine: EPaxos) -> str:
        """Summarize the replica's readiness, backlog and execution position."""
        return f"lacks {engine.lack or None} waiting {engine.waiting} executed {engine.adu}"

    def kept_bytes(self, engine: EPaxos) -> tuple[int, int]:
        """Return the sizes of the unexecuted and the executed instances in memory."""
        executed = sum(len(instance.body) for instance in engine.grid if instance.status == EXECUTED)
        return engine.acceptor.open_bytes, executed

    def election_ms(self, settings: Settings) -> int:
        """Return the time needed to detect a failed command leader and recover the affected instances."""
        delay = DELAY_GROWTH_MAX * settings.delay_ms + settings.delay_ms
        return delay + 4 * settings.recover_ms + 20 * settings.answer_ms

    def draw_settings(self, rand: Callable[[], float]) -> Settings:
        """Randomize thrifty mode, the heartbeat interval and the retransmission timeout."""
        return msgspec.structs.replace(
            SETTINGS, thrifty=rand() < 0.6, heartbeat_ms=50 + int(rand() * 50), answer_ms=60 + int(rand() * 100)
        )


def evidence(cluster: "Cluster") -> EPaxosInvariants:
    """Return the invariant checker of an EPaxos cluster."""
    assert isinstance(cluster.invariants, EPaxosInvariants)
    return cluster.invariants


def engine_of(cluster: "Cluster", node: NodeId) -> EPaxos:
    """Return the engine of a running node."""
    engine = cluster.nodes[node].engine
    assert isinstance(engine, EPaxos)
    return engine

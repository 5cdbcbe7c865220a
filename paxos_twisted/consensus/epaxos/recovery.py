"""The state machine that recovers one instance. [EP* Fig. 3; rules 69, 79]

::

    Prepare(b) to all ──> a majority Q replies
        a replica has the commit ───────────────────────────────────> adopt it
        the highest-ballot vote is an accept ───────────────────────> Accept(b) that value
        the command leader is in Q, so it can no longer commit ─────> Accept(b) a no-op
        fewer than |Q| - e pre-accepted it unchanged ───────────────> Accept(b) a no-op
        otherwise it may have taken the fast path ──────────────────> Validate(b) to Q
            there are no conflicts ─────────────────────────────────> Accept(b) the initial value
            a conflict is committed ────────────────────────────────> Accept(b) a no-op
            the fast path needed all replicas outside Q,
                and one of them proposed a conflict ────────────────> Accept(b) a no-op
            otherwise broadcast Waiting, and decide once the conflicts commit

Votes are compared by `vbal`, the ballot in which they were cast, and never by a ballot joined later. Validation uses
the command leader's initial dependencies, and never those known to the recovering node.
"""

from collections.abc import Container, Iterable
from enum import Enum

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.instance import Instance, InstanceId
from paxos_twisted.consensus.epaxos.messages import ACCEPTED, PREACCEPTED, Deps, PrepareReply, ValidateReply
from paxos_twisted.consensus.epaxos.quorums import fast_quorum, slow_quorum


class Phase(Enum):
    """The phases of a recovery."""

    PREPARE = "prepare"
    VALIDATE = "validate"
    WAIT = "wait"
    ACCEPT = "accept"
    DONE = "done"


class Value:
    """A value to propose: commands and their attributes."""

    __slots__ = ("body", "count", "deps", "seq")

    def __init__(self, body: bytes, count: int, deps: Deps, seq: int) -> None:
        self.body = body
        self.count = count
        self.deps = deps
        self.seq = seq


class Recovery:
    """One attempt to recover an instance, in a ballot owned by this node.

    Args:
        instance: The local state of the instance.
        command_leader: The ID of the node that proposed it.
        ballot: The ballot of this attempt.
        members: Node IDs by replica index.
        noop: The value to propose if the commands cannot have been committed.
        now_ms: The engine time.
        timeout_ms: The initial retransmission timeout.
        attempt: The initial retry count.
    """

    __slots__ = (
        "_accepts", "_e", "_n", "_owners", "_reports", "_slow", "answers", "attempt", "ballot", "blockers",
        "candidate", "deadline_ms", "instance", "noop", "owner", "phase", "quorum", "value", "votes", "wait_ms",
    )  # fmt: skip

    def __init__(
        self,
        instance: Instance,
        owner: NodeId,
        ballot: int,
        owners: tuple[NodeId, ...],
        noop: Value,
        now_ms: int,
        wait_ms: int,
        attempt: int,
    ) -> None:
        self.instance = instance
        self.owner = owner
        self.ballot = ballot
        self.phase = Phase.PREPARE
        self.answers: dict[NodeId, PrepareReply] = {}
        self.quorum: tuple[NodeId, ...] = ()
        """The nodes that completed the Prepare phase (`Q` in the paper)."""
        self.votes = 0
        """The number of quorum members that pre-accepted the instance unchanged (`|R|` in the paper)."""
        self.candidate: PrepareReply | None = None
        """A reply from `RunT`, which carries the commands and their initial attributes."""
        self.blockers: dict[InstanceId, None] = {}
        """Conflicting instances that were reported as uncommitted (`I` in the paper)."""
        self.value: Value | None = None
        """The value proposed in `ballot`. It is set at most once."""
        self.noop = noop
        self.attempt = attempt
        self.wait_ms = wait_ms
        self.deadline_ms = now_ms + wait_ms
        self._n = len(owners)
        self._e = self._n - fast_quorum(self._n)
        self._slow = slow_quorum(self._n)
        self._owners = owners
        self._reports: dict[NodeId, ValidateReply] = {}
        self._accepts: set[NodeId] = set()

    @property
    def is_current(self) -> bool:
        """Whether `ballot` is still the highest one that this node has joined."""
        return self.instance.bal == self.ballot

    def silent(self) -> tuple[NodeId, ...]:
        """Return the nodes that have not replied in the current phase."""
        asked: Iterable[NodeId] = self.quorum if self.phase is Phase.VALIDATE else self._owners
        answered: Container[NodeId] = self.answers
        if self.phase is Phase.VALIDATE:
            answered = self._reports
        elif self.phase is Phase.ACCEPT:
            answered = self._accepts
        return tuple(node for node in asked if node not in answered)

    # Prepare

    def on_prepare_reply(self, reply: PrepareReply) -> bool:
        """Record a durable promise and return whether the phase changed."""
        if reply.ballot != self.ballot or reply.sender in self.answers:
            return False
        if self.phase is Phase.PREPARE:
            self.answers[reply.sender] = reply
            if len(self.answers) < self._slow:
                return False
            self._judge()
            return True
        if self.phase is Phase.WAIT:
            self.answers[reply.sender] = reply
            if reply.status == ACCEPTED:
                return self._accept_vote(reply)
            if reply.sender == self.owner:
                return self._accept(self.noop)
        return False

    def _judge(self) -> None:
        """Choose the next phase from a quorum of replies. [rule 69 b-e; case a arrives as a Commit]"""
        self.quorum = tuple(sorted(self.answers))
        answers = [self.answers[node] for node in self.quorum]
        highest = max(answer.vbal for answer in answers)
        newest = [answer for answer in answers if answer.vbal == highest]
        accepted = next((answer for answer in newest if answer.status == ACCEPTED), None)
        if accepted is not None:
            self._accept_vote(accepted)
            return
        if self.owner in self.quorum:
            self._accept(self.noop)
            return
        unchanged = [
            answer
            for answer in newest
            if answer.status == PREACCEPTED and (answer.deps, answer.seq) == (answer.init_deps, answer.init_seq)
        ]
        self.votes = len(unchanged)
        if self.votes < len(self.quorum) - self._e:
            self._accept(self.noop)
            return
        self.candidate = unchanged[0]
        self.phase = Phase.VALIDATE

    def _accept_vote(self, vote: PrepareReply) -> bool:
        return self._accept(Value(vote.body, vote.count, vote.deps, vote.seq))

    # Validate

    def on_validate_reply(self, reply: ValidateReply) -> bool:
        """Record a durable validation result and return whether the phase changed."""
        if self.phase is not Phase.VALIDATE or reply.ballot != self.ballot or reply.sender not in self.quorum:
            return False
        self._reports[reply.sender] = reply
        if len(self._reports) < len(self.quorum):
            return False
        conflicts = [conflict for report in self._reports.values() for conflict in report.conflicts]
        if not conflicts:
            return self._accept_candidate()
        if any(conflict.committed for conflict in conflicts):
            return self._accept(self.noop)
        everybody_else_voted = self.votes == len(self.quorum) - self._e
        if everybody_else_voted and any(self._owners[one.replica] not in self.quorum for one in conflicts):
            return self._accept(self.noop)
        self.blockers = dict.fromkeys(sorted({(one.replica, one.slot) for one in conflicts}))
        self.phase = Phase.WAIT
        return True

    # Wait

    def on_blocker_committed(self, is_compatible: bool, all_committed: bool) -> bool:
        """Handle the commit of a conflicting instance and return whether the phase changed.

        Args:
            is_compatible: Whether the conflict became a no-op or depends on this instance.
            all_committed: Whether all `blockers` are now committed and compatible.
        """
        if self.phase is not Phase.WAIT:
            return False
        if not is_compatible:
            return self._accept(self.noop)
        return all_committed and self._accept_candidate()

    def on_waiting(self, other: InstanceId, votes: int) -> bool:
        """Handle a blocked recovery of `other` and return whether the phase changed.

        If enough replicas pre-accepted `other` unchanged, this instance cannot have taken the fast path.
        """
        if self.phase is not Phase.WAIT or other not in self.blockers:
            return False
        f = self._n // 2
        return votes > self._n - f - self._e and self._accept(self.noop)

    # Accept

    def on_accept_reply(self, sender: NodeId) -> bool:
        """Record a durable vote and return whether it completes a quorum."""
        if self.phase is not Phase.ACCEPT:
            return False
        self._accepts.add(sender)
        if len(self._accepts) < self._slow:
            return False
        self.phase = Phase.DONE
        return True

    def _accept_candidate(self) -> bool:
        vote = self.candidate
        assert vote is not None
        return self._accept(Value(vote.body, vote.count, vote.init_deps, vote.init_seq))

    def _accept(self, value: Value) -> bool:
        assert self.value is None
        self.value = value
        self.phase = Phase.ACCEPT
        return True

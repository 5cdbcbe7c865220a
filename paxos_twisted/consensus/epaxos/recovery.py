"""The state machine that recovers one instance [EP* Fig. 3; rules 69, 79].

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

Recovery must not assume which replicas received the PreAccept, because the command leader may choose different ones for
each instance. It relies only on sizes: any fast quorum omits at most e replicas, so it has at least |Q| - e members in
Q. If exactly that many voted, it must also contain every replica outside Q. [rule 68]
"""

from collections.abc import Container, Iterable
from enum import Enum

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.instance import Instance, InstanceId
from paxos_twisted.consensus.epaxos.messages import ACCEPTED, PREACCEPTED, Deps, PrepareReply, ValidateReply
from paxos_twisted.consensus.epaxos.quorums import fast_quorum, slow_quorum


class RecoveryPhase(Enum):
    """The phases of a recovery."""

    PREPARE = "prepare"
    VALIDATE = "validate"
    WAIT = "wait"
    ACCEPT = "accept"
    DONE = "done"


class InstanceValue:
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
        "_accepts",
        "_fast_path_tolerance",
        "_members",
        "_n",
        "_slow_quorum",
        "_validate_replies",
        "attempt",
        "ballot",
        "blockers",
        "candidate",
        "command_leader",
        "instance",
        "noop",
        "phase",
        "prepare_replies",
        "quorum",
        "sent_ms",
        "timeout_ms",
        "value",
        "votes",
    )  # fmt: skip

    def __init__(
        self,
        instance: Instance,
        command_leader: NodeId,
        ballot: int,
        members: tuple[NodeId, ...],
        noop: InstanceValue,
        now_ms: int,
        timeout_ms: int,
        attempt: int,
    ) -> None:
        self.instance = instance
        self.command_leader = command_leader
        self.ballot = ballot
        self.phase = RecoveryPhase.PREPARE
        self.prepare_replies: dict[NodeId, PrepareReply] = {}
        self.quorum: tuple[NodeId, ...] = ()
        """The nodes that completed the Prepare phase (`Q` in the paper)."""
        self.votes = 0
        """The number of quorum members that pre-accepted the instance unchanged (`|R|` in the paper)."""
        self.candidate: PrepareReply | None = None
        """A reply from `R`, which carries the commands and their initial attributes."""
        self.blockers: dict[InstanceId, None] = {}
        """Conflicting instances that were reported as uncommitted (`I` in the paper)."""
        self.value: InstanceValue | None = None
        """The value proposed in `ballot`. It is set at most once."""
        self.noop = noop
        self.attempt = attempt
        self.timeout_ms = timeout_ms
        self.sent_ms = now_ms
        """The time at which the current request was last sent."""
        self._n = len(members)
        self._fast_path_tolerance = self._n - fast_quorum(self._n)
        self._slow_quorum = slow_quorum(self._n)
        self._members = members
        self._validate_replies: dict[NodeId, ValidateReply] = {}
        self._accepts: set[NodeId] = set()

    @property
    def is_current(self) -> bool:
        """Whether `ballot` is still the highest one that this node has joined."""
        return self.instance.bal == self.ballot

    def awaited_nodes(self) -> tuple[NodeId, ...]:
        """Return the nodes that have not replied in the current phase."""
        recipients: Iterable[NodeId] = self.quorum if self.phase is RecoveryPhase.VALIDATE else self._members
        replied: Container[NodeId] = self.prepare_replies
        if self.phase is RecoveryPhase.VALIDATE:
            replied = self._validate_replies
        elif self.phase is RecoveryPhase.ACCEPT:
            replied = self._accepts
        return tuple(node for node in recipients if node not in replied)

    # Prepare

    def on_prepare_reply(self, reply: PrepareReply) -> bool:
        """Record a durable promise and return whether the phase changed."""
        if reply.ballot != self.ballot or reply.sender in self.prepare_replies:
            return False
        if self.phase is RecoveryPhase.PREPARE:
            self.prepare_replies[reply.sender] = reply
            if len(self.prepare_replies) < self._slow_quorum:
                return False
            self._evaluate_prepare_quorum()
            return True
        if self.phase is RecoveryPhase.WAIT:
            self.prepare_replies[reply.sender] = reply
            # A late reply can end the wait. An accepted value is safe, because its proposer had already ruled out a
            # fast-path commit of any other value. A reply from the command leader shows that there was no such commit.
            if reply.status == ACCEPTED:
                return self._accept_vote(reply)
            if reply.sender == self.command_leader:
                return self._accept(self.noop)
        return False

    def _evaluate_prepare_quorum(self) -> None:
        """Choose the next phase from a quorum of replies [rule 69 b-e; case a arrives as a Commit]."""
        self.quorum = tuple(sorted(self.prepare_replies))
        prepare_replies = [self.prepare_replies[node] for node in self.quorum]
        max_vbal = max(reply.vbal for reply in prepare_replies)
        latest_votes = [reply for reply in prepare_replies if reply.vbal == max_vbal]
        accepted = next((reply for reply in latest_votes if reply.status == ACCEPTED), None)
        if accepted is not None:
            # As in Paxos, a majority may have accepted this value, and its proposer may have executed it. Any other
            # value, including a vote from a lower ballot, could give the instance two different commits.
            self._accept_vote(accepted)
            return
        # Only the command leader can commit on the fast path. Had it done so, it would have replied with the commit,
        # and now that it has joined this ballot, it never will. Its pre-accepted value is not safe to propose, because
        # that may lack dependencies that only other replicas know of.
        if self.command_leader in self.quorum:
            self._accept(self.noop)
            return
        # A vote that changed the attributes was not part of a fast quorum. If the recovery proposed such a vote, it
        # could commit the instance with other dependencies than the command leader did on the fast path.
        unchanged = [
            reply
            for reply in latest_votes
            if reply.status == PREACCEPTED and (reply.deps, reply.seq) == (reply.init_deps, reply.init_seq)
        ]
        self.votes = len(unchanged)
        if self.votes < len(self.quorum) - self._fast_path_tolerance:
            self._accept(self.noop)
            return
        # The command leader may have committed and replied to its client, so a no-op could lose an acknowledged write.
        # But the initial value is not known to be safe either. Suppose that of five nodes, only node 2 has pre-accepted
        # node 1's x, and that nodes 3 to 5 have committed an interfering y without hearing of x. If x committed with
        # its initial dependencies, neither would depend on the other. Validation tells these cases apart.
        self.candidate = unchanged[0]
        self.phase = RecoveryPhase.VALIDATE

    def _accept_vote(self, vote: PrepareReply) -> bool:
        return self._accept(InstanceValue(vote.body, vote.count, vote.deps, vote.seq))

    # Validate

    def on_validate_reply(self, reply: ValidateReply) -> bool:
        """Record a durable validation result and return whether the phase changed."""
        if self.phase is not RecoveryPhase.VALIDATE or reply.ballot != self.ballot or reply.sender not in self.quorum:
            return False
        self._validate_replies[reply.sender] = reply
        # All of Q must reply, because the missing member may be the only one that has voted for a conflict.
        if len(self._validate_replies) < len(self.quorum):
            return False
        conflicts = [conflict for report in self._validate_replies.values() for conflict in report.conflicts]
        if not conflicts:
            return self._accept_candidate()
        # A fast quorum would have shared a replica with the conflict's quorum, and that replica would have made one
        # instance depend on the other. So there was no fast-path commit, and the initial value would leave the two
        # unordered.
        if any(conflict.committed for conflict in conflicts):
            return self._accept(self.noop)
        # With so few votes in Q, a fast quorum had to include every replica outside Q. One that proposed a conflict
        # cannot have pre-accepted this instance unchanged: whichever of the two it saw second would depend on the
        # first.
        needs_all_outside_quorum = self.votes == len(self.quorum) - self._fast_path_tolerance
        if needs_all_outside_quorum and any(
            self._members[conflict.replica] not in self.quorum for conflict in conflicts
        ):
            return self._accept(self.noop)
        # Neither value is safe yet. A conflict may still commit without depending on this instance, and the initial
        # value would then leave the two unordered. Or this instance did take the fast path, and a no-op would lose it.
        self.blockers = dict.fromkeys(sorted({(conflict.replica, conflict.slot) for conflict in conflicts}))
        self.phase = RecoveryPhase.WAIT
        return True

    # Wait

    def on_blocker_committed(self, is_compatible: bool, all_committed: bool) -> bool:
        """Handle the commit of a conflicting instance and return whether the phase changed.

        Args:
            is_compatible: Whether the conflict became a no-op or depends on this instance.
            all_committed: Whether all `blockers` are now committed and compatible.
        """
        if self.phase is not RecoveryPhase.WAIT:
            return False
        if not is_compatible:
            return self._accept(self.noop)
        return all_committed and self._accept_candidate()

    def on_waiting(self, other: InstanceId, votes: int) -> bool:
        """Handle a blocked recovery of `other` and return whether the phase changed.

        If enough replicas pre-accepted `other` unchanged, this instance cannot have taken the fast path.

        No replica pre-accepts both unchanged, because the one that it sees second gains a dependency on the first. The
        voters and the command leader of `other` are then more than the e replicas that a fast quorum can omit. Without
        this rule, the recoveries of two conflicting instances could wait for each other forever.
        """
        if self.phase is not RecoveryPhase.WAIT or other not in self.blockers:
            return False
        f = self._n // 2
        return votes > self._n - f - self._fast_path_tolerance and self._accept(self.noop)

    # Accept

    def on_accept_reply(self, sender: NodeId) -> bool:
        """Record a durable vote and return whether it completes a quorum."""
        if self.phase is not RecoveryPhase.ACCEPT:
            return False
        self._accepts.add(sender)
        if len(self._accepts) < self._slow_quorum:
            return False
        self.phase = RecoveryPhase.DONE
        return True

    def _accept_candidate(self) -> bool:
        vote = self.candidate
        assert vote is not None
        return self._accept(InstanceValue(vote.body, vote.count, vote.init_deps, vote.init_seq))

    def _accept(self, value: InstanceValue) -> bool:
        assert self.value is None
        self.value = value
        self.phase = RecoveryPhase.ACCEPT
        return True

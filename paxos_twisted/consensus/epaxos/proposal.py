"""Vote counting for an instance in ballot 0, and the choice between the fast and slow paths.

[EP Fig. 2; rules 62-64, 68] ::

    PreAccept ──> a fast quorum replies unchanged ──> persist ─────────────────> committed (fast)
             └──> a majority replies, but no fast quorum ──> Accept ──> majority ──> committed (slow)
"""

from enum import Enum

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.messages import Deps
from paxos_twisted.consensus.epaxos.quorums import fast_quorum, slow_quorum


class Step(Enum):
    """The command leader's next action for a proposal."""

    WAIT = "wait"
    COMMIT_FAST = "fast"
    ACCEPT = "accept"
    COMMIT_SLOW = "slow"


class Proposal:
    """The voting state of a local instance, until it is committed or preempted by a recovery.

    Args:
        instance: The instance, already pre-accepted locally.
        recipients: The peers that receive the PreAccept.
        n: The number of replicas.
        now_ms: The engine time.
        timeout_ms: The initial retransmission timeout.
    """

    __slots__ = (
        "_accepts", "_answers", "_fast", "_own_accept", "_own_answer", "_slow", "asked", "deadline_ms",
        "instance", "is_accepting", "is_widened", "wait_ms",
    )  # fmt: skip

    def __init__(self, instance: Instance, asked: tuple[NodeId, ...], n: int, now_ms: int, wait_ms: int) -> None:
        self.instance = instance
        self.asked = asked
        """The peers expected to reply in the current phase."""
        self.wait_ms = wait_ms
        self.deadline_ms = now_ms + wait_ms
        self.is_accepting = False
        """Whether the proposal has entered the Accept phase of the slow path."""
        self.is_widened = False
        """Whether a request has been retransmitted to all peers because a selected one did not reply."""
        self._fast, self._slow = fast_quorum(n), slow_quorum(n)
        self._answers: dict[NodeId, tuple[Deps, int]] = {}
        self._accepts: set[NodeId] = set()
        # Local votes count only once they are durable. [rule 66]
        self._own_answer = False
        self._own_accept = False

    def on_own_durable(self, now_ms: int) -> None:
        """Count the local vote and restart the timeout, since a PreAccept is sent only after this write."""
        self.deadline_ms = now_ms + self.wait_ms
        if self.is_accepting:
            self._own_accept = True
        else:
            self._own_answer = True

    def on_pre_accept_reply(self, sender: NodeId, deps: Deps, seq: int) -> None:
        """Record a pre-accept vote. Only the first reply from each peer counts."""
        if not self.is_accepting:
            self._answers.setdefault(sender, (deps, seq))

    def on_accept_reply(self, sender: NodeId) -> None:
        """Record an accept vote in ballot 0."""
        if self.is_accepting:
            self._accepts.add(sender)

    def has_answered(self, node: NodeId) -> bool:
        """Return whether `node` has pre-accepted the instance, and therefore has its commands."""
        return node in self._answers

    def is_answered_by(self, node: NodeId) -> bool:
        """Return whether `node` has replied in the current phase."""
        return node in (self._accepts if self.is_accepting else self._answers)

    @property
    def is_own_durable(self) -> bool:
        """Whether the local vote in the current phase is durable. Peers are not timed out before then."""
        return self._own_accept if self.is_accepting else self._own_answer

    def silent(self) -> tuple[NodeId, ...]:
        """Return the recipients that have not replied in the current phase."""
        return tuple(node for node in self.asked if not self.is_answered_by(node))

    def next_step(self, now_ms: int) -> Step:
        """Choose the next action. A majority without a fast quorum takes the slow path by the deadline."""
        if self.is_accepting:
            is_done = self._own_accept and len(self._accepts) + 1 >= self._slow
            return Step.COMMIT_SLOW if is_done else Step.WAIT
        if not self._own_answer:
            return Step.WAIT
        mine = (self.instance.deps, self.instance.seq)
        equal = sum(answer == mine for answer in self._answers.values())
        if self.instance.bal == 0 and equal + 1 >= self._fast:
            return Step.COMMIT_FAST
        if len(self._answers) + 1 < self._slow:
            return Step.WAIT
        silent = sum(node not in self._answers for node in self.asked)
        is_out_of_reach = equal + silent + 1 < self._fast
        return Step.ACCEPT if is_out_of_reach or now_ms >= self.deadline_ms else Step.WAIT

    def union(self) -> tuple[Deps, int]:
        """Return the union of the reported `deps` and the highest `seq`, for the slow path."""
        deps, seq = list(self.instance.deps), self.instance.seq
        for other_deps, other_seq in self._answers.values():
            deps = list(map(max, deps, other_deps))
            seq = max(seq, other_seq)
        return tuple(deps), seq

    def accept(self, asked: tuple[NodeId, ...], now_ms: int, wait_ms: int) -> None:
        """Enter the slow path, expecting replies from `recipients`."""
        self.is_accepting = True
        self.asked = asked
        self.wait_ms = wait_ms
        self.deadline_ms = now_ms + wait_ms

    def widen(self, likely: tuple[NodeId, ...], now_ms: int, wait_ms_max: int) -> None:
        """Expect replies from all responsive peers, and double the timeout."""
        self.is_widened = True
        self.asked = likely
        self.wait_ms = min(2 * self.wait_ms, wait_ms_max)
        self.deadline_ms = now_ms + self.wait_ms

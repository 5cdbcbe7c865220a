"""Vote counting for an instance in ballot 0, and the choice between the fast and slow paths.

[EP Fig. 2; rules 62-64, 68] ::

    PreAccept ──> a fast quorum replies unchanged ──> persist ─────────────────> committed (fast)
             └──> a majority replies, but no fast quorum ──> Accept ──> majority ──> committed (slow)
"""

from collections.abc import Mapping
from enum import Enum

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.messages import Deps
from paxos_twisted.consensus.epaxos.quorums import fast_quorum, slow_quorum


class ProposalStep(Enum):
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
        "_accepts",
        "_fast_quorum",
        "_is_accept_durable",
        "_is_pre_accept_durable",
        "_pre_accepts",
        "_slow_quorum",
        "deadline_ms",
        "instance",
        "is_accepting",
        "is_broadcast",
        "recipients",
        "sent_commands",
        "sent_ms",
        "timeout_ms",
    )  # fmt: skip

    def __init__(
        self, instance: Instance, recipients: tuple[NodeId, ...], n: int, now_ms: int, timeout_ms: int
    ) -> None:
        self.instance = instance
        self.recipients = recipients
        """The peers expected to reply in the current phase."""
        self.timeout_ms = timeout_ms
        self.deadline_ms = now_ms + timeout_ms
        self.sent_ms = dict.fromkeys(recipients, now_ms)
        """The time at which each peer was last sent the current request."""
        self.sent_commands = set(recipients)
        """The peers that have been sent the commands on their current connection."""
        self.is_accepting = False
        """Whether the proposal has entered the Accept phase of the slow path."""
        self.is_broadcast = False
        """Whether a request has been retransmitted to all peers because a selected one did not reply."""
        self._fast_quorum = fast_quorum(n)
        self._slow_quorum = slow_quorum(n)
        self._pre_accepts: dict[NodeId, tuple[Deps, int]] = {}
        self._accepts: set[NodeId] = set()
        # Local votes count only once they are durable. Suppose that node 1 of three commits x with node 2's accept vote
        # and its own, and then loses its own in a power failure. A recovery by nodes 1 and 3 would find no accepted
        # value, and would replace x with a no-op. [rule 66]
        self._is_pre_accept_durable = False
        self._is_accept_durable = False

    def on_local_vote_durable(self, now_ms: int) -> None:
        """Count the local vote and restart the timeout, since a PreAccept is sent only after this write."""
        self.deadline_ms = now_ms + self.timeout_ms
        if self.is_accepting:
            self._is_accept_durable = True
        else:
            self._is_pre_accept_durable = True
            self.sent_ms = dict.fromkeys(self.sent_ms, now_ms)

    def on_pre_accept_reply(self, sender: NodeId, deps: Deps, seq: int) -> None:
        """Record a pre-accept vote. Only the first reply from each peer counts."""
        if not self.is_accepting:
            self._pre_accepts.setdefault(sender, (deps, seq))

    def on_accept_reply(self, sender: NodeId) -> None:
        """Record an accept vote in ballot 0."""
        if self.is_accepting:
            self._accepts.add(sender)

    @property
    def pre_accepts(self) -> Mapping[NodeId, tuple[Deps, int]]:
        """The `(deps, seq)` that each peer has reported."""
        return self._pre_accepts

    def has_pre_accepted(self, node: NodeId) -> bool:
        """Return whether `node` has pre-accepted the instance, and therefore has its commands."""
        return node in self._pre_accepts

    def has_replied(self, node: NodeId) -> bool:
        """Return whether `node` has replied in the current phase."""
        return node in (self._accepts if self.is_accepting else self._pre_accepts)

    @property
    def is_local_vote_durable(self) -> bool:
        """Whether the local vote in the current phase is durable. Peers are not timed out before then."""
        return self._is_accept_durable if self.is_accepting else self._is_pre_accept_durable

    def awaited_peers(self) -> tuple[NodeId, ...]:
        """Return the recipients that have not replied in the current phase."""
        return tuple(node for node in self.recipients if not self.has_replied(node))

    def next_step(self, now_ms: int) -> ProposalStep:
        """Choose the next action. A majority without a fast quorum takes the slow path by the deadline."""
        if self.is_accepting:
            has_quorum = self._is_accept_durable and len(self._accepts) + 1 >= self._slow_quorum
            return ProposalStep.COMMIT_SLOW if has_quorum else ProposalStep.WAIT
        if not self._is_pre_accept_durable:
            return ProposalStep.WAIT
        proposed = (self.instance.deps, self.instance.seq)
        matching = sum(attributes == proposed for attributes in self._pre_accepts.values())
        # Only replies that match the proposal count. Suppose that a peer adds y, which has committed without depending
        # on this instance. If the proposal committed as it is, neither would depend on the other. The peer's version
        # cannot commit at once either, because a recovery assumes that a fast-path commit has the initial attributes.
        # The fast path also ends when this replica joins a recovery, which may choose a no-op. [rules 63, 69 c]
        if self.instance.bal == 0 and matching + 1 >= self._fast_quorum:
            return ProposalStep.COMMIT_FAST
        # The slow path needs the dependencies of a majority. With fewer replies, two interfering instances could
        # collect theirs from disjoint sets of replicas, and neither would learn of the other. [rule 64]
        if len(self._pre_accepts) + 1 < self._slow_quorum:
            return ProposalStep.WAIT
        outstanding = sum(node not in self._pre_accepts for node in self.recipients)
        is_fast_path_impossible = matching + outstanding + 1 < self._fast_quorum
        return ProposalStep.ACCEPT if is_fast_path_impossible or now_ms >= self.deadline_ms else ProposalStep.WAIT

    def merge_attributes(self) -> tuple[Deps, int]:
        """Return the union of the reported `deps` and the highest `seq`, for the slow path.

        Every reply matters, because the quorums of two interfering instances may share only one replica. If its reply
        were left out, both could commit without depending on the other.
        """
        deps = list(self.instance.deps)
        seq = self.instance.seq
        for other_deps, other_seq in self._pre_accepts.values():
            deps = list(map(max, deps, other_deps, strict=True))
            seq = max(seq, other_seq)
        return tuple(deps), seq

    def start_accept_phase(self, recipients: tuple[NodeId, ...], now_ms: int, timeout_ms: int) -> None:
        """Enter the slow path, expecting replies from `recipients`."""
        self.is_accepting = True
        self.recipients = recipients
        self.sent_ms = dict.fromkeys(recipients, now_ms)
        self.timeout_ms = timeout_ms
        self.deadline_ms = now_ms + timeout_ms

    def fall_back_to_broadcast(self, responsive_peers: tuple[NodeId, ...], now_ms: int, timeout_max_ms: int) -> None:
        """Expect replies from all responsive peers, and double the timeout."""
        self.is_broadcast = True
        self.recipients = responsive_peers
        self.timeout_ms = min(2 * self.timeout_ms, timeout_max_ms)
        self.deadline_ms = now_ms + self.timeout_ms

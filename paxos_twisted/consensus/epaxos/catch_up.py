"""How a replica that lags gets the decisions that it has missed: it asks one other at a time, and for more as soon as
the answer has come. [rule 76]

    missed ──> Ask, to one who has executed them ──> Commits ──> the answer is complete, and on disk here ──> Ask …
                    └──> silence: another one is asked, after a while that grows

An answer is cut at `Limits.catch_up_bytes`. Nothing marks its end: whoever asked counts as the one who answers does.
"""

from paxos_twisted.common.limits import EPAXOS_ASK_RANGES_MAX
from paxos_twisted.common.types import NO_NODE, NodeId, Slot
from paxos_twisted.consensus.epaxos.gossip import Gossip
from paxos_twisted.consensus.epaxos.instance import InstanceId
from paxos_twisted.consensus.epaxos.messages import Commit

PATIENCE_GROWTH_MAX = 8
"""The wait for an answer grows up to this many times the patience."""

STRIDE = 16
"""So many slots of one column are asked for, then as many of the next: what has come can run, and does not pile up."""

Ranges = list[tuple[int, Slot, Slot]]
"""(replica, start, stop), as in `Ask`."""


class Answer:
    """How long an answer is by now."""

    __slots__ = ("bytes_max", "size")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.size = 0

    def add(self, commit: Commit) -> None:
        """One more decision."""
        self.size += len(commit.body or b"") + 64

    @property
    def is_full(self) -> bool:
        """Nothing more is put into it."""
        return self.size > self.bytes_max


class CatchUp:
    """The question that is under way.

    Args:
        gossip: knows who has executed what.
        patience_ms: silence of this length means that no answer comes.
        bytes_max: of one answer.
    """

    def __init__(self, gossip: Gossip, patience_ms: int, bytes_max: int) -> None:
        self.is_going = False
        """An answer has come, and may not have been all: what others have executed is missed here, not on its way."""
        self._gossip = gossip
        self._patience_ms = self._wait_ms = patience_ms
        self._wait_max_ms = PATIENCE_GROWTH_MAX * patience_ms
        self._node: NodeId = NO_NODE
        self._wanted: set[InstanceId] = set()  # asked of that node, and not answered
        self._answer = Answer(bytes_max)
        self._asked_ms = self._heard_ms = 0

    def next_question(
        self, missed: list[InstanceId], now_ms: int, connected: frozenset[NodeId]
    ) -> tuple[NodeId, Ranges] | None:
        """Whom to ask now, and for what. None: nothing is missed, or the answer to the last question is still coming.

        Args:
            missed: instances that some connected replica has executed.
        """
        if not missed:
            self.is_going = False
            self._wanted.clear()
            return None
        others = connected
        if self._wanted:
            if self._node in connected and now_ms - self._heard_ms < self._wait_ms:
                return None
            self._wait_ms = min(2 * self._wait_ms, self._wait_max_ms)
            others = connected - {self._node}
        executed = self._gossip.grid.executed
        missed = sorted(missed, key=lambda one: ((one[1] - executed[one[0]]) // STRIDE, one))
        node = self._gossip.who_has(*missed[0], others) or self._gossip.who_has(*missed[0], connected)
        assert node is not None
        has = self._gossip.executed[node]
        ranges: Ranges = []
        asked = [one for one in missed if one[1] <= has[one[0]] and self._gossip.can_tell(node, *one)] or missed[:1]
        self._wanted = {one for one in asked if add_to(ranges, one)}
        self._node, self._answer = node, Answer(self._answer.bytes_max)
        self._asked_ms = self._heard_ms = now_ms
        return node, ranges

    def on_forgotten(self, node: NodeId) -> None:
        """`node` cannot tell all that it was asked for: ask somebody else for what is missed."""
        if node == self._node:
            self._wanted.clear()

    def is_awaited(self, commit: Commit) -> bool:
        """Whether this belongs to the answer."""
        return commit.sender == self._node and (commit.replica, commit.slot) in self._wanted and commit.body is not None

    def on_answer(self, commit: Commit, now_ms: int) -> bool:
        """An awaited decision was taken over. Returns whether the answer is complete."""
        self._wanted.discard((commit.replica, commit.slot))
        self._answer.add(commit)
        self._heard_ms = now_ms
        if self._wanted and not self._answer.is_full:
            return False
        # Over a slow line an answer takes longer than the patience: asking again would only send it twice.
        self._wait_ms = min(max(2 * (now_ms - self._asked_ms), self._patience_ms), self._wait_max_ms)
        self._wanted.clear()
        self.is_going = True
        return True


def add_to(ranges: Ranges, instance: InstanceId) -> bool:
    """Ask for this instance, too. Returns False when there are too many ranges."""
    replica, slot = instance
    if ranges and ranges[-1][0] == replica and ranges[-1][2] == slot:
        ranges[-1] = (replica, ranges[-1][1], slot + 1)
    elif len(ranges) < EPAXOS_ASK_RANGES_MAX:
        ranges.append((replica, slot, slot + 1))
    else:
        return False
    return True

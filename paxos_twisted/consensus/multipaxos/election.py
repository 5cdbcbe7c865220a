"""The default leader election policy, which is sticky and requires quorum connectivity.

* Pre-vote: a node needs the support of a majority before it increments its round, so rejoining, partitioned or flapping
  nodes cannot depose a leader. [Raft dissertation, 9.6]
* Stickiness: a node with a live leader denies pre-votes. [Raft dissertation, 4.2.3] If it loses that leader shortly
  afterward, it replies again, because the candidate merely detected the failure first.
* Quorum connectivity: the winner can exchange messages with a majority in both directions. Its log length does not
  matter, because phase 1 recovers the log. [Omni-Paxos, section 4]

Check-quorum is implemented in `paxos_twisted.consensus.multipaxos.replica`.
"""

from collections.abc import Collection
from random import Random

from paxos_twisted.common.types import NO_NODE, NO_ROUND, NodeId, Round, Slot
from paxos_twisted.consensus.multipaxos.messages import PreVote, PreVoteReply

STAGGER_MS = 40
"""Delay between successive nodes' campaigns after the leader is lost. The highest ID goes first."""

YIELD_MS = 120
"""Time that a node waits before campaigning after it grants a pre-vote.

It covers phase 1 on a busy host. Without it, two nodes that lose the leader simultaneously would depose each other.
"""

RETRY_MS = 20
"""Initial backoff after a failed campaign. It doubles on each failure, with jitter, up to a ceiling."""


class StickyElection:
    """The current leader and this node's campaign state. Times are in engine time."""

    def __init__(self, node: NodeId, cluster_size: int, campaign_ms: int, rng: Random) -> None:
        self.node = node
        self.quorum_size = cluster_size // 2 + 1
        self.campaign_ms = campaign_ms
        self._rng = rng
        self.leader: NodeId = NO_NODE
        self.leader_rnd: Round = NO_ROUND
        """The round of the current or most recent leader. It never decreases."""
        self.last_contact_ms = 0
        self.link_lost = False
        """Whether the connection to the leader is down. The leader is then not live, but not yet given up."""
        self._campaign_id = rng.getrandbits(31)  # Random, so that replies from before a restart do not match.
        self._granted: set[NodeId] = set()
        self._denied: set[NodeId] = set()
        self._failures = 0
        self._next_campaign_ms = 0
        self._yields_until_ms: int | None = None  # None until this node yields after losing a leader.
        self._deadline_ms: int | None = None
        self._last_denied: tuple[PreVote, int] | None = None  # The request and its arrival time.

    def has_live_leader(self, now_ms: int, delay_ms: int) -> bool:
        """Return whether the leader is connected and has made contact within `delay_ms`."""
        return self.leader != NO_NODE and not self.link_lost and now_ms - self.last_contact_ms <= delay_ms

    def follow(self, leader: NodeId, rnd: Round, now_ms: int) -> bool:
        """Record contact from the leader of `rnd`, and return whether the leader changed."""
        if rnd < self.leader_rnd:
            return False
        self.last_contact_ms = now_ms
        self._failures = 0
        self._deadline_ms = None
        if leader == self.leader:
            self.leader_rnd = rnd
            return False
        self.leader, self.leader_rnd = leader, rnd
        self.link_lost = False
        self._yields_until_ms = None
        return True

    def on_leader_lost(self, now_ms: int, connected: Collection[NodeId], is_behind: bool = False) -> None:
        """Clear the leader and schedule a campaign, staggered by this node's rank among the `connected` nodes.

        A node that `is_behind` goes last, because it would re-propose slots that its peers know to be decided. It still
        campaigns, because it may be the only node connected to a majority. [rule 46]
        """
        old_leader, self.leader = self.leader, NO_NODE
        self.link_lost = False
        self._denied.clear()
        rank = sum(1 for peer in connected if peer > self.node and peer != old_leader)
        if is_behind:
            rank += len(connected)
        self._next_campaign_ms = now_ms + rank * STAGGER_MS
        if self._yields_until_ms is not None and now_ms < self._yields_until_ms:
            self.postpone(self._yields_until_ms)  # This node already yielded when the leader's link went down.
        else:
            self._yields_until_ms = None
        self._deadline_ms = None

    def is_due(self, now_ms: int) -> bool:
        """Expire a timed-out campaign, and return whether a new one should start."""
        if self._deadline_ms is not None:
            if now_ms < self._deadline_ms:
                return False
            self.back_off(now_ms, self.campaign_ms)
        return self.leader == NO_NODE and now_ms >= self._next_campaign_ms

    def start_campaign(self, now_ms: int, adu: Slot) -> PreVote:
        """Start a campaign and return the pre-vote request to broadcast."""
        self._campaign_id += 1
        self._granted = {self.node}
        self._denied = set()
        self._deadline_ms = now_ms + self.campaign_ms
        return PreVote(self.node, self._campaign_id, adu)

    def record_vote(self, reply: PreVoteReply | None = None) -> bool:
        """Count `reply`, if given, and return True once per campaign when a majority has granted the pre-vote.

        A reversed denial counts even after the campaign was lost, because its sender now yields to this node.
        """
        is_reversal = reply is not None and reply.granted and reply.sender in self._denied and self.leader == NO_NODE
        if self._deadline_ms is None and not is_reversal:
            return False
        if reply is not None:
            if reply.campaign_id != self._campaign_id:
                return False
            (self._granted if reply.granted else self._denied).add(reply.sender)
        if len(self._granted) < self.quorum_size:
            return False
        self._deadline_ms = None
        self._denied.clear()
        return True

    def is_lost(self, cluster_size: int) -> bool:
        """Return whether enough nodes have denied the pre-vote that it cannot succeed."""
        return self._deadline_ms is not None and cluster_size - len(self._denied) < self.quorum_size

    def back_off(self, now_ms: int, ceiling_ms: int) -> None:
        """Schedule a retry, with exponential backoff and jitter, after a failed campaign or phase 1."""
        self._deadline_ms = None
        backoff = min(RETRY_MS << min(self._failures, 10), ceiling_ms)
        self._failures += 1
        self._next_campaign_ms = now_ms + backoff + self._rng.randrange(backoff + STAGGER_MS)

    def record_denial(self, pre_vote: PreVote, now_ms: int) -> None:
        """Remember a pre-vote that was denied because the leader was live."""
        self._last_denied = pre_vote, now_ms

    def pop_recent_denial(self, now_ms: int) -> PreVote | None:
        """Clear the last denied pre-vote, and return it if it arrived within `YIELD_MS`."""
        denial, self._last_denied = self._last_denied, None
        return denial[0] if denial is not None and now_ms - denial[1] <= YIELD_MS else None

    def postpone(self, until_ms: int) -> None:
        """Do not campaign before `until_ms`."""
        self._next_campaign_ms = max(self._next_campaign_ms, until_ms)

    def on_promised(self, now_ms: int) -> None:
        """Abandon any campaign, and give the candidate that this node has made a promise to time to finish phase 1.

        Unlike `yield_to_candidate`, this may recur: a node that has won a pre-vote can receive replies.
        """
        self._deadline_ms = None
        self._denied.clear()
        self.postpone(now_ms + YIELD_MS)

    def yield_to_candidate(self, now_ms: int, duration_ms: int = YIELD_MS) -> None:
        """Postpone campaigning in favor of another candidate.

        This happens only once per lost leader. Otherwise, a candidate that cannot receive replies could keep all other
        nodes from campaigning.
        """
        if self._yields_until_ms is None or self.leader != NO_NODE:
            self._yields_until_ms = now_ms + duration_ms
            self.postpone(self._yields_until_ms)

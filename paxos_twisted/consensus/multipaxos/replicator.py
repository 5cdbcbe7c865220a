"""The leader's side of phase 2: getting each Accept to a quorum, and each decision to the followers.

The paper's leader sends every Accept to all acceptors, and counts the replies. A real leader has four more concerns:

* Retransmission. An Accept is lost when a connection breaks, and is dropped by a follower that has no room for it.
* Thrifty sending. Votes beyond a quorum cost time and gain nothing. See `paxos_twisted.consensus.multipaxos.thrifty`.
* Slow links. A follower whose link cannot keep up is skipped, and fetches the decided slots at its own pace.
* Vote sharing. A follower that has forwarded a client's command would wait for two round trips: one for its command
  and the Accept, and one for its vote and the decision. If two votes are a quorum, the leader's vote saves the second.

::

    follower                     leader
       │ ───── ForwardedRun ─────> │
       │ <──────── Accept ──────── │   both nodes store their votes
       │ <─── the leader's Learn ─ │   the follower now has two votes, and replies to its client
       │ ───────── Learn ────────> │   only now does the leader know that the slot is decided

Only vote sharing affects safety. The other three choose when and where to send, and Paxos tolerates any such choice.
"""

from collections import deque
from dataclasses import dataclass

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.base.outbox import Outbox
from paxos_twisted.consensus.link_monitor import LinkMonitor
from paxos_twisted.consensus.multipaxos.learner import Learner
from paxos_twisted.consensus.multipaxos.messages import Accept, Decided, Learn
from paxos_twisted.consensus.multipaxos.proposer import Proposer
from paxos_twisted.consensus.multipaxos.thrifty import ThriftySender
from paxos_twisted.consensus.rtt import RttEstimator
from paxos_twisted.consensus.settings import ElectionMode, Settings
from paxos_twisted.consensus.voters import VoterTracker


@dataclass(slots=True)
class Progress:
    """The leader's record of one member, after the type of the same name in etcd/raft. Times are in engine time.

    What every node knows of its peers, whether or not it leads, is elsewhere: their health in `VoterTracker`, their
    links in `LinkMonitor`, and their decided prefixes in `CatchUpScheduler`.
    """

    announced_adu: Slot = NO_SLOT
    """The last slot that the member knows to be decided once it has received everything that was sent to it."""
    shared_vote: Slot = NO_SLOT
    """The last slot for which the leader has sent its own vote to the member."""
    resent_ms: int = 0
    """The time of the last retransmission to the member."""
    is_skipped: bool = False
    """Whether the member receives no Accepts, because its link cannot keep up."""


class Replicator:
    """Sender of a leader's Accepts, votes and decisions, which owns the `Progress` of every member.

    Args:
        peers: All members except this node.
        settings: The cluster's engine settings.
        proposer: Provides the round, the decided prefix and the Accepts in flight.
        learner: Provides the votes that have arrived.
        outbox: The buffer for the engine's output.
        links: Provides the engine time and the delay on each link.
        rtt: Ranks the peers for thrifty sending.
        voters: Knows which nodes can vote.
    """

    def __init__(
        self,
        peers: tuple[NodeId, ...],
        settings: Settings,
        *,
        proposer: Proposer,
        learner: Learner,
        outbox: Outbox,
        links: LinkMonitor,
        rtt: RttEstimator,
        voters: VoterTracker,
    ) -> None:
        self._node = proposer.node
        self._peers = peers
        self._settings = settings
        self._proposer = proposer
        self._learner = learner
        self._outbox = outbox
        self._links = links
        self._voters = voters
        self.progress = {node: Progress() for node in sorted((self._node, *peers))}
        """The record of each member. The leader has one too, because its own vote can also be overdue."""
        is_thrifty = settings.thrifty and settings.policy == ElectionMode.STICKY
        required_peers = voters.quorum_size - 1 if is_thrifty else len(peers)
        self.thrifty_sender = ThriftySender(peers, required_peers, settings.limits.run_bytes, rtt)
        self.has_retransmitted = False
        """Whether the leader has retransmitted since its last decision."""
        self.waiting_since_ms = 0
        """The time of the last decision or of the first proposal after it, or 0 if nothing is in flight."""
        self.own_votes = range(0)
        """The leader's latest consecutive slots that have a durable vote in its round."""
        self._send_times: deque[tuple[Slot, int]] = deque()  # The (stop slot, time) of the undecided proposals.
        self._vote_receivers: tuple[NodeId, ...] = ()  # The driver's latest argument to `prefer_receivers`.

    def start(self) -> None:
        """Begin a new round as the leader. The caller announces the current `adu` in a heartbeat."""
        self.has_retransmitted = False
        self.waiting_since_ms = 0
        self._send_times.clear()
        # A vote of an earlier round says nothing about this round's value for the slot, so it must not be shared.
        self.own_votes = range(0)
        for progress in self.progress.values():
            progress.announced_adu = self._proposer.adu
            progress.shared_vote = NO_SLOT
            progress.is_skipped = False

    # Sending Accepts

    def replicate(self, accepts: list[Accept]) -> None:
        """Send new Accepts, given in slot order, to the followers. Those outside the thrifty quorum get them later."""
        now_ms = self._links.now_ms
        self.waiting_since_ms = self.waiting_since_ms or now_ms
        self._send_times.append((accepts[-1].slot + accepts[-1].count, now_ms))
        for accept in accepts:
            is_buffer_full = self.thrifty_sender.propose(accept)
            self._send_accept(self.thrifty_sender.receivers, accept)
            if is_buffer_full:
                self.send_withheld()

    def send_withheld(self) -> None:
        """Send the Accepts that thrifty sending has withheld from some followers."""
        deferred_peers, accepts = self.thrifty_sender.flush(self._proposer.adu)
        for accept in accepts:
            self._send_accept(deferred_peers, accept)

    def send_withheld_if_due(self, *, is_heartbeat_due: bool) -> None:
        """Count a tick, and send the withheld Accepts if they have waited long enough.

        They also precede each heartbeat. Its `adu` would otherwise make those followers fetch the same slots.
        """
        if self.thrifty_sender.poll_flush(self._proposer.adu) or is_heartbeat_due:
            self.send_withheld()

    def prefer_receivers(self, peers: tuple[NodeId, ...], *, may_share_votes: bool) -> None:
        """Send the next Accepts to `peers` without delay, and the leader's votes too if `may_share_votes` is set."""
        self._vote_receivers = peers if may_share_votes else ()
        if peers:
            deferred_peers, accepts = self.thrifty_sender.include(peers, self._proposer.adu)
            for accept in accepts:
                self._send_accept(deferred_peers, accept)

    def skip_slow_peers(self) -> None:
        """Stop sending Accepts to the peers whose links cannot keep up, unless their votes are needed."""
        links = self._links
        slow_peers = {peer for peer in links.list_congested() if links.queue_ms(peer) > self._settings.delay_ms}
        # Only nodes that can vote count. Otherwise, the leader would send its Accepts to a nearby follower whose disk
        # is full, and none to the slow one, which is the only one that can complete a quorum.
        if slow_peers and not self._voters.has_quorum(without=slow_peers):
            slow_peers.clear()
        for node, progress in self.progress.items():
            progress.is_skipped = node in slow_peers

    def _send_accept(self, peers: tuple[NodeId, ...], accept: Accept) -> None:
        """Send an Accept with the current `adu`, which saves a `Decided` message."""
        adu = self._proposer.adu
        receivers = []
        for peer in peers:
            progress = self.progress[peer]
            if not progress.is_skipped:
                progress.announced_adu = adu
                receivers.append(peer)
        self._outbox.send(
            tuple(receivers), Accept(accept.sender, accept.slot, accept.rnd, accept.values, accept.count, adu)
        )

    # Retransmission

    def on_decided(self) -> None:
        """Restart the retransmission timer, because the decided prefix has grown."""
        while self._send_times and self._send_times[0][0] <= self._proposer.adu + 1:
            self._send_times.popleft()
        self.waiting_since_ms = self._links.now_ms if self._proposer.in_flight else 0
        self.has_retransmitted = False

    def resend_overdue(self) -> list[Accept]:
        """Retransmit the Accepts in flight, unchanged, to the followers whose votes are overdue [rule 15].

        Returns:
            The same Accepts if the leader's own vote is overdue too, and otherwise an empty list.
        """
        if not self._proposer.in_flight:
            return []
        overdue_nodes = [node for node in self.progress if self._is_overdue(node)]
        if not overdue_nodes:
            return []
        self.has_retransmitted = True
        for node in overdue_nodes:
            self.progress[node].resent_ms = self._links.now_ms
        overdue_peers = [peer for peer in self._peers if peer in overdue_nodes]
        resent: list[Accept] = []
        size = 0
        for accept in list(self._proposer.in_flight):
            self._send_accept(tuple(peer for peer in overdue_peers if self._is_missing(peer, accept)), accept)
            resent.append(accept)
            size += len(accept.values)
            if size > self._settings.limits.catch_up_bytes:
                break  # The first slots hold up all others, and more would only lengthen the queues.
        return resent if self._node in overdue_nodes else []

    def _is_overdue(self, node: NodeId) -> bool:
        """Return whether the retransmission timer of `node` has expired. Its timeout doubles until a decision."""
        start_ms = max(self.waiting_since_ms, self.progress[node].resent_ms)
        base_ms = self._settings.phase2_ms
        timeout_ms = min(base_ms + start_ms - self.waiting_since_ms, max(base_ms, self._settings.delay_ms))
        links = self._links
        return links.is_overdue(() if node == self._node else (node,), links.now_ms - start_ms, timeout_ms)

    def _is_missing(self, peer: NodeId, accept: Accept) -> bool:
        """Return whether `peer` has not voted for an Accept, although that can no longer be on its way."""
        sent_ms = next((time_ms for stop, time_ms in self._send_times if accept.slot < stop), 0)
        return peer not in self._learner.get_voters(accept) and not self._links.is_in_transit(peer, sent_ms)

    # Votes [rule 84]

    def on_peer_vote(self, learn: Learn) -> None:
        """Record the vote of a peer. This has no effect unless it is for an Accept that this node has sent."""
        self.thrifty_sender.on_vote(learn.sender, learn.slot)
        progress = self.progress[learn.sender]
        last_slot = learn.slot + learn.count - 1
        has_both_votes = learn.rnd == self._proposer.crnd and last_slot <= progress.shared_vote
        if has_both_votes and learn.slot <= progress.announced_adu + 1 <= last_slot:
            progress.announced_adu = last_slot  # The follower decides these slots by itself, and needs no `Decided`.

    def on_own_vote(self, learn: Learn) -> None:
        """Record a vote of the leader in its current round, and share it if two votes are a quorum.

        The vote must be durable. Otherwise, a follower could count it and acknowledge the command, the leader could
        lose it in a crash, and the leader and the third node could then decide a different command for the slot.
        """
        stop = learn.slot + learn.count
        if self._voters.quorum_size != 2 or stop <= self.own_votes.stop:
            return
        # One Learn reports the whole range. The leader skips a vote when it has no room for it, and a range that
        # spanned that slot would let a follower decide it with a single real vote.
        is_consecutive = self.own_votes.start <= learn.slot <= self.own_votes.stop
        self.own_votes = range(self.own_votes.start if is_consecutive else learn.slot, stop)
        if stop > self._proposer.adu + 1:
            self._share_votes()

    def _share_votes(self) -> None:
        """Send the leader's votes to the followers whose clients are waiting."""
        # Reads wait until every shared vote is decided. If only one follower can vote and it fails too, that would
        # never happen, whereas reads need no disk at all as long as nothing is shared.
        if any(map(self._voters.reports_fault, self._peers)):
            return
        votes = self.own_votes
        for peer in self._vote_receivers:
            progress = self.progress[peer]
            if not progress.is_skipped:
                slot = max(votes.start, progress.announced_adu + 1)
                progress.shared_vote = votes.stop - 1
                self._outbox.send_now((peer,), Learn(self._node, slot, self._proposer.crnd, None, votes.stop - slot))

    @property
    def last_shared_slot(self) -> Slot:
        """The last slot that a follower may have decided and acknowledged without the leader's knowledge.

        It counts every vote shared in this round, also with followers that no longer ask for votes. Such a follower
        may have replied to its last client while its own vote is still on the way to the leader.
        """
        return max([progress.shared_vote for progress in self.progress.values()])

    # Decisions

    def announce_decisions(self, peers: tuple[NodeId, ...] | None = None) -> None:
        """Send `adu` to those of `peers` that lack it, or by default to the peers from which nothing is withheld."""
        up_to_date_peers = self.thrifty_sender.up_to_date_peers
        if peers is None:
            peers = up_to_date_peers
        elif not set(peers).issubset(up_to_date_peers):
            self.send_withheld()  # A `Decided` message has no values, so it is useless without the Accepts.
        adu = self._proposer.adu
        receivers = tuple(peer for peer in peers if self.progress[peer].announced_adu < adu)
        if receivers:
            for peer in receivers:
                self.progress[peer].announced_adu = adu
            self._outbox.send(receivers, Decided(self._node, self._proposer.crnd, adu))

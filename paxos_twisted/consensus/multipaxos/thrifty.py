"""Thrifty replication: Accepts go to the fastest quorum first, and to the other peers in batches.

::

    flush ─────────────────────────────────────── flush, at most five ticks later ────
      run 1 ─> all peers                            runs 3-9, merged ─> deferred peers
      run 2 ─> all peers (no replies yet)           run 10 ─> all peers
      runs 3-9 ─> the fastest quorum, once it has replied to run 1

Votes beyond a quorum do not speed up a decision, but each costs a wakeup, a disk commit and a reply. Batching reduces
that cost under load. A slow or failed quorum member delays decisions by only a tick or two. At low load, or when
replies take longer than a tick, all peers receive every Accept immediately. Safety does not depend on the choice of
receivers.

The first run after each flush is a probe for the `RttEstimator`, so the ranking includes the peers' disk latency. Until
enough peers are measured, the first ones to reply form the quorum. A peer whose clients wait for a run needs its
Accept anyway, so it takes the place of another receiver unless it is clearly slower.

The term comes from Moraru et al., "There Is More Consensus in Egalitarian Parliaments" (SOSP 2013), where the other
peers are contacted only after a timeout.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.multipaxos.messages import Accept
from paxos_twisted.consensus.rtt import RttEstimator

FLUSH_TICKS_MAX: Final = 5
"""Maximum number of ticks between flushes."""

BUFFERED_BYTES_MAX: Final = 128 * 1024
"""Buffer size that forces a flush. Larger batches would stall the deferred peers or make them appear to lag."""


class ThriftySender:
    """Selector of the immediate receivers of a leader's Accepts, with a buffer for the other peers.

    Args:
        peers: All members except the leader.
        required_peers: The number of peers that receive every Accept immediately.
        run_bytes: The size limit of a merged Accept.
        rtt: The estimator that times the probes and ranks the peers.
    """

    def __init__(self, peers: tuple[NodeId, ...], required_peers: int, run_bytes: int, rtt: RttEstimator) -> None:
        self.peers = peers
        self.required_peers = required_peers
        self.receivers = peers
        """The peers that receive the next Accept immediately."""
        self.probe_slot: Slot = NO_SLOT
        """The first slot of the run that the quorum must vote for before the other peers are deferred, or `NO_SLOT`."""
        self._ticks_since_flush = 0
        self._last_proposed: Slot = NO_SLOT
        self._last_proposed_at_tick: Slot = NO_SLOT
        self._rtt = rtt
        self._probe_voters: list[NodeId] = []
        self._buffered: list[Accept] = []
        self._buffered_bytes = 0
        self._run_bytes = run_bytes

    def propose(self, accept: Accept) -> bool:
        """Record an Accept that is being sent to `receivers`, and return whether the buffer must be flushed."""
        self._last_proposed = accept.slot + accept.count - 1
        if self.receivers is not self.peers:
            self._buffered.append(accept)
            self._buffered_bytes += len(accept.values)
            return self._buffered_bytes >= BUFFERED_BYTES_MAX
        if self.probe_slot == NO_SLOT:
            self.probe_slot = accept.slot
            self._rtt.on_probe(accept.slot)
        return False

    def on_vote(self, node: NodeId, slot: Slot) -> None:
        """Record a peer's vote, and narrow `receivers` once the fastest quorum has voted for the probe."""
        self._rtt.on_reply(node, slot)
        voters = self._probe_voters
        if slot != self.probe_slot or node in voters:
            return
        voters.append(node)
        measured = self._rtt.measured_peers()
        quorum = (measured if len(measured) >= self.required_peers else voters)[: self.required_peers]
        if len(quorum) == self.required_peers < len(self.peers) and all(peer in voters for peer in quorum):
            self.receivers = tuple(quorum)
            self.probe_slot = NO_SLOT

    @property
    def up_to_date_peers(self) -> tuple[NodeId, ...]:
        """The peers from which no Accept is withheld."""
        return self.receivers if self._buffered else self.peers

    def include(self, peers: tuple[NodeId, ...], adu: Slot) -> tuple[tuple[NodeId, ...], list[Accept]]:
        """Make `peers` receivers. If that takes a flush, return its result."""
        others = [peer for peer in self.receivers if peer not in peers]
        if len(others) + len(peers) == len(self.receivers):
            return (), []
        missing = self.required_peers - sum(map(self._rtt.is_among_fastest, peers))
        receivers = (*others[: max(missing, 0)], *peers)
        flushed = self.flush(adu)
        if len(receivers) < len(self.peers):
            self.receivers = receivers
        return flushed

    def poll_flush(self, adu: Slot) -> bool:
        """Count a tick and return whether a flush is due.

        A flush is due after `FLUSH_TICKS_MAX` ticks, when a slot has been undecided since the previous tick, or when
        nothing was proposed since the previous tick.
        """
        previous = self._last_proposed_at_tick
        self._last_proposed_at_tick = self._last_proposed
        self._ticks_since_flush += 1
        return self._ticks_since_flush >= FLUSH_TICKS_MAX or adu < previous or previous == self._last_proposed

    def flush(self, adu: Slot) -> tuple[tuple[NodeId, ...], list[Accept]]:
        """Return the deferred peers and their merged Accepts, and resume sending to all peers.

        Runs are not merged across `adu`, because the receiver would immediately have to split them there.
        """
        deferred_peers = tuple(node for node in self.peers if node not in self.receivers)
        decided = [accept for accept in self._buffered if accept.slot <= adu]
        parts = filter(None, (decided, self._buffered[len(decided) :]))
        accepts = [accept for part in parts for accept in merge_accepts(part, self._run_bytes)]
        self._buffered.clear()
        self._buffered_bytes = 0
        self._ticks_since_flush = 0
        self.receivers = self.peers
        self.probe_slot = NO_SLOT
        self._probe_voters.clear()
        return deferred_peers, accepts


def merge_accepts(accepts: Iterable[Accept], run_bytes: int) -> Iterator[Accept]:
    """Merge adjacent Accepts of one round into runs of at most `run_bytes`. Oversized ones are left intact."""
    bodies: list[bytes] = []
    first: Accept | None = None
    size = 0
    count = 0
    for accept in accepts:
        if first is not None and (size + len(accept.values) > run_bytes or accept.slot != first.slot + count):
            yield Accept(first.sender, first.slot, first.rnd, b"".join(bodies), count)
            first = None
        if first is None:
            first = accept
            bodies = []
            size = 0
            count = 0
        bodies.append(accept.values)
        size += len(accept.values)
        count += accept.count
    if first is not None:
        yield Accept(first.sender, first.slot, first.rnd, b"".join(bodies), count)

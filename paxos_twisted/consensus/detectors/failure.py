"""Eventually perfect failure detector with an increasing timeout. This is what Raft calls the election timeout.

Every node sends heartbeat requests to its peers and suspects a peer that has not replied for `delay_ms`. A reply proves
that the link works in both directions, so one-way partitions are also detected. Each false suspicion increases the
timeout by `delta_ms`. [Cachin, Guerraoui, Rodrigues, algorithm 2.7]

A lost TCP segment holds up a connection for about two round trips, so a distant peer gets that much more time.

The caller's clock must exclude time during which this node was paused. Otherwise, the node would suspect healthy peers
when it resumes. `BaseReplica.advance_time` provides such a clock.
"""

from collections.abc import Iterable

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.events import (
    Restored,
    Suspected,
    SuspicionCause,
)

DELAY_GROWTH_MAX = 2
"""Maximum timeout, as a multiple of the initial one.

The cap keeps an unreliable network from disabling detection. An unresponsive leader is always replaced within three
times the configured timeout, plus a few round trips.
"""


class FailureDetector:
    """Heartbeat-based detector that suspects and restores peers [rule 18].

    Args:
        node: This node's ID, which is never suspected.
        members: The IDs of all members.
        delay_ms: The initial time without a reply after which a peer is suspected.
        delta_ms: The timeout increment after a false suspicion.
    """

    def __init__(self, node: NodeId, members: Iterable[NodeId], delay_ms: int, delta_ms: int) -> None:
        self.node = node
        self.peers = tuple(sorted(member for member in members if member != node))
        self._members = frozenset((node, *self.peers))
        self.delay_ms = delay_ms
        self.delta_ms = delta_ms
        self._initial_delay_ms = delay_ms
        self._last_reply_ms: dict[NodeId, int] = dict.fromkeys(self.peers, 0)
        self.round_trips_ms: dict[NodeId, int] = {}
        """The round-trip time to each peer whose timeout should follow it."""
        self.suspected: set[NodeId] = set()
        self._crashed: set[NodeId] = set()

    def start(self, now_ms: int) -> None:
        """Start every peer's timeout at `now_ms`."""
        self._last_reply_ms = dict.fromkeys(self.peers, now_ms)

    def reset_delay(self) -> None:
        """Undo the growth of the timeout."""
        self.delay_ms = self._initial_delay_ms

    def on_reply(self, node: NodeId, now_ms: int) -> Restored | None:
        """Record a heartbeat reply, and return an event if it clears a suspicion [rule 45]."""
        self._last_reply_ms[node] = now_ms
        if node not in self.suspected:
            return None
        self.suspected.discard(node)
        if node in self._crashed:
            self._crashed.discard(node)  # The suspicion was correct, so keep the timeout.
        else:
            self.delay_ms = min(self.delay_ms + self.delta_ms, DELAY_GROWTH_MAX * self._initial_delay_ms)
        return Restored(node, self.delay_ms)

    def on_refused(self, node: NodeId) -> Suspected | None:
        """Suspect a peer that refuses connections, and return an event unless it was already suspected."""
        self._crashed.add(node)
        if node in self.suspected:
            return None
        self.suspected.add(node)
        return Suspected(node, SuspicionCause.LINK)

    def check(self, now_ms: int) -> list[Suspected]:
        """Suspect the peers that have timed out and return the new suspicions. Call this periodically."""
        timed_out = [
            node
            for node in self.peers
            if node not in self.suspected and self.ms_since_reply(node, now_ms) > self.timeout_ms(node)
        ]
        self.suspected.update(timed_out)
        return [Suspected(node, SuspicionCause.TIMEOUT, self.ms_since_reply(node, now_ms)) for node in timed_out]

    def timeout_ms(self, node: NodeId) -> int:
        """Return the time without a reply after which `node` is suspected."""
        return self.delay_ms + 2 * self.round_trips_ms.get(node, 0)

    def ms_since_reply(self, node: NodeId, now_ms: int) -> int:
        """Return the time since the last reply from `node`, or 0 for the local node."""
        return 0 if node == self.node else now_ms - self._last_reply_ms[node]

    def connected(self) -> frozenset[NodeId]:
        """Return the unsuspected nodes, including this one."""
        return self._members - self.suspected

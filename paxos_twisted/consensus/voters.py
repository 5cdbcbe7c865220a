"""The one definition of which nodes can vote, and of when a leader should be replaced.

A heartbeat proves only that a process is running. It bypasses the disk, so a node whose disk is full or hung sends
heartbeats on time, and yet never completes a vote. An engine that took them as proof of health would keep such a
leader forever, or wait for such a follower while it neglects a slower one that works.

Every heartbeat therefore carries a `Health` report, and all engines judge nodes by three rules:

1. A node **can vote** if it answers heartbeats, reports nothing that bars it from voting, and its disk is not stalled.
2. A node **can lead** if it can vote, reaches a quorum of nodes that can vote, gets its own proposals decided, and is
   not loading a snapshot.
3. A node **should be replaced** if it cannot lead, while another node can.

Each node applies the third rule by itself. A leader applies it to itself and steps down. Its followers apply it too,
because a leader with a hung disk or a broken link may be unable to see that the others could do without it. If no node
can lead, the leader stays for as long as a quorum answers its heartbeats, because it can still serve reads.

"Stalled" is relative. A write that takes two seconds means little if every disk is that slow, and an election would
then only add to the load. The yardstick is the time that the fastest quorum needs for a write::

    disk times          fastest quorum    stalled
    5 ms, 5 ms, 2 s     5 ms              the third node
    2 s, 2 s, 2 s       2 s               none
    5 ms, 2 s, hung     2 s               the third node, after 8 s

The idea of reporting whether a node reaches a quorum is from Omni-Paxos (EuroSys 2023), section 4. Nothing here affects
safety.
"""

from collections.abc import Collection
from typing import Final, NamedTuple, Protocol

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.detectors.failure import FailureDetector
from paxos_twisted.consensus.holds import DiskAllowance
from paxos_twisted.consensus.link_monitor import LinkMonitor
from paxos_twisted.consensus.settings import Settings

SLOWDOWN_FACTOR: Final = 4
"""How many times longer than the fastest quorum a disk may take."""

REPLACEMENT_DELAY_MS_MIN: Final = 300
"""Minimum time for which a leader must be impaired, or without a quorum, before it is replaced.

Followers replace an unreachable leader on their own, so a shorter time would mainly turn their stalls into elections.
"""

NO_QUORUM_MS: Final = 2**31 - 1
"""The value of `Health.quorum_ms` from a node that gets nothing decided, however long it waits."""


class Health(NamedTuple):
    """A node's report of its ability to vote and to lead. Times are in milliseconds."""

    is_eligible: bool = True
    """False if the node does not vote at all, for example because its disk is full."""
    lag_ms: int = 0
    """The time for which it has been waiting for its disk to complete a write, or 0 if no write is pending."""
    write_ms: int = 0
    """The time that its recent writes took."""
    quorum_ms: int | None = None
    """The time that its fastest peers need for a write, counting as many as complete a quorum with it.

    It is `NO_QUORUM_MS` if too few are within reach, and None until the node has reported it.
    """
    is_loading: bool = False
    """Whether it is loading a snapshot. It still votes, but has no state from which to answer clients."""

    @property
    def disk_ms(self) -> int:
        """The time to expect for a write. Without `write_ms`, a slow disk would seem fast whenever it is idle."""
        return max(self.lag_ms, self.write_ms)


class HealthCarrier(Protocol):
    """The fields in which the heartbeats of every engine carry their sender's `Health`."""

    @property
    def sender(self) -> NodeId: ...
    @property
    def is_eligible(self) -> bool: ...
    @property
    def lag_ms(self) -> int: ...
    @property
    def write_ms(self) -> int: ...
    @property
    def quorum_ms(self) -> int | None: ...
    @property
    def is_loading(self) -> bool: ...


class VoterTracker:
    """One node's judgment of all members, including itself. Times are in engine time.

    Args:
        detector: The failure detector.
        links: Provides the engine time and the delay on each link.
        settings: The cluster's engine settings.
    """

    def __init__(self, detector: FailureDetector, links: LinkMonitor, settings: Settings) -> None:
        self._node = detector.node
        self._members = (detector.node, *detector.peers)
        self._detector = detector
        self._links = links
        self._settings = settings
        self.quorum_size = len(self._members) // 2 + 1
        self.successors: Collection[NodeId] = self._members
        """The nodes that the protocol allows to take over from the leader."""
        self.reports: dict[NodeId, Health] = {self._node: Health()}
        """The latest report of each node that has sent one."""
        self.disk_allowance = DiskAllowance()
        """A multiple of the time that the fastest quorum needs for a write, because an election takes several."""
        self.stall_limit_ms = settings.disk_slow_ms
        """The time after which a pending write counts as stalled."""
        self._replaceable_since_ms: dict[NodeId, int] = {}
        self._judged: tuple[object, ...] = ()  # Everything on which the last judgment depended.

    # Inputs

    def on_heartbeat(self, heartbeat: HealthCarrier) -> None:
        """Record the report in a peer's heartbeat."""
        self.reports[heartbeat.sender] = Health(
            heartbeat.is_eligible, heartbeat.lag_ms, heartbeat.write_ms, heartbeat.quorum_ms, heartbeat.is_loading
        )

    def on_leaving(self, peer: NodeId) -> None:
        """Record that a peer is shutting down, before its next heartbeat could report that."""
        self.reports[peer] = Health(is_eligible=False)

    def on_loading(self, is_loading: bool) -> None:
        """Record whether this node is loading a snapshot."""
        if is_loading != self.reports[self._node].is_loading:
            self.reports[self._node] = self.reports[self._node]._replace(is_loading=is_loading)

    def on_tick(self, *, is_eligible: bool, lag_ms: int, write_ms: int, is_log_stalled: bool = False) -> None:
        """Update this node's own report, and then the judgment of all nodes.

        Args:
            is_eligible: See `Health.is_eligible`.
            lag_ms: See `Health.lag_ms`.
            write_ms: See `Health.write_ms`.
            is_log_stalled: Whether this node leads, and gets nothing decided although a quorum can vote.
        """
        # A distant peer starts its write later, and its report takes time to arrive. If all disks became slow at once,
        # the leader's would otherwise seem to be the only one for that long.
        delay_ms = self._links.longest_delay_ms()
        suspected = self._detector.suspected
        facts = is_eligible, lag_ms, write_ms, is_log_stalled, delay_ms, {*suspected}, {*self.successors}
        if (facts, self.reports) == self._judged:  # In a healthy cluster, almost every tick ends here.
            return
        quorum_ms = NO_QUORUM_MS if is_log_stalled else self._measure_quorum_ms(self._node)
        self.reports[self._node] = Health(is_eligible, lag_ms, write_ms, quorum_ms, self.is_loading(self._node))
        self._update_stall_limit(delay_ms)
        self._update_replaceable()
        self._judged = facts, self.reports.copy()

    # The three rules

    def can_vote(self, node: NodeId) -> bool:
        """Return whether `node` can be expected to vote. A peer that has not reported yet gets the benefit of doubt."""
        return node not in self._detector.suspected and not self.reports_fault(node)

    def can_lead(self, node: NodeId) -> bool:
        """Return whether `node` could get commands decided as the leader."""
        return self.can_vote(node) and not self.is_loading(node) and self._get_quorum_ms(node) <= self.stall_limit_ms

    def should_replace(self, node: NodeId) -> bool:
        """Return whether `node` has been unable to lead for a while, although another node could.

        The delay lets the reports settle. If all disks fill up at once, the leader knows of its own disk a heartbeat
        or two before it knows of the others. It would step down although nobody can succeed it, and reads would stop.
        A node that is loading a snapshot could not serve reads either, so it waits for neither reports nor a successor.
        """
        if node == self._node and self.is_loading(node):
            return True
        since_ms = self._replaceable_since_ms.get(node)
        if since_ms is None:
            return False
        settle_ms = 2 * (self._settings.heartbeat_ms + self._links.quorum_round_trip_ms())
        return self._links.now_ms - since_ms >= max(settle_ms, REPLACEMENT_DELAY_MS_MIN)

    # Other queries

    def has_successor(self, node: NodeId) -> bool:
        """Return whether a node other than `node` can lead. One that has never reported gets no benefit of doubt."""
        return any(other != node and other in self.reports and self.can_lead(other) for other in self.successors)

    def estimate_commit_ms(self, node: NodeId) -> int:
        """Return the time that a write needs on `node` and the fastest peers in its reach, or `NO_QUORUM_MS`."""
        health = self.get_health(node)
        return max(health.disk_ms, self._get_quorum_ms(node)) if health.is_eligible else NO_QUORUM_MS

    def reports_fault(self, node: NodeId) -> bool:
        """Return whether the last report of `node` shows that it is barred from voting, or that its disk is stalled."""
        health = self.reports.get(node)
        return health is not None and (not health.is_eligible or health.lag_ms > self.stall_limit_ms)

    def is_loading(self, node: NodeId) -> bool:
        """Return whether the last report of `node` shows that it is loading a snapshot."""
        return self.get_health(node).is_loading

    def get_health(self, node: NodeId) -> Health:
        """Return the latest report of `node`, or that of a healthy node if it has sent none."""
        return self.reports.get(node) or Health()

    def has_quorum(self, without: Collection[NodeId] = ()) -> bool:
        """Return whether the nodes that can vote form a quorum, not counting those in `without`."""
        return sum(node not in without and self.can_vote(node) for node in self._members) >= self.quorum_size

    def is_quorum_responsive(self) -> bool:
        """Return whether a quorum answers heartbeats. A leader without one cannot even confirm reads."""
        detector = self._detector
        if not detector.suspected:  # Every peer has replied within its timeout.
            return True
        responsive_count = sum(
            detector.ms_since_reply(node, self._links.now_ms)
            <= max(detector.timeout_ms(node), REPLACEMENT_DELAY_MS_MIN)
            for node in self._members
        )
        return responsive_count >= self.quorum_size

    def describe_problem(self, node: NodeId) -> str:
        """Return the reason that an operator should not hand over to `node`, or "" if there is none."""
        health = self.get_health(node)
        if node in self._detector.suspected or node not in self.reports:
            return f"node {node} does not answer the heartbeats of node {self._node}"
        if not health.is_eligible:
            return f"node {node} does not vote at the moment, for example because its disk is full"
        # The stall limit would not do. If the leader's disk hangs too, it grows with the very write that it measures.
        if health.lag_ms > self._settings.disk_slow_ms:
            return f"the disk of node {node} has completed no write for {health.lag_ms} ms"
        if health.is_loading:
            return f"node {node} is loading a snapshot"
        return "" if self.can_lead(node) else f"node {node} does not reach a quorum of nodes that can vote"

    # Internals

    def _measure_quorum_ms(self, node: NodeId) -> int:
        """Return the `Health.quorum_ms` of `node`, assuming that it reaches the same nodes as this one."""
        suspected = self._detector.suspected
        reports = [self.get_health(other) for other in self._members if other != node and other not in suspected]
        times_ms = sorted([health.disk_ms for health in reports if health.is_eligible])[: self.quorum_size - 1]
        return max(times_ms, default=0) if len(times_ms) + 1 == self.quorum_size else NO_QUORUM_MS

    def _get_quorum_ms(self, node: NodeId) -> int:
        quorum_ms = self.get_health(node).quorum_ms
        return self._measure_quorum_ms(node) if quorum_ms is None else quorum_ms

    def _update_stall_limit(self, delay_ms: int) -> None:
        """Derive the limit from the fastest quorum that any responsive node could lead.

        This node's own view is not enough. If it reaches only one peer, and one of the two disks is hung, its fastest
        quorum includes that disk, which would then be its own yardstick.
        """
        links = self._links
        responsive_peers = links.peers - self._detector.suspected
        fastest_ms = min(map(self.estimate_commit_ms, (self._node, *responsive_peers)))
        self.disk_allowance.update(links.now_ms, 0 if fastest_ms == NO_QUORUM_MS else SLOWDOWN_FACTOR * fastest_ms)
        self.stall_limit_ms = max(self._settings.disk_slow_ms, self.disk_allowance.ms) + delay_ms

    def _update_replaceable(self) -> None:
        """Record since when each node has been unable to lead while another one could."""
        self._replaceable_since_ms = {
            node: self._replaceable_since_ms.get(node, self._links.now_ms)
            for node in self._members
            if not self.can_lead(node) and self.has_successor(node)
        }

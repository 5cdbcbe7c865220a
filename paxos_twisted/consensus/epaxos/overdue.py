"""Detection of overdue instances, and the choice between fetching and recovering them.

Any uncommitted instance can block execution, even one known only as a dependency or a gap. [rules 69, 72, 76]

* If a peer has executed the instance, it is fetched from that peer. See `catch_up`.
* If its command leader is healthy, the replica waits, then fetches it, and finally recovers it.
* If its command leader is suspected, the next replica recovers it immediately. The other replicas follow at staggered
  times to avoid dueling recoveries, and back off randomly if they collide.
"""

from collections.abc import Callable
from typing import NamedTuple

from paxos_twisted.common.limits import EPAXOS_OVERDUE_SCAN_MAX
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.catch_up import CommitFetcher, InstanceRanges, add_to_ranges
from paxos_twisted.consensus.epaxos.gossip import Gossip
from paxos_twisted.consensus.epaxos.instance import Instance, InstanceId, InstanceSpace
from paxos_twisted.consensus.epaxos.messages import COMMITTED
from paxos_twisted.consensus.epaxos.settings import Settings
from paxos_twisted.consensus.holds import DiskAllowance, Hold, Wait
from paxos_twisted.consensus.link_monitor import LinkMonitor

RECOVERY_STAGGER_MS = 40
"""Delay between successive replicas' recoveries of an instance, in addition to one round trip.

It gives each replica time to detect the failure and learn of an earlier recovery before it starts a competing one.
"""

SCAN_WINDOW_FACTOR = 8
"""Maximum slots scanned per log, as a multiple of `EPAXOS_OVERDUE_SCAN_MAX`."""

BACKOFF_DOUBLINGS_MAX = 3
"""Maximum number of times that the fetch timeout doubles."""

RECOVERY_ROUND_TRIPS = 4
"""The round trips of a recovery: Prepare, Validate, Accept and Commit."""

PROPOSAL_ROUND_TRIPS = 3
"""The round trips of a proposal on the slow path: PreAccept, Accept and Commit."""

RECOVERIES_PER_SCAN_MAX = 64
"""Maximum number of recoveries that one scan starts."""


class RepairPlan(NamedTuple):
    """The actions that result from one scan of the instance space."""

    missed: list[InstanceId]
    """Instances that a peer has already executed."""
    to_fetch: dict[NodeId, InstanceRanges]
    """Instances to request from their command leaders, which may have committed them."""
    to_recover: list[Instance]


class OverdueTracker:
    """Timers that determine when uncommitted instances are fetched or recovered.

    Args:
        instances: The instance space.
        gossip: The peers' execution progress.
        members: Node IDs by replica index.
        replica_index: This replica's index.
        settings: The engine settings.
        links: The delay on the links to the peers.
        allowance: The time that slow disks can add to one phase.
    """

    def __init__(
        self,
        instances: InstanceSpace,
        gossip: Gossip,
        members: tuple[NodeId, ...],
        replica_index: int,
        settings: Settings,
        links: LinkMonitor,
        allowance: DiskAllowance,
    ) -> None:
        self.instances = instances
        self.gossip = gossip
        self.members = members
        self.replica_index = replica_index
        self.settings = settings
        self.catch_up = CommitFetcher(gossip, settings.catch_up_ms, settings.limits.catch_up_bytes, links)
        self.disk_allowance = allowance
        self._holds: dict[InstanceId, Hold] = {}
        self._suspected_ms: dict[NodeId, int] = {}
        self._congested_ms: dict[NodeId, int] = {}  # The last time at which each peer reported congestion.
        self._competitors: dict[InstanceId, NodeId] = {}  # The last peer that started to recover each instance.
        self._links = links
        self._fetch_attempts: dict[InstanceId, tuple[int, int]] = {}  # Pairs of (last request time, attempts).

    @property
    def is_urgent(self) -> bool:
        """Whether a suspected replica has unexecuted instances, which calls for an immediate scan."""
        if not self._suspected_ms:
            return False
        logs = zip(self.members, self.instances.logs, strict=True)
        return any(node in self._suspected_ms and log.executed < log.highest for node, log in logs)

    def on_suspected(self, node: NodeId, now_ms: int) -> None:
        """Make the uncommitted instances of `node` eligible for recovery from `now_ms` onward."""
        self._suspected_ms[node] = now_ms

    def on_restored(self, node: NodeId) -> None:
        """Apply the normal timeouts to the instances of `node` again."""
        self._suspected_ms.pop(node, None)

    def on_congested(self, node: NodeId, now_ms: int) -> None:
        """Restart the timeouts of a peer's instances and recoveries, which may be waiting on any of its links."""
        self._congested_ms[node] = now_ms
        for instance, competitor in self._competitors.items():
            if competitor == node:
                self.postpone(instance, now_ms + self.settings.recovery_timeout_ms)

    def postpone(self, instance: InstanceId, until_ms: int) -> None:
        """Delay recovery of an instance until `until_ms`, and further by the duration of a competing attempt."""
        attempt = Wait(RECOVERY_ROUND_TRIPS * self._links.quorum_round_trip_ms(), allowances=1)
        self._holds.setdefault(instance, Hold(self.disk_allowance)).extend(until_ms, attempt)

    def yield_to(self, node: NodeId, instance: InstanceId, now_ms: int) -> None:
        """Leave the recovery of an instance to `node` for one timeout, which restarts while it reports congestion."""
        self._competitors[instance] = node
        self.postpone(instance, now_ms + self.settings.recovery_timeout_ms)

    def on_recovery_started(self, instance: InstanceId) -> None:
        """Stop waiting for an earlier recovery, whose replica will now yield to this one's higher ballot."""
        self._competitors.pop(instance, None)

    def discard(self, instance: InstanceId) -> None:
        """Remove the timers of a committed instance."""
        self._holds.pop(instance, None)
        self._fetch_attempts.pop(instance, None)
        self._competitors.pop(instance, None)

    def scan(
        self, now_ms: int, connected: frozenset[NodeId], is_in_progress: Callable[[InstanceId], bool]
    ) -> RepairPlan:
        """Plan repairs for uncommitted instances.

        One that this replica is proposing or recovering is left alone until a peer has executed it. The peers whose
        replies are still missing may have compacted it by then.
        """
        plan = RepairPlan([], {}, [])
        for replica, log in enumerate(self.instances.logs):
            scanned = 0
            stop = min(log.highest + 1, log.executed + 1 + SCAN_WINDOW_FACTOR * EPAXOS_OVERDUE_SCAN_MAX)
            for slot in range(log.executed + 1, stop):
                instance = log.entries.get(slot)
                if slot in log.executed_above or (instance is not None and instance.status >= COMMITTED):
                    continue
                scanned += 1
                if scanned > EPAXOS_OVERDUE_SCAN_MAX:
                    break
                if instance is None:
                    instance = self.instances.get_or_create(replica, slot, now_ms)
                if self._is_missed(instance, now_ms, connected):
                    plan.missed.append(instance.id)
                elif len(plan.to_recover) < RECOVERIES_PER_SCAN_MAX and not is_in_progress(instance.id):
                    self._plan_repair(instance, now_ms, connected, plan)
        return plan

    def _is_missed(self, instance: Instance, now_ms: int, connected: frozenset[NodeId]) -> bool:
        is_due = (
            self.catch_up.is_active
            or self.members[instance.replica] in self._suspected_ms  # Recovery would get a copy from every peer.
            or now_ms - instance.first_seen_ms >= self.settings.catch_up_ms
        )
        return is_due and self.gossip.select_source(*instance.id, connected) is not None

    def _plan_repair(self, instance: Instance, now_ms: int, connected: frozenset[NodeId], plan: RepairPlan) -> None:
        replica = instance.replica
        command_leader = self.members[replica]
        timeout_ms = self.settings.recovery_timeout_ms
        if (hold := self._holds.get(instance.id)) is not None and hold.is_active(now_ms):
            return
        if replica == self.replica_index:
            plan.to_recover.append(instance)  # The proposal was preempted or lost in a restart.
        elif command_leader in self._suspected_ms:
            due_ms = max(instance.first_seen_ms, self._suspected_ms[command_leader]) + self._stagger_delay_ms(
                replica, connected
            )
            if now_ms >= due_ms and connected:
                plan.to_recover.append(instance)
        elif self._is_overdue(instance, now_ms, 2 * timeout_ms + self._stagger_delay_ms(replica, connected)):
            plan.to_recover.append(instance)
        elif self._is_overdue(instance, now_ms, timeout_ms):
            self._plan_fetch(command_leader, instance, now_ms, timeout_ms // 2, plan)

    def _is_overdue(self, instance: Instance, now_ms: int, timeout_ms: int) -> bool:
        """Return whether a healthy command leader has had `timeout_ms`, and the time that the slow path takes."""
        node = self.members[instance.replica]
        # A command leader that has lost its instance to a recovery waits for that recovery. If the replica that began
        # it waited for the command leader in turn, the two ends of a slow link would wait for each other forever.
        congested_ms = self._congested_ms.get(node, 0) if instance.bal == 0 else 0
        age_ms = now_ms - max(instance.first_seen_ms, congested_ms)
        slow_path_ms = 2 * (self._links.round_trip_ms(self._links.peers) + self.disk_allowance.ms)
        return self._links.is_overdue((node,), age_ms, timeout_ms + slow_path_ms)

    def _plan_fetch(self, node: NodeId, instance: Instance, now_ms: int, timeout_ms: int, plan: RepairPlan) -> None:
        requested_ms, attempts = self._fetch_attempts.get(instance.id, (0, 0))
        if attempts and not self._links.is_overdue(
            (node,), now_ms - requested_ms, timeout_ms << min(attempts - 1, BACKOFF_DOUBLINGS_MAX)
        ):
            return
        if add_to_ranges(plan.to_fetch.setdefault(node, []), instance.id):
            self._fetch_attempts[instance.id] = (now_ms, attempts + 1)

    def _stagger_delay_ms(self, command_leader: int, connected: frozenset[NodeId]) -> int:
        """Return this replica's recovery delay: one step per connected replica between it and the command leader."""
        n = len(self.members)
        offsets = range(1, (self.replica_index - command_leader) % n)
        rank = sum(self.members[(command_leader + offset) % n] in connected for offset in offsets)
        return rank * (RECOVERY_STAGGER_MS + self._links.quorum_round_trip_ms())

"""Repair of gaps in the instance space by fetching commits, recovering instances or requesting a snapshot."""

from typing import TYPE_CHECKING

from paxos_twisted.common.limits import EPAXOS_FETCH_RANGES_MAX
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.epaxos.instance import InstanceId
from paxos_twisted.consensus.epaxos.messages import Commit, Compacted, FetchCommits, PreAccept
from paxos_twisted.consensus.epaxos.snapshot_state import get_executed_set

if TYPE_CHECKING:
    from paxos_twisted.consensus.epaxos.replica import EPaxos

SNAPSHOT_REQUEST_INTERVAL_MS = 500
"""Interval between requests from a replica that needs a snapshot."""


class GapRepair:
    """The component that obtains the commits that a replica is missing."""

    def __init__(self, replica: "EPaxos") -> None:
        self.replica = replica
        self.outbox = replica.epaxos_outbox
        self.gossip = replica.gossip
        self.overdue = replica.overdue
        self.awaiting_snapshot: dict[InstanceId, None] = {}
        """Missing instances that the peers have compacted.

        Execution pauses while there are any, because the snapshot must cover everything executed locally.
        """
        self._next_scan_ms = 0
        self._next_snapshot_request_ms = 0

    def schedule_scan(self) -> None:
        """Scan for overdue instances on the next tick."""
        self._next_scan_ms = self.replica.now_ms

    def on_tick(self) -> None:
        """Scan for overdue instances if a scan is due."""
        if self.replica.now_ms >= self._next_scan_ms or self.overdue.is_urgent:
            self._next_scan_ms = self.replica.now_ms + self.replica.settings.catch_up_ms
            self._scan()

    def _scan(self) -> None:
        """Fetch or recover overdue instances, and throttle proposals while execution is stalled."""
        replica, now_ms = self.replica, self.replica.now_ms
        connected = replica.failure_detector.connected() - {replica.node}
        plan = self.overdue.scan(now_ms, connected, self._is_in_progress)
        request = self.overdue.catch_up.next_request(plan.missed, now_ms, connected)
        for node, ranges in (*plan.to_fetch.items(), *([request] if request is not None else ())):
            self.outbox.send(
                (node,), FetchCommits(replica.node, tuple(ranges), get_executed_set(replica.instances).highest)
            )
        for instance in plan.to_recover if replica.recovering is None else ():
            replica.recoveries.start(instance)
        if self.awaiting_snapshot and now_ms >= self._next_snapshot_request_ms:
            self._next_snapshot_request_ms = now_ms + SNAPSHOT_REQUEST_INTERVAL_MS
            self._request_snapshot(connected)
        oldest_block_ms = min(replica.executor.blocking_since_ms.values(), default=now_ms)
        replica.command_leader.queue.set_throttled(
            now_ms - oldest_block_ms > replica.settings.execution_stall_timeout_ms
        )

    def _is_in_progress(self, instance: InstanceId) -> bool:
        replica = self.replica
        if instance in replica.recoveries.active:
            return True
        if instance[0] != replica.replica_index:
            return False
        local_instance = replica.instances.get(*instance)
        return instance[1] in replica.command_leader.proposals or (
            local_instance is not None and local_instance.is_commit_pending
        )

    def on_fetched_commit(self, commit: Commit) -> None:
        """Handle a commit that is part of a catch-up reply."""
        # Count the reply as a heartbeat, since real heartbeats may be queued behind megabytes of commits.
        self.replica.on_peer_alive(commit.sender)
        if self.overdue.catch_up.on_reply(commit, self.replica.now_ms):
            # Wait for the local disk before fetching more, so that the write queue stays bounded.
            self.replica.journal.write_commits()
            self.outbox.when_durable(self._continue_catch_up, commit.sender)

    def _continue_catch_up(self, _: NodeId) -> None:
        """Fetch more commits, unless the disk is full or a pending snapshot will supply most of them."""
        if self.replica.disk is not DiskState.FULL and not self.awaiting_snapshot:
            self._scan()

    def should_drop(self, message: PreAccept | Commit) -> bool:
        """Return whether to drop a message with new commands because the execution backlog is too large.

        Requested commits and instances that block execution are exempt, unless the replica is waiting for a snapshot.
        """
        replica = self.replica
        if replica.acceptor.unexecuted_bytes <= (replica.n + 1) * replica.limits.window_bytes or not message.body:
            return False
        instance_id = (message.replica, message.slot)
        instance = replica.instances.get(*instance_id)
        if instance is not None and instance.body:
            return False
        if self.awaiting_snapshot:
            return True
        is_awaited = isinstance(message, Commit) and self.overdue.catch_up.is_awaited(message)
        return not is_awaited and instance_id not in replica.executor.blocking_since_ms

    def on_compacted(self, message: Compacted) -> None:
        """Handle a peer's report of a compacted instance by trying another peer or requesting a snapshot."""
        replica, instance_id = self.replica, (message.replica, message.slot)
        self.gossip.on_compacted(message.sender, *instance_id)
        if replica.instances.is_committed(*instance_id):
            return
        source = self.gossip.select_source(*instance_id, replica.failure_detector.connected() - {replica.node})
        if not self.awaiting_snapshot and source is not None and self.gossip.can_serve(source, *instance_id):
            if message.replica == replica.replica_index:  # Stop requesting votes from peers that have compacted it.
                replica.command_leader.proposals.pop(message.slot, None)
            self.overdue.catch_up.on_compacted(message.sender)
            self.schedule_scan()
            return
        if not self.awaiting_snapshot:
            self._next_scan_ms = self._next_snapshot_request_ms = replica.now_ms  # Request the snapshot immediately.
        self.awaiting_snapshot[instance_id] = None
        replica.mark_lagging()

    def _request_snapshot(self, connected: frozenset[NodeId]) -> None:
        replica = self.replica
        ranges = tuple(
            (replica_index, slot, slot + 1)
            for replica_index, slot in list(self.awaiting_snapshot)[:EPAXOS_FETCH_RANGES_MAX]
        )
        replica_index, slot, _ = ranges[0]
        node = self.gossip.select_source(replica_index, slot, connected)
        receivers = (node,) if node is not None else tuple(sorted(connected))
        self.outbox.send(receivers, FetchCommits(replica.node, ranges, get_executed_set(replica.instances).highest))

"""Base classes shared by the consensus engines.

`BaseReplica` tracks time, disk state, connections and peer liveness. `LogReplica` adds catch-up and log compaction for
engines that keep a single, totally ordered log. Each engine calls these steps in the order that its protocol requires.
"""

from collections.abc import Collection, Sequence
from typing import Any

from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.base.catch_up import CatchUpReply, CatchUpRequest, CatchUpScheduler
from paxos_twisted.consensus.base.outbox import Outbox
from paxos_twisted.consensus.base.readiness import ReadinessTracker
from paxos_twisted.consensus.detectors.failure import FailureDetector
from paxos_twisted.consensus.engine import Batch, DiskState, LinkState, Output, ReturnCause, ReturnedBatch
from paxos_twisted.consensus.events import Restored, StepDownCause, Suspected
from paxos_twisted.consensus.holds import Wait
from paxos_twisted.consensus.link_monitor import LinkMonitor
from paxos_twisted.consensus.records import AduRecord, TruncationRecord
from paxos_twisted.consensus.rtt import RttEstimator
from paxos_twisted.consensus.runs import RunMap
from paxos_twisted.consensus.settings import TICK_MS, ElectionMode, Settings
from paxos_twisted.consensus.voters import SLOWDOWN_FACTOR, Health, VoterTracker

TICK_ELAPSED_MS_MAX = 100
"""Maximum engine time that one tick can add. A node that was paused must not suspect its peers because of it.

For the same reason, a tick never adds more than a third of the failure detector's timeout.
"""

ADU_PERSIST_IDLE_MS = 200
"""Idle time after which a node persists its `adu`, so that it has less to fetch after a restart."""


class BaseReplica:
    """State and behavior common to the replicas of all engines.

    Args:
        node: This node's ID.
        members: The IDs of all members, including this node.
        settings: The cluster's engine settings.
        outbox: The buffer for the engine's output.
    """

    def __init__(self, node: NodeId, members: Sequence[NodeId], settings: Settings, outbox: Outbox) -> None:
        self.node = node
        self.members = tuple(sorted(members))
        index = self.members.index(node)
        self.peers = self.members[index + 1 :] + self.members[:index]
        self.quorum_size = len(self.members) // 2 + 1
        self.settings = settings
        self.limits = settings.limits
        self.outbox = outbox
        self.failure_detector = FailureDetector(node, self.members, settings.delay_ms, settings.delta_ms)
        self.links = LinkMonitor(self.failure_detector, settings.heartbeat_ms)
        self.voters = VoterTracker(self.failure_detector, self.links, settings)
        self.rtt = RttEstimator(self.peers)
        self.readiness = ReadinessTracker()
        self.catch_up_bytes_sent = 0
        self.now_ms = 0
        """Engine time: milliseconds since the first tick, excluding periods when this node was paused."""
        self.disk = DiskState.GOOD
        self.links_up: set[NodeId] = set()
        self._disk_lag_ms = 0
        self._disk_write_ms = 0
        self._awaited_position: int | None = None  # See `_poll_log_stall`.
        self._awaited_since_ms = 0
        self._clock_ms: int | None = None
        self._next_heartbeat_ms = 0

    # Subclass hooks

    @property
    def accepts_proposals(self) -> bool:
        """Whether this node currently accepts proposals."""
        raise NotImplementedError

    @property
    def not_ready_reason(self) -> str:
        """The reason this node has not caught up, or "" if it has."""
        return self.readiness.not_ready_reason

    @property
    def is_eligible(self) -> bool:
        """Whether nothing bars this node from voting."""
        return self.disk is not DiskState.FULL

    @property
    def awaited_position(self) -> int | None:
        """A number that changes whenever this node's proposals make progress, or None if it is waiting for none."""
        raise NotImplementedError

    def list_lagging_peers(self) -> Collection[NodeId]:
        """Return the peers that may have to catch up before they can vote for this node's proposals."""
        return ()

    def make_heartbeat(self) -> Any:
        """Build the engine's heartbeat message."""
        raise NotImplementedError

    def make_heartbeat_reply(self, stamp: int) -> Any:
        """Build the reply to the heartbeat that a peer sent at `stamp`."""
        raise NotImplementedError

    # Time

    @property
    def has_started(self) -> bool:
        """Whether the first tick has arrived."""
        return self._clock_ms is not None

    def on_clock(self, now_s: float) -> None:
        """Record the time of the next input, for measuring round trips."""
        self.rtt.clock_ms = now_s * 1000

    def advance_time(self, now_ms: int) -> None:
        """Advance engine time, suspect the peers that have timed out, and judge which nodes can vote."""
        if self._clock_ms is None:
            self._clock_ms = now_ms
            self.failure_detector.start(0)
        self.now_ms += min(max(now_ms - self._clock_ms, 0), TICK_ELAPSED_MS_MAX, self.settings.delay_ms // 3)
        self._clock_ms = now_ms
        self.links.now_ms = self.now_ms
        for suspicion in self.failure_detector.check(self.now_ms):
            self.on_suspected(suspicion)
        self.voters.on_tick(
            is_eligible=self.is_eligible,
            lag_ms=self._disk_lag_ms,
            write_ms=self._disk_write_ms,
            is_log_stalled=self._poll_log_stall(),
        )

    def _poll_log_stall(self) -> bool:
        """Return whether this node's proposals have waited much longer than the disks and links can explain.

        The reports cover the faults that a node can see. This covers the rest, such as proposals that never arrive
        although the heartbeats do. The time counts only while a quorum can vote and has caught up. A leader that waits
        for its only follower to fetch a snapshot is not at fault, and no election would help.
        """
        position = self.awaited_position
        is_waiting = position is not None and position == self._awaited_position
        if not is_waiting or not self.voters.has_quorum(without=self.list_lagging_peers()):
            self._awaited_position = position
            self._awaited_since_ms = self.now_ms
            return False
        timeout_ms = SLOWDOWN_FACTOR * max(self.voters.stall_limit_ms, self.settings.delay_ms, self.settings.phase2_ms)
        return self.links.is_overdue(self.peers, self.now_ms - self._awaited_since_ms, timeout_ms)

    def poll_heartbeat_timer(self) -> bool:
        """Return whether a heartbeat is due, and restart the timer if it is."""
        # Ticks jitter, so timing an interval of one tick would skip many heartbeats.
        if self.now_ms < self._next_heartbeat_ms and self.settings.heartbeat_ms > TICK_MS:
            return False
        self._next_heartbeat_ms = self.now_ms + self.settings.heartbeat_ms
        return True

    def schedule_heartbeat(self) -> None:
        """Make a heartbeat due on the next tick."""
        self._next_heartbeat_ms = 0

    # Peers

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Send a heartbeat to a newly connected peer, or suspect a peer that refuses connections."""
        if state is LinkState.UP:
            self.links_up.add(node)
            self.outbox.send((node,), self.make_heartbeat())
            return
        self.links_up.discard(node)
        self.rtt.forget(node)
        if state is LinkState.REFUSED:
            suspicion = self.failure_detector.on_refused(node)
            if suspicion is not None:
                self.on_suspected(suspicion)

    def on_suspected(self, suspicion: Suspected) -> None:
        """Emit an event for a newly suspected peer, and discard its round-trip times."""
        self.rtt.forget(suspicion.node)
        self.outbox.output.events.append(suspicion)

    def on_heartbeat_answered(self, node: NodeId, stamp: int) -> None:
        """Record the reply to the heartbeat that this node sent at `stamp`."""
        self.links.on_reply(node, stamp)
        if self.settings.policy != ElectionMode.MONARCHICAL:  # The course lab specifies its detector.
            self.failure_detector.round_trips_ms[node] = self.links.round_trip_ms((node,))
        self.on_peer_alive(node)

    def on_received(self, node: NodeId, total_bytes: int) -> None:
        """Count bulk data from `node` as a sign of life, and tell it that the data is arriving."""
        if (stamp := self.links.on_received(node, total_bytes)) is not None and node in self.links_up:
            self.outbox.send((node,), self.make_heartbeat_reply(stamp))
            self.on_peer_streaming(node)

    def on_peer_streaming(self, node: NodeId) -> None:
        """Handle bulk data from `node`, which stands in for the heartbeats that it delays."""
        self.on_peer_alive(node)

    def on_peer_alive(self, node: NodeId) -> None:
        """Record a sign of life from `node`, clearing any suspicion of it."""
        restored = self.failure_detector.on_reply(node, self.now_ms)
        if restored is not None:
            self.on_restored(restored)

    def on_restored(self, restored: Restored) -> None:
        """Emit an event for a peer that is no longer suspected."""
        self.outbox.output.events.append(restored)

    def reset_failure_timeout(self) -> None:
        """Return the failure detector's timeout to its configured value."""
        self.failure_detector.reset_delay()

    @property
    def health(self) -> Health:
        """This node's report for its next heartbeat."""
        health = self.voters.reports[self.node]
        is_eligible = self.is_eligible  # It can change between ticks.
        return health if health.is_eligible == is_eligible else health._replace(is_eligible=is_eligible)

    @property
    def failover_ms(self) -> int:
        """The current length of one failover. A wait that is stored needs `compute_wait` and a `Hold` instead."""
        return self.compute_wait(failovers=1).fixed_ms + self.voters.disk_allowance.ms

    def compute_wait(self, *, failovers: int, successor: NodeId = NO_NODE) -> Wait:
        """Return the time for which a node holds back, so that another one can take over.

        Args:
            failovers: How often to allow for the failure detector's timeout, and a quorum's round trips and writes.
            successor: The node that a leader has named, if any. It needs the notice, a pre-vote and phase 1, and may be
                much farther away than the nearest quorum.
        """
        failover_ms = self.failure_detector.delay_ms + 2 * self.links.quorum_round_trip_ms()
        return Wait(failovers * failover_ms + 3 * self.links.round_trip_ms(self.links.peers & {successor}), failovers)

    @property
    def demotion_wait(self) -> Wait:
        """The time for which a node holds back after it was replaced.

        A slow disk seems healthy between its writes, and a stalled log once it has nothing to propose. The node would
        otherwise take over again at once.
        """
        return self.compute_wait(failovers=4)

    def check_successor(self, node: NodeId) -> str:
        """Return the reason that `node` cannot take over from this leader, or "" if it can."""
        return self.voters.describe_problem(node)

    # Proposals

    def prefer_receivers(self, peers: tuple[NodeId, ...], *, may_share_votes: bool) -> None:
        """Do nothing. This matters only to a leader that withholds proposals from some peers."""

    def reject_batch(self, batch: Batch) -> None:
        """Return a batch to the driver without proposing it."""
        is_overloaded = self.accepts_proposals and self.disk is not DiskState.FULL
        reason = ReturnCause.OVERLOADED if is_overloaded else ReturnCause.NOT_LEADER
        self.outbox.output.returned.append(ReturnedBatch(batch, False, reason))

    # Storage

    def on_disk_latency(self, lag_ms: int, write_ms: int) -> None:
        """Record how long the disk takes, for the next tick."""
        self._disk_lag_ms = lag_ms
        self._disk_write_ms = write_ms

    def on_loading(self, is_loading: bool) -> None:
        """Record whether this node is loading a snapshot, for its own decisions and its next heartbeat."""
        self.voters.on_loading(is_loading)

    def on_persisted(self, write_no: int) -> None:
        """Mark writes up to `write_no` as durable and count the local votes that they contain."""
        self.outbox.on_persisted(write_no)
        self.outbox.run_durable_callbacks()

    @property
    def has_output(self) -> bool:
        """True, because an engine may leave any of its work to `take_output`."""
        return True

    def take_output(self, *, urgent_only: bool = False) -> Output:
        """Return and clear the pending output. With `urgent_only`, leave the deferred work for the next call."""
        if not urgent_only:
            self.outbox.run_deferred()
        self.outbox.run_durable_callbacks()
        return self.outbox.take(self.now_ms)

    # Diagnostics

    def status(self) -> dict[str, Any]:
        """Return the `/status` fields common to all engines."""
        return {
            "caught_up": not self.not_ready_reason,
            "detector": {"policy": self.settings.policy, "delay_ms": self.failure_detector.delay_ms},
            "peers": {str(node): self.peer_status(node) for node in sorted(self.peers)},
        }

    def peer_status(self, node: NodeId) -> dict[str, Any]:
        """Return the `/status` fields for one peer."""
        return {
            "up": node in self.links_up,
            "suspected": node in self.failure_detector.suspected,
            "disk_lag_ms": self.voters.get_health(node).lag_ms,
        }


class LogReplica(BaseReplica):
    """Base class for engines that replicate a single, totally ordered log."""

    runs: RunMap[Any]
    """The log. Each entry has a `slot`, a `count` and a `body`."""

    def __init__(self, node: NodeId, members: Sequence[NodeId], settings: Settings, outbox: Outbox) -> None:
        super().__init__(node, members, settings, outbox)
        self.catch_up = CatchUpScheduler(settings.catch_up_ms, self.links)
        self.recorded_adu = NO_SLOT
        """The highest `adu` written to the log, from which a restart resumes."""

    # Subclass hooks

    @property
    def adu(self) -> Slot:
        """The last slot of the contiguous decided prefix ("all decided up to")."""
        raise NotImplementedError

    @property
    def pending_count(self) -> int:
        """The number of client commands that are queued or in flight."""
        raise NotImplementedError

    @property
    def first_log_slot(self) -> Slot:
        """The first slot that has not been compacted."""
        raise NotImplementedError

    def catch_up_sources(self) -> Collection[NodeId]:
        """Return the peers from which decided slots may be fetched."""
        return self.failure_detector.connected() - {self.node}

    # Leadership

    def list_lagging_peers(self) -> Collection[NodeId]:
        """Return the peers that lack some decided slots."""
        return [peer for peer in self.peers if self.catch_up.peer_adus.get(peer, NO_SLOT) < self.adu]

    def check_quorum(self) -> StepDownCause | None:
        """Return the reason that this node should stop leading, or None if it should continue [rules 44, 86]."""
        if not self.voters.is_quorum_responsive():
            return StepDownCause.QUORUM  # It cannot hear whether another node could lead, so it must assume so.
        if not self.voters.should_replace(self.node):
            return None
        if self.disk is DiskState.FULL:
            return StepDownCause.DISK_FULL
        return StepDownCause.DISK_SLOW if self.voters.reports_fault(self.node) else StepDownCause.QUORUM

    # Catch-up

    @property
    def oldest_pending_slot(self) -> Slot | None:
        """The first undecided slot, or None if no proposal is pending."""
        return self.adu + 1 if self.pending_count else None

    def update_readiness(self, connected: Collection[NodeId], min_peers: int) -> None:
        """Compare this node's progress with that of the connected peers, at least `min_peers` of which must report."""
        peer_adus = self.catch_up.peer_adus
        peer_progress = [(peer_adus[node],) for node in self.peers if node in peer_adus and node in connected]
        self.readiness.update((self.adu,), peer_progress, min_peers, self.now_ms)

    def catch_up_if_behind(self) -> None:
        """Request missing slots if this node is behind and its progress has stalled."""
        self._request_catch_up(self.catch_up.poll(self.adu, self.now_ms, self.catch_up_sources()))

    def continue_catch_up(self) -> None:
        """Request the next slots after a catch-up reply."""
        self._request_catch_up(self.catch_up.on_reply(self.adu, self.now_ms, self.catch_up_sources()))

    def _request_catch_up(self, node: NodeId | None) -> None:
        if node is not None and self.disk is DiskState.GOOD:
            self.outbox.send((node,), CatchUpRequest(self.node, self.adu + 1))

    def on_catch_up_request(self, request: CatchUpRequest) -> None:
        """Reply with decided slots, or offer a snapshot if the first requested slot is compacted."""
        slot = request.slot
        if slot < self.first_log_slot:
            self.outbox.output.snapshot_requesters.append(request.sender)
            return
        bodies: list[bytes] = []
        size = 0
        count = 0
        # The reply ends at `adu`. A later slot has at most a vote, which a higher round can replace with another value
        # after the requester has applied it [rule 27].
        while slot + count <= self.adu and size < self.limits.catch_up_bytes:
            run = self.runs.find(slot + count)
            assert run is not None
            if run.slot < slot:
                run = run.split(slot)[1]
            bodies.append(run.body)
            size += len(run.body)
            count += run.count
        if size >= self.limits.catch_up_bytes:
            self.catch_up_bytes_sent += size
        self.outbox.send((request.sender,), CatchUpReply(self.node, slot, count, b"".join(bodies), self.adu))

    # Persistence and compaction

    def persist_adu_if_idle(self) -> None:
        """Persist `adu` if it has advanced and nothing has been written recently."""
        if self.now_ms - self.outbox.last_write_ms >= ADU_PERSIST_IDLE_MS:
            self.persist_adu()

    def persist_adu(self) -> None:
        """Persist `adu` if it has advanced, unless the disk is full and the record would only wait in memory."""
        if self.adu > self.recorded_adu and self.disk is DiskState.GOOD:
            self.recorded_adu = self.adu
            self.outbox.persist(AduRecord(self.adu))

    def truncate_below(self, first: Slot) -> None:
        """Compact the on-disk log below slot `first`. The caller must already have rewritten any state to retain."""
        self.recorded_adu = self.adu
        self.outbox.persist(AduRecord(self.adu))
        self.outbox.persist(TruncationRecord(first - 1))

    def peer_status(self, node: NodeId) -> dict[str, Any]:
        """Return the `/status` fields for one peer, including its `adu`."""
        return super().peer_status(node) | {"adu": self.catch_up.peer_adus.get(node, NO_SLOT)}

    def first_retained_slot(self, slot: Slot) -> Slot:
        """Return the first slot to retain after a snapshot at `slot`, leaving a tail for lagging peers [rule 29]."""
        first = slot + 1
        size = 0
        while (
            first > self.first_log_slot
            and slot - first < self.limits.log_retention_slots
            and size < self.limits.log_retention_bytes // 8
        ):
            run = self.runs.find(first - 1)
            assert run is not None
            first = run.slot
            size += len(run.body)
        return max(first, self.first_log_slot)

"""Reporting of engine and link events to the log, the metrics and the /events endpoint."""

from collections.abc import Callable, Iterable

from twisted.logger import Logger

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.consensus.events import (
    CampaignStarted,
    Event,
    InstanceRecovered,
    Joined,
    JoinPending,
    LeaderChangeCause,
    LeaderChanged,
    NodeFenced,
    PeerRejected,
    Phase1Ended,
    Phase1Outcome,
    Phase1Started,
    RecordRepaired,
    RecoveryStarted,
    ReproposalFinished,
    Restored,
    SlotSkipped,
    SplitBrainDetected,
    StateDiverged,
    SteppedDown,
    Suspected,
    SuspicionCause,
    ViewChanged,
    ViewChangeRequested,
)
from paxos_twisted.observability.event_log import EventLog
from paxos_twisted.observability.failover_phases import DETECT, ELECT, FILL, FIRST_COMMIT, PHASE1, FailoverTimer
from paxos_twisted.observability.metrics.catalog import Metrics
from paxos_twisted.statemachine.failures import ApplicationFailed

NEW_MEMBER_GRACE_MS = 2000
"""Time that a new member has to connect before it is reported as suspected."""

log = Logger()


class EventReporter:
    """Observer that logs node events, updates their metrics and appends them to the event log.

    Args:
        node: This node's ID.
        metrics: The metrics to update.
        now: Returns monotonic time in seconds.
        wall_ns: Returns Unix time in nanoseconds.
    """

    def __init__(self, node: NodeId, metrics: Metrics, now: Callable[[], float], wall_ns: Callable[[], int]) -> None:
        self.node = node
        self.leader_changes = 0
        self.event_log = EventLog(now, wall_ns)
        self.phases = FailoverTimer(metrics, now, wall_ns)
        self._metrics = metrics
        self._now = now
        self._leader = NO_NODE
        self._phase1_started_at: float | None = None
        self._new_members: set[NodeId] = set()  # Members with no link event yet.
        self._deferred_suspicions: set[NodeId] = set()  # New members whose suspicion has not been reported.
        self._grace_deadline = 0.0

    def await_members(self, new_members: Iterable[NodeId]) -> None:
        """Start the grace period for the members that a new epoch adds.

        The engine suspects these members until they connect. That is reported only if the grace period expires first.
        """
        self._new_members = set(new_members)
        self._deferred_suspicions = set()
        self._grace_deadline = self._now() + NEW_MEMBER_GRACE_MS / 1000

    def on_tick(self) -> None:
        """Report deferred suspicions once the grace period has expired."""
        if self._deferred_suspicions and self._now() >= self._grace_deadline:
            overdue, self._deferred_suspicions = sorted(self._deferred_suspicions), set()
            for node in overdue:
                self.on_event(Suspected(node, SuspicionCause.TIMEOUT, NEW_MEMBER_GRACE_MS))

    def on_started(self) -> None:
        """Record that the node has started participating."""
        self.event_log.record("started")

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Report a link state change. Losing the link to the leader starts the failover's detection phase."""
        log.info("link to node {peer}: {state}", peer=node, state=state.value, event=f"link_{state.value}")
        self.event_log.record(f"link_{state.value}", node)
        self._new_members.discard(node)
        if node != self._leader:
            return
        if state is LinkState.LOST and not self.phases.current:
            self.phases.begin(DETECT)
        elif state is LinkState.UP and self.phases.current == DETECT:
            self.phases.end()  # The leader is still alive.

    def on_event(self, event: Event) -> None:
        """Log an engine event and update the metrics and failover phases that it affects."""
        metrics = self._metrics
        phases = self.phases
        if isinstance(event, Suspected) and event.cause == SuspicionCause.LINK and event.node in self._new_members:
            self._deferred_suspicions.add(event.node)
            return
        if isinstance(event, Restored) and event.node in self._deferred_suspicions:
            self._deferred_suspicions.remove(event.node)
            return
        self.event_log.on_event(event)
        match event:
            case LeaderChanged():
                self._on_leader(event)
            case Suspected():
                metrics.suspicions[str(event.node)] += 1
                log.warn("suspecting node {peer} ({cause})", peer=event.node, cause=event.cause, event="suspected")
            case Restored():
                metrics.suspicions_cleared[str(event.node)] += 1
                log.info(
                    "cleared suspicion of node {peer}; failure timeout is now {delay_ms} ms",
                    peer=event.node,
                    delay_ms=event.delay_ms,
                    event="restored",
                )
            case CampaignStarted():
                if phases.current != ELECT:
                    phases.begin(ELECT)
                log.info("starting pre-vote", event="campaign")
            case Phase1Started():
                phases.begin(PHASE1)
                self._phase1_started_at = self._now()
                log.info(
                    "starting phase 1 in round {rnd} from slot {slot}", rnd=event.rnd, slot=event.slot, event="phase1"
                )
            case Phase1Ended():
                self._on_phase1_ended(event)
            case ReproposalFinished():
                phases.begin(FIRST_COMMIT)
                log.info("decided all slots recovered in round {rnd}", rnd=event.rnd, event="filled")
            case SlotSkipped():
                log.warn(
                    "skipped slot {slot} (--skip-slots); no later slot is applied until the next leader fills the gap",
                    slot=event.slot,
                    event="skipped",
                )
            case SteppedDown():
                phases.end()
                log.info(
                    "stepped down as leader of round {rnd} ({cause})",
                    rnd=event.rnd,
                    cause=event.cause,
                    event="stepped_down",
                )
            case StateDiverged():
                metrics.state_hash_mismatches += 1
                log.critical(
                    "state hash mismatch with node {peer} at or before slot {slot} (tables: {tables}); the application "
                    "is nondeterministic or a replica is corrupt (see `paxosctl guide runbooks PaxosStateDiverged`)",
                    tables=", ".join(event.tables),
                    slot=event.slot,
                    peer=event.node,
                    event="diverged",
                )
            case RecoveryStarted():
                log.debug(
                    "recovering instance {replica}.{slot} in ballot {ballot}",
                    replica=event.replica,
                    slot=event.slot,
                    ballot=event.ballot,
                    event="recovery",
                )
            case InstanceRecovered():
                log.info(
                    "recovered instance {replica}.{slot} ({outcome})",
                    replica=event.replica,
                    slot=event.slot,
                    outcome=event.outcome,
                    event="recovered",
                )
            case ViewChangeRequested():
                # With a live primary only the backups change, which is not a failover.
                if self._leader == NO_NODE:
                    phases.begin(PHASE1)
                log.info(
                    "requesting view {epoch} as primary with backups {backups}",
                    epoch=event.view_number,
                    backups=_format_nodes(event.backups),
                    event="view_asked",
                )
            case ViewChanged():
                if event.primary == self.node and phases.current == PHASE1:
                    phases.begin(FILL)
                log.info(
                    "entered view {epoch}: primary {primary}, backups {backups}",
                    epoch=event.view_number,
                    primary=event.primary,
                    backups=_format_nodes(event.backups),
                    event="view",
                )
            case SplitBrainDetected():
                metrics.state_hash_mismatches += 1
                log.critical(
                    "split brain detected (mode no-partitions): node {peer} lacks slots {slot} to {adu}, "
                    "which this node committed; this node no longer participates",
                    peer=event.node,
                    slot=event.slot,
                    adu=event.adu,
                    event="split_brain",
                )
            case ApplicationFailed():
                metrics.application_failures[event.phase] += 1
                log.error(
                    "application raised an exception ({context}): {text}",
                    context=event.phase,
                    text=event.text,
                    event="application_failed",
                )
            case JoinPending():
                log.warn("{reason}", reason=event.reason, event="waiting")
            case Joined():
                log.info("joined the cluster; all peers confirmed this node", event="joined")
            case PeerRejected():
                log.error("{reason}", reason=event.reason, peer=event.node, event="peer_fenced")
            case NodeFenced():
                log.critical("{reason}", reason=event.reason, event="fenced")
            case RecordRepaired():
                log.info("repaired corrupt log records up to slot {slot}", slot=event.slot, event="healed")

    def on_commit(self, seconds: float) -> None:
        """End the current failover if it was waiting for a first commit, which took `seconds`."""
        if self.phases.current == FIRST_COMMIT:
            self.phases.end(max_duration_s=seconds)
            self.event_log.record("first_commit")

    def _on_leader(self, event: LeaderChanged) -> None:
        self._leader = event.leader
        if event.leader == NO_NODE:
            # Backdate the detection phase to when the leader stopped responding.
            if event.cause == LeaderChangeCause.SUSPECT and not self.phases.current:
                self.phases.begin(DETECT, event.unresponsive_ms / 1000)
            self.phases.begin(ELECT)
            log.info(
                "no known leader ({cause})",
                cause=event.cause,
                silent_ms=event.unresponsive_ms,
                leader=NO_NODE,
                event="leader",
            )
            return
        if event.leader != self.node:
            self.phases.end()  # Another node won the election.
        transition = "became leader" if event.leader == self.node else f"following node {event.leader}"
        log.info(
            "{transition} in round {rnd} ({cause})",
            transition=transition,
            rnd=event.rnd,
            cause=event.cause,
            leader=event.leader,
            event="leader",
        )
        self.leader_changes += 1
        self._metrics.leader_changes[event.cause] += 1

    def _on_phase1_ended(self, event: Phase1Ended) -> None:
        self._metrics.phase1_attempts[event.outcome] += 1
        if self._phase1_started_at is not None:
            self._metrics.phase1_duration.observe(self._now() - self._phase1_started_at)
            self._phase1_started_at = None
        if event.outcome == Phase1Outcome.QUORUM:
            self.phases.begin(FILL)
            log.info(
                "phase 1 reached a quorum in round {rnd}; reproposing slots up to {bound} ({noops} no-ops)",
                rnd=event.rnd,
                bound=event.bound,
                noops=event.noops,
                event="promised",
            )
        else:
            self.phases.begin(ELECT)
            log.info(
                "phase 1 failed in round {rnd} ({outcome})", rnd=event.rnd, outcome=event.outcome, event="phase1_failed"
            )


class DurationRecorder:
    """Recorder of the commit, apply and snapshot durations that the driver measures."""

    def __init__(self, metrics: Metrics, events: EventReporter) -> None:
        self._observe_commit = metrics.commit_duration.observe
        self._events = events
        self.on_apply = metrics.apply_duration.observe
        self.on_snapshot = metrics.snapshot_duration.observe

    def on_commit(self, seconds: float) -> None:
        """Record the commit latency of a run that this node proposed."""
        self._observe_commit(seconds)
        self._events.on_commit(seconds)


def _format_nodes(nodes: Iterable[NodeId]) -> str:
    return ", ".join(map(str, nodes)) or "none"

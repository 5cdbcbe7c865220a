"""What the log, the metrics and /events tell of a node: events as they come, gauges when somebody asks."""

from collections.abc import Callable, Iterable

from twisted.logger import Logger

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.consensus.events import (
    CampaignStarted,
    Event,
    FillEnded,
    Healed,
    InstanceRecovered,
    Joined,
    LeaderChanged,
    LineDiverged,
    PeerRefused,
    Phase1Ended,
    Phase1Started,
    RecoveryStarted,
    Restored,
    Shut,
    StateDiverged,
    SteppedDown,
    Suspected,
    ViewAsked,
    ViewChanged,
    Waiting,
)
from paxos_twisted.observability.event_log import Happenings
from paxos_twisted.observability.failover_phases import DETECT, ELECT, FILL, FIRST_COMMIT, PHASE1, Phases
from paxos_twisted.observability.metrics import Metrics
from paxos_twisted.statemachine.failures import ApplicationFailed

AWAITED_MS = 2000
"""By then new members have connected."""

log = Logger()


class Events:
    """Logs events, counts them, and keeps the last ones with their exact times.

    Args:
        now: seconds of a monotonic clock.
        wall_ns: nanoseconds since 1970.
    """

    def __init__(self, node: NodeId, metrics: Metrics, now: Callable[[], float], wall_ns: Callable[[], int]) -> None:
        self.node = node
        self.leader_changes = 0
        self.happenings = Happenings(now, wall_ns)
        self.phases = Phases(metrics, now, wall_ns)
        self._metrics = metrics
        self._now = now
        self._leader = NO_NODE
        self._phase1_from: float | None = None
        self._new: set[NodeId] = set()  # members that have never been here
        self._awaited: set[NodeId] = set()  # those of them for which the engine does not wait
        self._awaited_until = 0.0

    def await_members(self, new: Iterable[NodeId]) -> None:
        """An epoch begins. Its engine takes `new` members for dead until they come. That is told only if they do not
        come in time."""
        self._new, self._awaited, self._awaited_until = set(new), set(), self._now() + AWAITED_MS / 1000

    def on_tick(self) -> None:
        """Time passes."""
        if self._awaited and self._now() >= self._awaited_until:
            late, self._awaited = sorted(self._awaited), set()
            for node in late:
                self.on_event(Suspected(node, "timeout", AWAITED_MS))

    def on_started(self) -> None:
        """The node takes part from now on."""
        self.happenings.note("started")

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """The stream to a peer has changed. That it is lost may be the first sign of a crash."""
        log.info("link to node {peer}: {state}", peer=node, state=state.value, event=f"link_{state.value}")
        self.happenings.note(f"link_{state.value}", node)
        self._new.discard(node)
        if node != self._leader:
            return
        if state is LinkState.LOST and not self.phases.current:
            self.phases.begin(DETECT)
        elif state is LinkState.UP and self.phases.current == DETECT:
            self.phases.end()  # the leader is still there

    def on_event(self, event: Event) -> None:
        """Take note of one event."""
        metrics, phases = self._metrics, self.phases
        if isinstance(event, Suspected) and event.cause == "link" and event.node in self._new:
            self._awaited.add(event.node)
            return
        if isinstance(event, Restored) and event.node in self._awaited:
            self._awaited.remove(event.node)
            return
        self.happenings.on_event(event)
        match event:
            case LeaderChanged():
                self._on_leader(event)
            case Suspected():
                metrics.suspicions[str(event.node)] += 1
                log.warn("node {peer} is suspected ({cause})", peer=event.node, cause=event.cause, event="suspected")
            case Restored():
                metrics.restorations[str(event.node)] += 1
                log.info(
                    "node {peer} is heard again; suspicion needs {delay_ms} ms from now on",
                    peer=event.node,
                    delay_ms=event.delay_ms,
                    event="restored",
                )
            case CampaignStarted():
                if phases.current != ELECT:
                    phases.begin(ELECT)
                log.info("this node asks the others whether they would follow it", event="campaign")
            case Phase1Started():
                phases.begin(PHASE1)
                self._phase1_from = self._now()
                log.info(
                    "phase 1 of round {rnd} for slots from {slot} on", rnd=event.rnd, slot=event.slot, event="phase1"
                )
            case Phase1Ended():
                self._on_phase1_ended(event)
            case FillEnded():
                phases.begin(FIRST_COMMIT)
                log.info("everything that round {rnd} found is decided", rnd=event.rnd, event="filled")
            case SteppedDown():
                phases.end()
                log.info(
                    "this node no longer leads round {rnd} ({cause})",
                    rnd=event.rnd,
                    cause=event.cause,
                    event="stepped_down",
                )
            case StateDiverged():
                metrics.state_hash_mismatches += 1
                log.critical(
                    "after slot {slot} node {peer} has another state than this node: one of them is wrong",
                    slot=event.slot,
                    peer=event.node,
                    event="diverged",
                )
            case RecoveryStarted():
                log.debug(
                    "this node recovers instance {replica}.{slot} in ballot {ballot}",
                    replica=event.replica,
                    slot=event.slot,
                    ballot=event.ballot,
                    event="recovery",
                )
            case InstanceRecovered():
                log.info(
                    "instance {replica}.{slot} was recovered ({outcome})",
                    replica=event.replica,
                    slot=event.slot,
                    outcome=event.outcome,
                    event="recovered",
                )
            case ViewAsked():
                if self._leader == NO_NODE:  # else the primary goes on meanwhile, and only its backups change
                    phases.begin(PHASE1)
                log.info(
                    "this node asks for view {epoch}: itself as primary, backups {backups}",
                    epoch=event.epoch,
                    backups=_listed(event.backups),
                    event="view_asked",
                )
            case ViewChanged():
                if event.primary == self.node and phases.current == PHASE1:
                    phases.begin(FILL)
                log.info(
                    "view {epoch}: primary {primary}, backups {backups}",
                    epoch=event.epoch,
                    primary=event.primary,
                    backups=_listed(event.backups),
                    event="view",
                )
            case LineDiverged():
                metrics.state_hash_mismatches += 1
                log.critical(
                    "two primaries have served (mode no-partitions): node {peer} goes on without slots {slot} to {adu} "
                    "that this node has committed. This node takes no further part",
                    peer=event.node,
                    slot=event.slot,
                    adu=event.adu,
                    event="line_diverged",
                )
            case ApplicationFailed():
                metrics.application_failures[event.place] += 1
                log.error(
                    "the application has raised an exception ({place}): {text}",
                    place=event.place,
                    text=event.text,
                    event="application_failed",
                )
            case Waiting():
                log.warn("{why}", why=event.why, event="waiting")
            case Joined():
                log.info("all others have said that this node may take part", event="joined")
            case PeerRefused():
                log.error("{why}", why=event.why, peer=event.node, event="refused")
            case Shut():
                log.critical("{why}", why=event.why, event="forgotten")
            case Healed():
                log.info("slots up to {slot} that had rotted here are known again", slot=event.slot, event="healed")

    def on_commit(self, seconds: float) -> None:
        """A command that had come in here `seconds` ago was decided: a failover, if there was one, is over."""
        if self.phases.current == FIRST_COMMIT:
            self.phases.end(at_most_s=seconds)
            self.happenings.note("first_commit")

    def _on_leader(self, event: LeaderChanged) -> None:
        self._leader = event.leader
        if event.leader == NO_NODE:
            # A leader that was found to be silent has been so for a while.
            if event.cause == "suspect" and not self.phases.current:
                self.phases.begin(DETECT, event.silent_ms / 1000)
            self.phases.begin(ELECT)
            log.info(
                "no leader is known ({cause})",
                cause=event.cause,
                silent_ms=event.silent_ms,
                leader=NO_NODE,
                event="leader",
            )
            return
        if event.leader != self.node:
            self.phases.end()  # somebody else has won: what this node had begun leads nowhere
        who = "this node leads" if event.leader == self.node else f"node {event.leader} leads"
        log.info(
            "{who} in round {rnd} ({cause})",
            who=who,
            rnd=event.rnd,
            cause=event.cause,
            leader=event.leader,
            event="leader",
        )
        self.leader_changes += 1
        self._metrics.leader_changes[event.cause] += 1

    def _on_phase1_ended(self, event: Phase1Ended) -> None:
        self._metrics.phase1_attempts[event.outcome] += 1
        if self._phase1_from is not None:
            self._metrics.phase1_duration.observe(self._now() - self._phase1_from)
            self._phase1_from = None
        if event.outcome == "quorum":
            self.phases.begin(FILL)
            log.info(
                "phase 1 of round {rnd} has a quorum; slots up to {bound} are proposed again, {noops} as no-ops",
                rnd=event.rnd,
                bound=event.bound,
                noops=event.noops,
                event="promised",
            )
        else:
            self.phases.begin(ELECT)
            log.info(
                "phase 1 of round {rnd} failed ({outcome})", rnd=event.rnd, outcome=event.outcome, event="phase1_failed"
            )


class Durations:
    """The driver's `Meter`."""

    def __init__(self, metrics: Metrics, events: Events) -> None:
        self._committed = metrics.commit_duration.observe
        self._events = events
        self.on_apply = metrics.apply_duration.observe
        self.on_snapshot = metrics.snapshot_duration.observe

    def on_commit(self, seconds: float) -> None:
        """A run that came in here was decided."""
        self._committed(seconds)
        self._events.on_commit(seconds)


def _listed(nodes: Iterable[NodeId]) -> str:
    return ", ".join(map(str, nodes)) or "none"

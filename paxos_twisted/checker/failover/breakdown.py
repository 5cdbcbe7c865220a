"""Attribution of a client outage to the phases of the failover that caused it.

Each instant is attributed to the step on the critical path. Until the new leader is ready, that step is in the cluster:
failure detection, election, phase 1, and deciding the recovered slots (gap filling). After that it is in the client,
which waits for one of its timers or reconnects and follows redirects. The remainder is the first commit.

The phases are contiguous and sum to the length of the outage. Client activity while the cluster has no leader is not on
the critical path and is not counted.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import pairwise

from paxos_twisted.checker.failover.model import NO_LEADER, ClientOutage, Event, OutageContext, Step
from paxos_twisted.common.types import DiscoveryAction, ReconnectCause

BEFORE_FAULT = "before"
DOWN = "down"
DETECT = "detect"
ELECT = "elect"
PHASE1 = "phase1"
FILL = "fill"
CLIENT_TIMEOUT = "client_timeout"
RECONNECT = "reconnect"
FIRST_COMMIT = "first_commit"

PHASES = (BEFORE_FAULT, DOWN, DETECT, ELECT, PHASE1, FILL, CLIENT_TIMEOUT, RECONNECT, FIRST_COMMIT)
"""The phases of an outage, in order."""

PHASE_LABELS = {
    BEFORE_FAULT: "before the fault",
    DOWN: "nodes down",
    DETECT: "detection",
    ELECT: "election",
    PHASE1: "phase 1",
    FILL: "gap filling",
    CLIENT_TIMEOUT: "client timeout",
    RECONNECT: "redirect, reconnect",
    FIRST_COMMIT: "first commit",
}

TOLERANCE_MS = 5.0
"""Uncertainty of a timestamp above which a breakdown has a note."""

BACKOFF_THRESHOLD_NS = 2_000_000
"""Delay before a campaign above which the time is attributed to the election backoff timer."""

DETECTOR_TIMER = "failure detector timeout"

NS_PER_MS = 1_000_000


class NoFailoverError(Exception):
    """No failover occurred during the outage, or there is no record of one."""


@dataclass(frozen=True)
class Segment:
    """A contiguous interval of an outage, attributed to one phase."""

    phase: str
    start_ms: float
    """Offset from the start of the outage."""
    stop_ms: float
    text: str
    timer: str = ""
    """Name of the timer that was being waited for, or "" if there was none."""

    @property
    def duration_ms(self) -> float:
        """The length of the segment."""
        return self.stop_ms - self.start_ms


@dataclass(frozen=True)
class FailoverBreakdown:
    """A client outage, split into segments by failover phase."""

    client: str
    gap_ms: float
    fault_ms: float | None
    """Time of the fault relative to the start of the outage, or None if unknown."""
    old_leader: int | None
    new_leader: int
    rnd: int | None
    attempts: int
    """Number of campaigns across all nodes. Without pre-votes, each phase 1 is a campaign."""
    segments: list[Segment]
    uncertainty_ms: float
    """Maximum error of segment boundaries that were measured on different hosts."""
    notes: list[str] = field(default_factory=list)

    @property
    def phases_ms(self) -> dict[str, float]:
        """The duration of each of `PHASES`, or 0 for a phase that did not occur. They add up to `gap_ms`."""
        return {phase: self._sum_phase(phase) for phase in PHASES}

    @property
    def timers_ms(self) -> dict[str, float]:
        """The time spent waiting for each timer."""
        totals: dict[str, float] = {}
        for segment in self.segments:
            if segment.timer:
                totals[segment.timer] = totals.get(segment.timer, 0.0) + segment.duration_ms
        return totals

    @property
    def timer_share(self) -> float:
        """The fraction of the outage spent waiting for timers."""
        return sum(self.timers_ms.values()) / self.gap_ms if self.gap_ms else 0.0

    def _sum_phase(self, phase: str) -> float:
        return sum(segment.duration_ms for segment in self.segments if segment.phase == phase)


@dataclass(frozen=True)
class _Election:
    """Timestamps of the election that ended an outage."""

    winner: int
    rnd: int | None
    detected_ns: int
    detected_by: int
    """The first node to detect the loss of the old leader."""
    winner_detected_ns: int
    """Time at which the winner detected the loss of the old leader."""
    campaign_ns: int
    phase1_ns: int
    promised_ns: int
    filled_ns: int
    attempts: int
    started_ns: int | None
    """Time at which the winner's process started, or None if it was running before the fault."""


def split_outage(context: OutageContext) -> FailoverBreakdown:
    """Split a client outage into failover phases.

    Raises:
        NoFailoverError: The outage ended before the fault, or no leader change was recorded during it.
    """
    outage = context.outage
    fault_ns = _estimate_fault_time(context)
    if fault_ns is not None and fault_ns >= outage.end_ns:
        raise NoFailoverError("the outage ended before the fault")
    start_ns = outage.start_ns if fault_ns is None else max(fault_ns, outage.start_ns)
    if context.events and not any(event.event == "leader" for event in context.events):
        return _split_leaderless(context, fault_ns)
    if context.election_ns is not None and context.election_ns <= start_ns:
        # The client was idle during the election, so its events precede the wait. The phases that were already over
        # get no segments, but the client may still wait for gap filling, or for the old leader.
        start_ns = context.election_ns - 1
    old_leader = _find_old_leader(context, start_ns)
    election = _find_election(context, start_ns, old_leader)
    builder = _SegmentBuilder(outage.start_ns, outage.end_ns)
    if fault_ns is not None:
        builder.extend_to(fault_ns, BEFORE_FAULT, "a normal request is in flight")
    if election.started_ns is not None:
        builder.extend_to(election.started_ns, DOWN, f"node {election.winner} is not running")
    timer = _add_detection(context, builder, start_ns, election, old_leader)
    builder.extend_to(
        election.winner_detected_ns,
        ELECT,
        f"node {election.winner}, the next leader, has not detected the failure yet",
        timer,
    )
    backs_off = election.campaign_ns - max(election.winner_detected_ns, election.detected_ns) > BACKOFF_THRESHOLD_NS
    builder.extend_to(
        election.campaign_ns,
        ELECT,
        f"node {election.winner} backs off before campaigning",
        "election backoff" if backs_off else "",
    )
    builder.extend_to(election.phase1_ns, ELECT, f"node {election.winner} runs a pre-vote")
    builder.extend_to(election.promised_ns, PHASE1, f"a quorum promises round {election.rnd}")
    builder.extend_to(election.filled_ns, FILL, "the slots recovered in phase 1 are decided")
    for stop_ns, phase, text, timer in iter_client_phases(outage, context.addresses):
        builder.extend_to(min(stop_ns, outage.sent_ns), phase, text, timer)
    builder.extend_to(outage.sent_ns, RECONNECT, "the client switches to the new leader")
    builder.extend_to(outage.end_ns, FIRST_COMMIT, f"node {election.winner} commits the request and replies")
    return FailoverBreakdown(
        client=outage.client,
        gap_ms=outage.duration_ns / NS_PER_MS,
        fault_ms=None if fault_ns is None else (fault_ns - outage.start_ns) / NS_PER_MS,
        old_leader=old_leader,
        new_leader=election.winner,
        rnd=election.rnd,
        attempts=election.attempts,
        segments=builder.segments,
        uncertainty_ms=context.uncertainty_ns / NS_PER_MS,
        notes=_build_notes(context, fault_ns),
    )


def _split_leaderless(context: OutageContext, fault_ns: int | None) -> FailoverBreakdown:
    """Split an outage in a leaderless cluster.

    There is no election. The client switches to another replica, which must recover the failed replica's conflicting
    instances before it can reply.
    """
    outage = context.outage
    builder = _SegmentBuilder(outage.start_ns, outage.end_ns)
    if fault_ns is not None:
        builder.extend_to(fault_ns, BEFORE_FAULT, "a normal request is in flight")
    address = next(
        (
            step.address
            for step in reversed(outage.steps)
            if step.action in (DiscoveryAction.WELCOME, DiscoveryAction.USE)
        ),
        "",
    )
    serving_node = context.addresses.get(address, NO_LEADER)
    # If the serving replica started during the outage, no other replica was available before that.
    for event in context.events:
        if event.event == "started" and event.node == serving_node and outage.start_ns < event.time_ns < outage.sent_ns:
            builder.extend_to(event.time_ns, DOWN, f"node {serving_node} is not running")
    for stop_ns, phase, text, timer in iter_client_phases(outage, context.addresses):
        builder.extend_to(min(stop_ns, outage.sent_ns), phase, text, timer)
    # The client stayed on a healthy replica, but its command interfered with those of the failed one.
    if not outage.steps:
        text = "the request's dependencies are committed or recovered, and the request is executed"
        builder.extend_to(outage.end_ns, FILL, text)
    builder.extend_to(outage.sent_ns, RECONNECT, "the client switches to another replica")
    text = f"{_format_node(context.addresses, address)} recovers conflicting commands, commits the request and replies"
    builder.extend_to(outage.end_ns, FIRST_COMMIT, text)
    return FailoverBreakdown(
        client=outage.client,
        gap_ms=outage.duration_ns / NS_PER_MS,
        fault_ms=None if fault_ns is None else (fault_ns - outage.start_ns) / NS_PER_MS,
        old_leader=None,
        new_leader=serving_node,
        rnd=None,
        attempts=0,
        segments=builder.segments,
        uncertainty_ms=context.uncertainty_ns / NS_PER_MS,
        notes=_build_notes(context, fault_ns),
    )


class _SegmentBuilder:
    """A builder of contiguous segments, clipped to the bounds of the outage."""

    def __init__(self, start_ns: int, end_ns: int) -> None:
        self.segments: list[Segment] = []
        self._start_ns = self._cursor_ns = start_ns
        self._end_ns = end_ns

    def extend_to(self, stop_ns: int, phase: str, text: str, timer: str = "") -> None:
        """Add a segment that ends at `stop_ns`, unless that time is already covered."""
        stop_ns = min(stop_ns, self._end_ns)
        if stop_ns <= self._cursor_ns:
            return
        start_ms = (self._cursor_ns - self._start_ns) / NS_PER_MS
        stop_ms = (stop_ns - self._start_ns) / NS_PER_MS
        last = self.segments[-1] if self.segments else None
        if last is not None and (last.phase, last.text, last.timer) == (phase, text, timer):
            self.segments[-1] = Segment(phase, last.start_ms, stop_ms, text, timer)
        else:
            self.segments.append(Segment(phase, start_ms, stop_ms, text, timer))
        self._cursor_ns = stop_ns


def _estimate_fault_time(context: OutageContext) -> int | None:
    """Estimate when the fault took effect, or return None if there was no fault.

    The estimate is the time at which replies stopped. It is no earlier than the start of the injection, and no later
    than the end of the injection or the first connection loss that it caused.
    """
    fault = context.fault
    if fault is None:
        return None
    link_losses = [
        event.time_ns
        for event in context.events
        if event.event == "link_lost" and event.peer in fault.nodes and fault.start_ns <= event.time_ns <= fault.done_ns
    ]
    return min([max(context.outage.start_ns, fault.start_ns), fault.done_ns, *link_losses])


def _find_old_leader(context: OutageContext, start_ns: int) -> int | None:
    """Return the leader most recently reported by any node at or before `start_ns`."""
    leader_events = [event for event in context.events if event.event == "leader" and event.time_ns <= start_ns]
    leaders = [event.peer for event in leader_events if event.peer not in (None, NO_LEADER)]
    return leaders[-1] if leaders else None


def _find_election(context: OutageContext, start_ns: int, old_leader: int | None) -> _Election:
    end_ns = context.outage.end_ns + context.uncertainty_ns
    from_ns = start_ns - context.uncertainty_ns
    events = [event for event in context.events if from_ns <= event.time_ns <= end_ns]
    wins = [event for event in events if event.is_election_win]
    if not wins:
        if not context.events:
            raise NoFailoverError("no events were collected from the nodes")
        raise NoFailoverError("the leader did not change during the outage")
    winner, rnd = wins[-1].node, wins[-1].rnd

    def find_latest(names: tuple[str, ...], until_ns: int, default_ns: int) -> int:
        times = [event.time_ns for event in events if event.node == winner and event.event in names]
        return max((time_ns for time_ns in times if time_ns <= until_ns), default=default_ns)

    promised_ns = find_latest(("promised", "view"), wins[-1].time_ns, wins[-1].time_ns)
    phase1_ns = find_latest(("phase1", "view_asked"), promised_ns, promised_ns)
    filled = [e.time_ns for e in events if e.node == winner and e.event == "filled" and e.time_ns >= promised_ns]
    started_ns = find_latest(("started",), phase1_ns, 0) or None
    detections = [
        event
        for event in events
        if event.time_ns <= phase1_ns
        and event.node != old_leader
        and event.time_ns >= (started_ns or 0)
        and _is_leader_loss(event)
    ]
    first_detection = detections[0] if detections else Event(phase1_ns, winner, "campaign")
    steps = [event.event for event in events if event.time_ns <= phase1_ns]
    return _Election(
        winner=winner,
        rnd=rnd,
        detected_ns=first_detection.time_ns,
        detected_by=first_detection.node,
        winner_detected_ns=next(
            (event.time_ns for event in detections if event.node == winner), first_detection.time_ns
        ),
        campaign_ns=find_latest(("campaign",), phase1_ns, phase1_ns),
        phase1_ns=phase1_ns,
        promised_ns=promised_ns,
        filled_ns=filled[0] if filled else context.outage.end_ns,
        attempts=steps.count("campaign") or steps.count("phase1"),
        started_ns=started_ns,
    )


def _is_leader_loss(event: Event) -> bool:
    """Return whether the event shows that a node has lost its leader or started a campaign."""
    return event.event == "campaign" or (event.event == "leader" and event.peer == NO_LEADER)


def _add_detection(
    context: OutageContext, builder: _SegmentBuilder, start_ns: int, election: _Election, old_leader: int | None
) -> str:
    """Add the failure detection segments, and return the name of the timer involved, or "" if there was none."""
    leader_name = f"node {old_leader}" if old_leader is not None else "the leader"
    link_events = [
        event
        for event in context.events
        if event.node == election.detected_by
        and event.peer == old_leader
        and event.event in ("link_lost", "link_refused")
        and start_ns - context.uncertainty_ns <= event.time_ns <= election.detected_ns
    ]
    if any(event.event == "link_refused" for event in link_events):
        builder.extend_to(link_events[0].time_ns, DETECT, f"the connections to {leader_name} break")
        builder.extend_to(
            election.detected_ns,
            DETECT,
            f"node {election.detected_by} redials {leader_name}, and the connection is refused",
        )
        return ""
    causes = [
        event.cause
        for event in context.events
        if event.event == "leader" and event.time_ns == election.detected_ns and event.node == election.detected_by
    ]
    if causes and causes[0] == "handover":
        # The followers see a handover, too, when the leader can still send but has stopped hearing from them. Only its
        # own events show that it first had to wait for a timeout.
        if any(
            (event.node, event.event, event.cause) == (old_leader, "stepped_down", "quorum")
            for event in context.events
            if start_ns - context.uncertainty_ns <= event.time_ns <= election.detected_ns + context.uncertainty_ns
        ):
            text = f"{leader_name} hears from no quorum, and steps down"
            builder.extend_to(election.detected_ns, DETECT, text, DETECTOR_TIMER)
            return DETECTOR_TIMER
        builder.extend_to(election.detected_ns, DETECT, f"{leader_name} steps down")
    elif election.started_ns is not None:
        builder.extend_to(election.detected_ns, DETECT, f"node {election.detected_by} starts and connects to its peers")
    else:
        text = f"node {election.detected_by} receives no heartbeats from {leader_name}"
        builder.extend_to(election.detected_ns, DETECT, text, DETECTOR_TIMER)
        return DETECTOR_TIMER
    return ""


def iter_client_phases(outage: ClientOutage, addresses: Mapping[str, int]) -> Iterator[tuple[int, str, str, str]]:
    """Yield `(end_ns, phase, description, timer)` for each client activity during the outage.

    Args:
        outage: The outage, including the client's steps.
        addresses: Node IDs by address, for use in descriptions.
    """
    if not outage.steps:
        return
    first = outage.steps[0]
    yield (first.time_ns, *_classify_request(addresses, Step(outage.start_ns, DiscoveryAction.USE), first))
    for step, next_step in pairwise(outage.steps):
        yield (next_step.time_ns, *_classify_interval(addresses, step, next_step))


def _classify_interval(addresses: Mapping[str, int], step: Step, next_step: Step) -> tuple[str, str, str]:
    """Return `(phase, description, timer)` for the interval between two client steps."""
    if step.action == DiscoveryAction.PAUSE:
        return CLIENT_TIMEOUT, "the client backs off because no node is available", "client backoff"
    if step.action == DiscoveryAction.DIAL:
        node_name = _format_node(addresses, step.address)
        if next_step.cause == ReconnectCause.TIMEOUT_DIAL:
            return CLIENT_TIMEOUT, f"the client times out connecting to {node_name}", "client dial timeout"
        if next_step.action == DiscoveryAction.LEFT:
            return RECONNECT, f"the client fails to connect to {node_name}", ""
        return RECONNECT, f"the client connects to {node_name}", ""
    if step.action in (DiscoveryAction.WELCOME, DiscoveryAction.USE):
        return _classify_request(addresses, step, next_step)
    return RECONNECT, "the client switches to another node", ""


_PHASE_BY_CAUSE: dict[str, tuple[str, str, str]] = {
    ReconnectCause.TIMEOUT_READ: (
        CLIENT_TIMEOUT,
        "the client waits for {node}, which is unresponsive",
        "client read timeout",
    ),
    ReconnectCause.TIMEOUT_WRITE: (
        CLIENT_TIMEOUT,
        "the client waits for {node}, which is not reading",
        "client write timeout",
    ),
    ReconnectCause.REDIRECT: (RECONNECT, "the client is redirected by {node}", ""),
    ReconnectCause.NO_LEADER: (RECONNECT, "the client tries {node}, which is unavailable", ""),
}


def _classify_request(addresses: Mapping[str, int], step: Step, next_step: Step) -> tuple[str, str, str]:
    node_name = _format_node(addresses, step.address or next_step.address)
    phase, text, timer = _PHASE_BY_CAUSE.get(next_step.cause, (RECONNECT, "the client waits for {node}", ""))
    return phase, text.format(node=node_name), timer


def _format_node(addresses: Mapping[str, int], address: str) -> str:
    node = addresses.get(address)
    return f"node {node}" if node is not None else address or "the old leader"


def _build_notes(context: OutageContext, fault_ns: int | None) -> list[str]:
    notes = []
    if context.election_ns is not None and context.election_ns + context.uncertainty_ns < context.outage.start_ns:
        notes.append("the client was not waiting during the election, so this is its first request after it")
    if context.fault is not None and fault_ns is not None:
        injection_ms = (context.fault.done_ns - context.fault.start_ns) / NS_PER_MS
        if injection_ms > TOLERANCE_MS:
            notes.append(
                f"injecting the fault took {injection_ms:.0f} ms; it is assumed to have taken effect when replies "
                "stopped"
            )
    if context.uncertainty_ns > TOLERANCE_MS * NS_PER_MS:
        notes.append(f"node clocks have an uncertainty of {context.uncertainty_ns / NS_PER_MS:.1f} ms")
    return notes

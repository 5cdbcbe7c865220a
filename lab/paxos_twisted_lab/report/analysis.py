"""Derivation of failover breakdowns and plot data from an experiment's observations."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from paxos_twisted.checker.failover import model
from paxos_twisted.checker.failover.breakdown import FailoverBreakdown, NoFailoverError, split_outage
from paxos_twisted.checker.failover.loaders import ClientTimeline, merge_events
from paxos_twisted.checker.failover.model import Event, OutageContext
from paxos_twisted_lab.faults import InjectedFault
from paxos_twisted_lab.report.model import (
    DOWN,
    PAUSED,
    Annotation,
    FaultImpact,
    PlotData,
    ReplySample,
    ScenarioResult,
    Span,
)

NS_PER_S = 1_000_000_000
NS_PER_MS = 1_000_000

OUTAGE_NS_MIN = 10 * NS_PER_MS
"""Minimum outage to break down. Shorter gaps are normal request latency."""


@dataclass
class Observations:
    """The client timelines, node events and faults of an experiment, all on the backend's clock."""

    nodes: Sequence[int]
    addresses: Mapping[str, int]
    """Node IDs by address."""
    timelines: Sequence[ClientTimeline] = ()
    """One timeline per client."""
    events: tuple[Event, ...] = ()
    impacts: list[FaultImpact] = field(default_factory=list)
    is_leaderless: bool = False
    uncertainty_ns: int = 0
    """Maximum error of node clocks relative to the clients' clock, after offset correction."""

    def add_events(self, events: Sequence[Event]) -> None:
        """Merge newly fetched events, which may overlap with those already recorded."""
        self.events = merge_events(self.events, events)

    def clear(self) -> None:
        """Discard all events and faults."""
        self.events, self.impacts = (), []


def analyze(observations: Observations, scenario: ScenarioResult) -> None:
    """Populate the scenario's breakdowns and plot data."""
    injected_faults, plot_data = [impact.injected for impact in observations.impacts], PlotData()
    scenario.plot_data, scenario.breakdowns, scenario.client_breakdowns = plot_data, [], []
    reasons, fault_times_ns = [], []
    for impact in observations.impacts:
        reasons.append(_add_breakdown(scenario, impact, observations))
        # The injection is confirmed only after it has taken effect, so prefer the breakdown's estimate.
        if not reasons[-1] and (fault_ms := scenario.breakdowns[-1].fault_ms) is not None:
            fault_times_ns.append(round(plot_data.outage_starts_s[-1] * NS_PER_S + fault_ms * NS_PER_MS))
        else:
            fault_times_ns.append(impact.injected.done_ns)
    scenario.no_breakdown_reason = reasons[-1] if reasons and not scenario.breakdowns else ""
    scenario.gap_ms = scenario.worst_ms if any(impact.served_ns is not None for impact in scenario.faults) else None
    longest = scenario.longest_breakdown
    scenario.timeout_share = None if longest is None else round(longest.timer_share, 4)
    origin_ns = injected_faults[0].start_ns if injected_faults else _find_first_request_ns(observations.timelines)
    if scenario.breakdowns and scenario.breakdowns[0].fault_ms is not None and plot_data.outage_starts_s:
        origin_ns = round(plot_data.outage_starts_s[0] * NS_PER_S + scenario.breakdowns[0].fault_ms * NS_PER_MS)
    plot_data.outage_starts_s = [begin_s - origin_ns / NS_PER_S for begin_s in plot_data.outage_starts_s]
    plot_data.replies = collect_replies(observations.timelines, origin_ns)
    stop_s = max((reply.time_s for reply in plot_data.replies), default=0.0)
    plot_data.annotations = []
    for injected, fault_ns in zip(injected_faults, fault_times_ns, strict=True):
        nodes = f"node {', '.join(map(str, injected.fault.nodes))}"
        plot_data.annotations.append(Annotation((fault_ns - origin_ns) / NS_PER_S, f"{injected.fault.kind} {nodes}"))
        # Extending the plot beyond the end of the load would suggest an outage.
        if injected.healed_ns is not None and (injected.healed_ns - origin_ns) / NS_PER_S <= stop_s:
            plot_data.annotations.append(
                Annotation((injected.healed_ns - origin_ns) / NS_PER_S, "healed", ends_fault=True)
            )
    start_s = min((reply.time_s for reply in plot_data.replies), default=0.0)
    if observations.is_leaderless:
        plot_data.lanes = build_leaderless_lanes(observations.nodes, start_s, stop_s)
    else:
        plot_data.lanes = build_lanes(observations.events, observations.nodes, start_s, stop_s, origin_ns)
    for injected, fault_ns in zip(injected_faults, fault_times_ns, strict=True):
        _overlay_fault(plot_data, injected, fault_ns, observations.events, origin_ns)


def _add_breakdown(scenario: ScenarioResult, impact: FaultImpact, observations: Observations) -> str:
    """Split a fault's outage, and the longest wait of each other client. Return why that is impossible, or ""."""
    injected = impact.injected
    if impact.served_ns is None:
        return "the clients did not recover"
    fault = model.Fault(injected.start_ns, injected.done_ns, frozenset(map(int, injected.fault.nodes)))
    found = (timeline.find_longest_outage(fault.start_ns, impact.served_ns) for timeline in observations.timelines)
    waits = [wait for wait in found if wait is not None and wait.duration_ns >= OUTAGE_NS_MIN]
    if not waits:
        return "no client saw a significant outage"
    waits.sort(key=lambda wait: -wait.duration_ns)
    breakdowns: list[FailoverBreakdown] = []
    for wait in waits:
        addresses = dict(observations.addresses)
        try:
            breakdowns.append(
                split_outage(OutageContext(wait, observations.events, fault, observations.uncertainty_ns, addresses))
            )
        except NoFailoverError as reason:
            if not breakdowns:
                return str(reason)
    scenario.breakdowns.append(breakdowns[0])
    scenario.client_breakdowns.append(breakdowns)
    scenario.plot_data.outage_starts_s.append(waits[0].start_ns / NS_PER_S)
    return ""


def collect_replies(timelines: Sequence[ClientTimeline], origin_ns: int) -> list[ReplySample]:
    """Return the replies of all clients in time order, with times relative to `origin_ns`."""
    replies = [
        ReplySample((time_ns - origin_ns) / NS_PER_S, rtt_ns / NS_PER_MS, timeline.client)
        for timeline in timelines
        for time_ns, rtt_ns in timeline.replies
    ]
    return sorted(replies, key=lambda reply: reply.time_s)


def build_lanes(
    events: Sequence[Event],
    nodes: Sequence[int],
    start_s: float,
    stop_s: float,
    origin_ns: int,
) -> dict[str, list[Span]]:
    """Build a lane for each node that shows its reported leader over time, omitting periods without data."""
    lanes: dict[str, list[Span]] = {}
    for node in nodes:
        spans: list[Span] = []
        leader: int | None = None
        since_s = start_s
        for event in events:
            if event.node != node or event.event not in ("leader", "started"):
                continue
            time_s = (event.time_ns - origin_ns) / NS_PER_S
            reported_leader = -1 if event.event == "started" or event.peer is None else event.peer
            if time_s > since_s and reported_leader != leader:
                if leader is not None:
                    spans.append(Span(since_s, min(time_s, stop_s), leader))
                since_s = time_s
            leader = reported_leader
            if time_s >= stop_s:
                break
        if since_s < stop_s and leader is not None:
            spans.append(Span(since_s, stop_s, leader))
        lanes[str(node)] = [span for span in spans if span.stop_s > span.start_s]
    return lanes


def build_leaderless_lanes(nodes: Sequence[int], start_s: float, stop_s: float) -> dict[str, list[Span]]:
    """Build lanes for a leaderless engine, in which each node is shown as its own leader."""
    return {str(node): [Span(start_s, stop_s, node)] for node in nodes}


def overlay_span(lane: list[Span], start_s: float, stop_s: float, state: int) -> list[Span]:
    """Return a copy of `lane` with the interval `[start_s, stop_s)` set to `state`."""
    spans = []
    for span in lane:
        if span.start_s < start_s:
            spans.append(Span(span.start_s, min(span.stop_s, start_s), span.leader))
        if span.stop_s > stop_s:
            spans.append(Span(max(span.start_s, stop_s), span.stop_s, span.leader))
    end_s = max((span.stop_s for span in lane), default=stop_s)
    if start_s < end_s:
        spans.append(Span(start_s, min(stop_s, end_s), state))
    return sorted(spans, key=lambda span: span.start_s)


def _find_first_request_ns(timelines: Sequence[ClientTimeline]) -> int:
    return min((time_ns - rtt_ns for timeline in timelines for time_ns, rtt_ns in timeline.replies[:1]), default=0)


_LANE_STATE_BY_FAULT = {"kill": DOWN, "stop": DOWN, "power-loss": DOWN, "pause": PAUSED}


def _overlay_fault(
    plot_data: PlotData, injected: InjectedFault, fault_ns: int, events: Sequence[Event], origin_ns: int
) -> None:
    """Mark the periods in which nodes were down or paused, which their own events cannot show."""
    state = _LANE_STATE_BY_FAULT.get(injected.fault.kind)
    if state is None:
        return
    for node in injected.fault.nodes:
        recovery_times_ns = [
            event.time_ns
            for event in events
            if event.node == node and event.time_ns > injected.done_ns and (state == PAUSED or event.event == "started")
        ]
        healed_ns = float("inf") if injected.healed_ns is None else injected.healed_ns
        lane, start_s = plot_data.lanes.get(str(node), []), (fault_ns - origin_ns) / NS_PER_S
        plot_data.lanes[str(node)] = overlay_span(
            lane, start_s, (min(recovery_times_ns, default=healed_ns) - origin_ns) / NS_PER_S, state
        )

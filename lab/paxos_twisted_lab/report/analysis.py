"""Derivation of failover breakdowns and plot data from an experiment's observations.

On a busy host, an ordinary request can take longer than a failover. The longest wait during a fault is then the wrong
one to explain, because nothing in it belongs to the election. The analysis therefore starts from the elections, and
looks for the waits that contain them. A wait that took longer is reported beside the outage, as a `LongerWait`.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from paxos_twisted.checker.failover import model
from paxos_twisted.checker.failover.breakdown import FailoverBreakdown, NoFailoverError, split_outage
from paxos_twisted.checker.failover.loaders import ClientTimeline, merge_events
from paxos_twisted.checker.failover.model import ClientOutage, Event, OutageContext
from paxos_twisted_lab.harness.faults import InjectedFault
from paxos_twisted_lab.report.model import (
    DOWN,
    PAUSED,
    Annotation,
    FaultImpact,
    LongerWait,
    PlotData,
    ReplySample,
    ScenarioResult,
    Span,
)

NS_PER_S = 1_000_000_000
NS_PER_MS = 1_000_000

OUTAGE_NS_MIN = 10 * NS_PER_MS
"""Minimum outage to break down in a cluster without elections. Shorter gaps are normal request latency."""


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
        self.events = ()
        self.impacts = []


class _FailoverWait(NamedTuple):
    """A client's wait, and the time of the election to which it is attributed, or None if there is no leader."""

    outage: ClientOutage
    election_ns: int | None


def measure_outage(impact: FaultImpact, observations: Observations) -> None:
    """Set the outage and the longer wait of a fault from which the clients have recovered."""
    longest = next(iter(_find_longest_waits(impact, observations)), None)
    if longest is None:
        return
    failover_waits = _find_failover_waits(impact, observations)
    outage = failover_waits[0].outage if failover_waits else longest
    impact.gap_ms = outage.duration_ns / NS_PER_MS
    impact.longer_wait = None
    if longest.duration_ns > outage.duration_ns:
        start_ms = (longest.start_ns - impact.injected.start_ns) / NS_PER_MS
        impact.longer_wait = LongerWait(longest.client, start_ms, longest.duration_ns / NS_PER_MS)


def analyze(observations: Observations, scenario: ScenarioResult) -> None:
    """Populate the scenario's outages, breakdowns and plot data.

    An election that is not part of an outage is broken down only if the scenario's `leader_changes` is set already.
    """
    injected_faults = [impact.injected for impact in observations.impacts]
    plot_data = PlotData(omitted_faults=len(scenario.faults) - len(observations.impacts))
    scenario.plot_data = plot_data
    scenario.breakdowns = []
    scenario.client_breakdowns = []
    fault_times_ns = []
    for impact in observations.impacts:
        measure_outage(impact, observations)
        breakdown = _add_fault_breakdown(scenario, impact, observations)
        impact.breakdown = breakdown
        # The injection is confirmed only after it has taken effect, so prefer the breakdown's estimate.
        if breakdown is not None and breakdown.fault_ms is not None:
            fault_times_ns.append(round(plot_data.outage_starts_s[-1] * NS_PER_S + breakdown.fault_ms * NS_PER_MS))
        else:
            fault_times_ns.append(impact.injected.done_ns)
    if not scenario.breakdowns:
        _add_unrelated_breakdown(scenario, observations)
    has_breakdown = bool(scenario.listed_breakdowns)
    scenario.no_breakdown_reason = "" if has_breakdown else _explain_missing_breakdown(scenario, observations)
    scenario.gap_ms = scenario.worst_ms if any(impact.served_ns is not None for impact in scenario.faults) else None
    longer_wait_ms = max((wait.duration_ms for wait in scenario.longer_waits), default=0.0)
    scenario.longer_wait_ms = longer_wait_ms if longer_wait_ms > scenario.worst_ms else None
    origin_ns = injected_faults[0].start_ns if injected_faults else _find_first_request_ns(observations.timelines)
    if scenario.breakdowns and scenario.breakdowns[0].fault_ms is not None and plot_data.outage_starts_s:
        origin_ns = round(plot_data.outage_starts_s[0] * NS_PER_S + scenario.breakdowns[0].fault_ms * NS_PER_MS)
    plot_data.outage_starts_s = [begin_s - origin_ns / NS_PER_S for begin_s in plot_data.outage_starts_s]
    for reply in plot_data.longer_waits.values():
        reply.time_s -= origin_ns / NS_PER_S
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


def _find_longest_waits(impact: FaultImpact, observations: Observations) -> list[ClientOutage]:
    """Return each client's longest wait between a fault and the recovery from it, longest first."""
    if impact.served_ns is None:
        return []
    start_ns = impact.injected.start_ns
    found = (timeline.find_longest_outage(start_ns, impact.served_ns) for timeline in observations.timelines)
    return sorted((wait for wait in found if wait is not None), key=lambda wait: -wait.duration_ns)


def _find_failover_waits(impact: FaultImpact, observations: Observations) -> list[_FailoverWait]:
    """Return each client's wait for the failover that a fault caused. The first is the outage."""
    if impact.served_ns is None:
        return []
    if observations.is_leaderless:
        waits = _find_longest_waits(impact, observations)
        return [_FailoverWait(wait, None) for wait in waits if wait.duration_ns >= OUTAGE_NS_MIN]
    start_ns = impact.injected.start_ns
    margin_ns = observations.uncertainty_ns
    elections = [
        event
        for event in observations.events
        if event.is_election_win and start_ns - margin_ns <= event.time_ns <= impact.served_ns + margin_ns
        # With uncertain clocks, the margin can reach back to the election of the leader that the fault has hit.
        if event.time_ns > start_ns or (event.node, event.rnd) != impact.previous_leader
    ]
    return _find_election_waits(elections, observations, start_ns, impact.served_ns)


def _find_election_waits(
    elections: Sequence[Event], observations: Observations, from_ns: int, until_ns: float
) -> list[_FailoverWait]:
    """Return each client's longest wait for any of `elections` that ended in `(from_ns, until_ns]`.

    The waits that contain an election come first, longest first. A quick election can also fall between two requests
    of a client, whose next request then has to find the new leader. Those requests come last, however long they took,
    because one that is slow for another reason would hide the phases of the failover.
    """

    def is_in_period(outage: ClientOutage) -> bool:
        # Of several replies that arrive at the same instant, only the first ends a wait.
        return from_ns < outage.end_ns <= until_ns and outage.duration_ns > 0

    waits_during: list[_FailoverWait] = []
    waits_after: list[_FailoverWait] = []
    for election in elections:
        for timeline in observations.timelines:
            during = timeline.find_outage_at(election.time_ns, observations.uncertainty_ns)
            after = timeline.find_next_outage(election.time_ns)
            if during is not None and is_in_period(during):
                waits_during.append(_FailoverWait(during, election.time_ns))
            elif after is not None and is_in_period(after):
                waits_after.append(_FailoverWait(after, election.time_ns))
    by_client: dict[str, _FailoverWait] = {}
    for waits in waits_during, waits_after:
        for wait in sorted(waits, key=lambda wait: -wait.outage.duration_ns):
            by_client.setdefault(wait.outage.client, wait)
    return list(by_client.values())


def _add_fault_breakdown(
    scenario: ScenarioResult, impact: FaultImpact, observations: Observations
) -> FailoverBreakdown | None:
    """Add and return the breakdown of a fault's outage, or return None if there was no failover."""
    injected = impact.injected
    fault = model.Fault(injected.start_ns, injected.done_ns, frozenset(map(int, injected.fault.nodes)))
    breakdown = _add_breakdown(scenario, _find_failover_waits(impact, observations), fault, observations)
    if breakdown is not None and (wait := impact.longer_wait):
        end_s = injected.start_ns / NS_PER_S + (wait.start_ms + wait.duration_ms) / 1000
        scenario.plot_data.longer_waits[len(scenario.breakdowns) - 1] = ReplySample(
            end_s, wait.duration_ms, wait.client
        )
    return breakdown


def _add_unrelated_breakdown(scenario: ScenarioResult, observations: Observations) -> None:
    """Break down a leader change outside the faults' outages, as when a node returns or a busy host causes one."""
    if not scenario.leader_changes:
        return
    start_ns = _find_first_request_ns(observations.timelines)
    elections = [event for event in observations.events if event.is_election_win and event.time_ns > start_ns]
    waits = _find_election_waits(elections, observations, start_ns, float("inf"))
    if breakdown := _add_breakdown(scenario, waits, None, observations):
        notes = [*breakdown.notes, "this election is not part of the outage of an injected fault"]
        scenario.breakdowns[-1] = replace(breakdown, notes=notes)


def _add_breakdown(
    scenario: ScenarioResult, waits: Sequence[_FailoverWait], fault: model.Fault | None, observations: Observations
) -> FailoverBreakdown | None:
    """Split the waits of one failover, and add them to the scenario. Return the breakdown of the first, if any."""
    if not waits or not observations.events:
        return None
    addresses = dict(observations.addresses)
    breakdowns = []
    for outage, time_ns in waits:
        context = OutageContext(outage, observations.events, fault, observations.uncertainty_ns, addresses, time_ns)
        with suppress(NoFailoverError):  # For example, the reply arrived just before the fault took effect.
            breakdowns.append(split_outage(context))
        if not breakdowns:  # Another client's wait must not pass for the outage.
            return None
    scenario.breakdowns.append(breakdowns[0])
    scenario.client_breakdowns.append(breakdowns)
    scenario.plot_data.outage_starts_s.append(waits[0].outage.start_ns / NS_PER_S)
    return breakdowns[0]


def _explain_missing_breakdown(scenario: ScenarioResult, observations: Observations) -> str:
    """Say why a scenario has no breakdown, or return "" if it has neither a fault nor a leader change."""
    impacts = observations.impacts
    has_leader_changed = scenario.leader_changes or any(impact.leader_changed for impact in impacts)
    if not impacts and not has_leader_changed:
        return ""
    if impacts and impacts[-1].served_ns is None:
        return "the clients did not recover"
    if not observations.events:
        return "no events were collected from the nodes"
    if observations.is_leaderless:
        return "no client saw a significant outage"
    start_ns = _find_first_request_ns(observations.timelines)
    if any(event.is_election_win and event.time_ns > start_ns for event in observations.events):
        return "no client waited for the election"
    if has_leader_changed:
        return "the leader changed, but the collected events do not include its election"
    return "the leader did not change"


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
        lane = plot_data.lanes.get(str(node), [])
        start_s = (fault_ns - origin_ns) / NS_PER_S
        plot_data.lanes[str(node)] = overlay_span(
            lane, start_s, (min(recovery_times_ns, default=healed_ns) - origin_ns) / NS_PER_S, state
        )

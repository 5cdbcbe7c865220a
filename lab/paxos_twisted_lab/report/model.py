"""The data model of experiment reports."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields
from typing import Any

import msgspec

from paxos_twisted.admin.consistency_check import (
    LEADERLESS_ENGINES,
    CheckResult,
    Verdict,
    overall_verdict,
    worst_verdict,
)
from paxos_twisted.checker.failover import breakdown
from paxos_twisted.checker.failover.breakdown import FailoverBreakdown
from paxos_twisted_lab.harness.faults import InjectedFault
from paxos_twisted_lab.harness.host_load import HostLoad
from paxos_twisted_lab.report.figures import FailoverFigures, OutageFigures, Spread

OK, VIOLATION, UNKNOWN, OVER_LIMIT, SKIPPED = Verdict
VERDICT_MESSAGES = {
    OK: "No requests were lost or duplicated, and all replicas agree.",
    VIOLATION: "A property was VIOLATED.",
    UNKNOWN: "Some checks were inconclusive.",
    OVER_LIMIT: "No requests were lost or duplicated, but a timing limit was exceeded.",
    SKIPPED: "Every scenario was skipped, so nothing was tested.",
}

PARTLY_CHECKED = "partly checked"
"""The wording of a verdict whose checks passed, except for some that were skipped."""

PARTLY_CHECKED_MESSAGES = {
    OK: "No check failed, but some safety checks were skipped.",
    OVER_LIMIT: "A timing limit was exceeded, and some safety checks were skipped.",
}

OVER_LIMIT_TEXTS = {
    "longest outage": str(OVER_LIMIT),
    "outage at healing": f"healing {OVER_LIMIT}",
    "leader changes": f"leader changes {OVER_LIMIT}",
    "no command was chosen twice": f"slots {OVER_LIMIT}",
    "each request used one slot": f"slots {OVER_LIMIT}",
    "longer wait": f"longer wait {OVER_LIMIT}",
}
"""The timing verdict by the first of these checks that fails. Summary tables show only the longest outage's limit."""

MEDIAN_OVER_LIMIT_TEXTS = dict.fromkeys(("median outage", "median wait"), f"median {OVER_LIMIT}")
"""The timing verdict if only a median fails. It needs no code on the dashboards, whose scenarios check no median."""

SATURATED_SUFFIX = ", host saturated"

LONGER_WAIT_NOTE = "The outage is the wait that contains the election. Another wait, without an election, took longer:"

PHASE_COLORS = {
    breakdown.BEFORE_FAULT: "#d7dce2",
    breakdown.DOWN: "#6b7280",
    breakdown.DETECT: "#c8553d",
    breakdown.ELECT: "#e9a23b",
    breakdown.PHASE1: "#7fa650",
    breakdown.FILL: "#2f8f83",
    breakdown.CLIENT_TIMEOUT: "#8e5ea2",
    breakdown.RECONNECT: "#5c8fd6",
    breakdown.FIRST_COMMIT: "#2b5c8a",
}
"""Phase colors, chosen to be distinguishable in print and with red-green color blindness."""

TOTAL = "total"

DOWN, PAUSED = -2, -3
"""Sentinel values of `Span.leader` for a node that is down or paused."""


@dataclass(frozen=True)
class LongerWait:
    """A wait during a fault that contains no election, but took longer than the failover."""

    client: str
    start_ms: float
    """The start of the wait, relative to the start of the fault's injection."""
    duration_ms: float

    def __str__(self) -> str:
        offset = f"{abs(self.start_ms):.0f} ms {'after' if self.start_ms >= 0 else 'before'} the fault"
        return f"client {self.client} waited {self.duration_ms:.0f} ms, starting {offset}"


@dataclass
class FaultImpact:
    """An injected fault and its effect on clients."""

    name: str
    """The fault's name in the catalog."""
    timestamp: str
    """The time of the injection, with its UTC offset."""
    injected: InjectedFault
    previous_leader: tuple[int, int]
    """The leader and its round before the fault."""
    is_served: bool = False
    """Whether clients were confirmed to be served before the fault was healed."""
    gap_ms: float = 0.0
    """The outage, which is one of the clients' waits for a reply between the fault and `served_ns`.

    It is the longest wait that contains an election or, if there was no election, the longest wait.
    """
    longer_wait: LongerWait | None = None
    """The longest wait in the same period, unless that is the outage."""
    served_ns: int | None = None
    """The time by which every client had been served again, or None if that has not happened."""
    heal_gap_ms: float = 0.0
    """The longest wait for a reply from healing until leadership has settled, or 0 if `is_served` is False."""
    leader_changed: bool = False
    breakdown: FailoverBreakdown | None = None
    """The phases of the outage, or None if it contains no failover or has not been analyzed."""

    @property
    def longest_wait_ms(self) -> float:
        """The longer wait if there is one, and otherwise the outage."""
        return self.longer_wait.duration_ms if self.longer_wait else self.gap_ms

    @property
    def outage_text(self) -> str:
        """The length of the outage, followed by that of the longer wait if there is one."""
        suffix = f" (longer wait: {self.longer_wait.duration_ms:.0f} ms)" if self.longer_wait else ""
        return f"{self.gap_ms:.0f} ms{suffix}"


@dataclass
class ReplySample:
    """The arrival time and latency of one reply."""

    time_s: float
    """Arrival time relative to the origin of the plot."""
    rtt_ms: float
    client: str


@dataclass
class Annotation:
    """A labeled instant in a plot."""

    time_s: float
    text: str
    ends_fault: bool = False


@dataclass
class Span:
    """An interval during which a node's view of the leader did not change."""

    start_s: float
    stop_s: float
    leader: int
    """The leader's ID, -1 if the node knew of no leader, or `DOWN` or `PAUSED`."""


@dataclass
class PlotData:
    """Input for the plots. Time 0 is the first fault or, without faults, the start of the load."""

    replies: list[ReplySample] = field(default_factory=list)
    annotations: list[Annotation] = field(default_factory=list)
    lanes: dict[str, list[Span]] = field(default_factory=dict)
    outage_starts_s: list[float] = field(default_factory=list)
    """Start time of the outage for each of the scenario's breakdowns."""
    longer_waits: dict[int, ReplySample] = field(default_factory=dict)
    """The reply that ended each `LongerWait`, by the index of the breakdown that it exceeds."""
    omitted_faults: int = 0
    """The number of faults at the start of a long run whose replies have been discarded."""


@dataclass
class ScenarioResult:
    """The results of one scenario."""

    name: str
    title: str
    verdict: Verdict = OK
    checks: list[CheckResult] = field(default_factory=list)
    clients: list[dict[str, Any]] = field(default_factory=list)
    """Latency statistics: one row per client, followed by the total."""
    skip_reason: str = ""
    """Why the scenario was skipped, or "" if it was not."""
    gap_ms: float | None = None
    """The longest outage of any fault, or None if there was no fault."""
    longer_wait_ms: float | None = None
    """The longest wait during any fault if it exceeds `gap_ms`, which is possible if it contains no election."""
    limit_ms: float | None = None
    """The limit on `gap_ms` and `longer_wait_ms`, or None if there is none."""
    leader_changes: int | None = None
    breakdowns: list[FailoverBreakdown] = field(default_factory=list)
    """The breakdown of the longest client outage for each failover in `plot_data`."""
    client_breakdowns: list[list[FailoverBreakdown]] = field(default_factory=list)
    """The breakdowns of all affected clients for each failover."""
    no_breakdown_reason: str = ""
    events: list[dict[str, Any]] = field(default_factory=list)
    """Custom events that the experiment script recorded."""
    comparison: str = ""
    """A latency comparison with the single-client scenario, or "" if there is none."""
    artifacts: dict[str, str] = field(default_factory=dict)
    """Paths of related files, by description."""
    metadata: dict[str, Any] = field(default_factory=dict)
    faults: list[FaultImpact] = field(default_factory=list)
    """The injected faults, in order."""
    counts: dict[str, int] = field(default_factory=dict)
    """Counts of requests by outcome, and of checked operations and windows."""
    reconnects: dict[str, int] = field(default_factory=dict)
    """Number of client reconnections by cause."""
    recording: str = ""
    """An HTML recording of the longest outage or of the events before a violation, or "" if there is none."""
    hosts: list[HostLoad] = field(default_factory=list)
    """The load of the machines that ran nodes or clients."""
    reactor_lag_ms: float | None = None
    """A lower bound on the longest reactor lag of any node that kept running, or None if it was not measured."""
    dashboard_url: str = ""
    """A link to the failover dashboard for the time of the scenario, or "" if there is none."""
    period_s: tuple[float, float] | None = None
    """The Unix times at which the scenario started and ended, or None if it was not published."""
    seconds: float | None = None
    plot_data: PlotData = field(default_factory=PlotData)

    @property
    def safety(self) -> Verdict:
        """The verdict of the checks that hold on a host of any speed."""
        return _combine(self._select_checks(is_timing=False))

    @property
    def safety_text(self) -> str:
        """The safety verdict in words."""
        return _describe(self._select_checks(is_timing=False))

    def _select_checks(self, *, is_timing: bool) -> list[CheckResult]:
        return [] if self.skip_reason else [check for check in self.checks if check.is_timing == is_timing]

    @property
    def timing(self) -> Verdict | None:
        """The verdict of the checks that a busy host can fail, or None if there are none."""
        checks = self._select_checks(is_timing=True)
        return _combine(checks) if checks else None

    @property
    def timing_text(self) -> str:
        """The timing verdict in words, which name the limit that was exceeded and mention a saturated host."""
        if self.timing is not OVER_LIMIT:
            return "" if self.timing is None else _describe(self._select_checks(is_timing=True))
        failed = {check.name for check in self.checks if check.verdict is OVER_LIMIT}
        texts = OVER_LIMIT_TEXTS | MEDIAN_OVER_LIMIT_TEXTS
        text = next((text for name, text in texts.items() if name in failed), str(OVER_LIMIT))
        return text + SATURATED_SUFFIX * any(host.is_saturated for host in self.hosts)

    @property
    def load_text(self) -> str:
        """A description of the hosts' load and the nodes' reactor lag, or "" if they were not measured."""
        parts = [f"{host}{' (saturated)' * host.is_saturated}" for host in self.hosts]
        if self.reactor_lag_ms is not None:
            lag = f"at least {self.reactor_lag_ms:.0f} ms" if self.reactor_lag_ms else "under 1 ms"
            parts.append(f"longest reactor lag: {lag}")
        return "; ".join(parts)

    @property
    def failovers(self) -> list[FailoverBreakdown]:
        """The breakdowns of the faults' outages in the whole run, including those that the plots omit."""
        return [impact.breakdown for impact in self.faults if impact.breakdown]

    @property
    def listed_breakdowns(self) -> list[FailoverBreakdown]:
        """The `failovers` or, if there are none, the breakdown of an election that is not part of an outage."""
        return self.failovers or self.breakdowns

    @property
    def longest_breakdown(self) -> FailoverBreakdown | None:
        """The breakdown of the outage `gap_ms`, or None if no failover caused it."""
        return next((failover for failover in self.failovers if failover.gap_ms == self.gap_ms), None)

    @property
    def timeout_share(self) -> float | None:
        """The fraction of the outage `gap_ms` that was spent waiting for timers, or None if no failover caused it."""
        longest = self.longest_breakdown
        return None if longest is None else longest.timer_share

    @property
    def longest_outage_text(self) -> str:
        """The length of the outage `gap_ms` and its share of timeouts, or "" if no outage has ended."""
        if self.gap_ms is None:
            return ""
        share = self.timeout_share
        return f"{self.gap_ms:.0f} ms" + ("" if share is None else f", {share:.0%} of it in timeouts")

    @property
    def longer_waits(self) -> list[LongerWait]:
        """The waits that took longer than their fault's outage, longest first."""
        waits = [impact.longer_wait for impact in self.faults if impact.longer_wait]
        return sorted(waits, key=lambda wait: -wait.duration_ms)

    @property
    def history_name(self) -> str:
        """The file name of the most recent history in the backend's directory."""
        return f"{self.name.replace(' ', '-')}-history.jsonl"

    @property
    def recording_name(self) -> str:
        """The file name of the recording in the report directory, or "" if there is none."""
        return f"{self.name.replace(' ', '-')}-recording.html" if self.recording else ""

    @property
    def outage_figures(self) -> list[OutageFigures]:
        """The statistics of the outages by the name of the fault, followed by the total if there are several names."""
        groups: dict[str, list[FaultImpact]] = {}
        for impact in self.faults:
            groups.setdefault(impact.name, []).append(impact)
        figures = [summarize_outages(name, groups[name]) for name in sorted(groups)]
        return [*figures, summarize_outages(TOTAL, self.faults)] if len(figures) > 1 else figures

    @property
    def failover_figures(self) -> FailoverFigures | None:
        """The statistics of the `failovers`, or None if there are none."""
        failovers = self.failovers
        return FailoverFigures.from_breakdowns(failovers) if failovers else None

    @property
    def median_outage_ms(self) -> float:
        """The median outage across all faults, or 0 if none was measured."""
        outage_ms = summarize_outages(TOTAL, self.faults).outage_ms
        return outage_ms.median if outage_ms else 0.0

    @property
    def median_wait_ms(self) -> float:
        """The median across all faults of the outage, or of the longer wait if the fault has one."""
        wait_ms = _summarize_measured(impact.longest_wait_ms for impact in self.faults)
        return wait_ms.median if wait_ms else 0.0

    @property
    def heal_gap_ms(self) -> float:
        """The longest outage at healing across all faults, or 0 if none was measured."""
        return max((impact.heal_gap_ms for impact in self.faults), default=0.0)

    @property
    def worst_ms(self) -> float:
        """The longest outage across all faults."""
        return max((impact.gap_ms for impact in self.faults), default=0.0)


@dataclass
class Report:
    """The results of one or more scenarios, and the environment in which they ran."""

    name: str
    title: str
    scenarios: list[ScenarioResult]
    environment: dict[str, str] = field(default_factory=dict)
    """Version and host information."""
    settings: str = ""
    """The contents of the cluster's configuration file."""
    dashboard_url: str = ""
    """A link to the failover dashboard for the time of all scenarios, or "" if there is none."""

    @property
    def verdict(self) -> Verdict:
        """The worst verdict of any scenario, `SKIPPED` if none ran, or `UNKNOWN` if there are none."""
        verdicts = {scenario.verdict for scenario in self.scenarios} or {UNKNOWN}
        return SKIPPED if verdicts == {SKIPPED} else worst_verdict(verdicts)

    @property
    def message(self) -> str:
        """The verdict as a sentence."""
        return format_verdict(self.verdict, self.scenarios)

    @property
    def is_leaderless(self) -> bool:
        """Whether the cluster ran a leaderless engine."""
        return self.environment.get("engine") in LEADERLESS_ENGINES

    def as_json(self) -> dict[str, Any]:
        """Return the report as a JSON-serializable dict, without per-request data."""
        scenarios = []
        for scenario in self.scenarios:
            excluded = ("checks", "faults", "plot_data", "breakdowns", "client_breakdowns", "recording")
            entry = {item.name: getattr(scenario, item.name) for item in fields(scenario) if item.name not in excluded}
            entry["safety"] = scenario.safety_text
            entry["timing"] = scenario.timing_text if scenario.timing is SKIPPED else scenario.timing
            entry["hosts"] = [{**asdict(host), "is_saturated": host.is_saturated} for host in scenario.hosts]
            entry["recording"] = scenario.recording_name
            entry["checks"] = msgspec.to_builtins(scenario.checks)
            entry["faults"] = [_fault_to_json(impact) for impact in scenario.faults]
            entry["breakdowns"] = [breakdown_to_json(failover) for failover in scenario.listed_breakdowns]
            entry["timeout_share"] = scenario.timeout_share
            entry["outage_statistics"] = msgspec.to_builtins(scenario.outage_figures)
            entry["failover_statistics"] = msgspec.to_builtins(scenario.failover_figures)
            entry["leader_timeline"] = {
                node: [asdict(span) for span in spans] for node, spans in scenario.plot_data.lanes.items()
            }
            scenarios.append(entry)
        header: Mapping[str, Any] = {"run": self.name, "verdict": self.verdict, "environment": self.environment}
        return {**header, "settings": self.settings, "dashboard_url": self.dashboard_url, "scenarios": scenarios}


def format_verdict(verdict: Verdict, scenarios: Iterable[ScenarioResult]) -> str:
    """Return the sentence for the scenarios' combined verdict. It claims no property whose check was skipped."""
    has_skipped = any(scenario.safety is not OK and not scenario.skip_reason for scenario in scenarios)
    if has_skipped and verdict in PARTLY_CHECKED_MESSAGES:
        return PARTLY_CHECKED_MESSAGES[verdict]
    return VERDICT_MESSAGES[verdict]


def summarize_outages(name: str, impacts: Sequence[FaultImpact]) -> OutageFigures:
    """Return the statistics of a group of faults."""
    outage_ms = _summarize_measured(impact.gap_ms for impact in impacts)
    return OutageFigures(name, len(impacts), outage_ms, sum(impact.leader_changed for impact in impacts))


def _summarize_measured(waits_ms: Iterable[float]) -> Spread | None:
    # A wait is 0 if no client was waiting, or if the run ended before the clients recovered. Counting it would make the
    # median look better.
    measured_ms = [wait_ms for wait_ms in waits_ms if wait_ms]
    return Spread.from_samples(measured_ms) if measured_ms else None


def _combine(checks: Sequence[CheckResult]) -> Verdict:
    """Return the worst verdict of the checks. It is `OK` only if all of them ran, and otherwise `SKIPPED`."""
    verdict = overall_verdict(checks)
    return SKIPPED if verdict is OK and {check.verdict for check in checks} != {OK} else verdict


def _describe(checks: Sequence[CheckResult]) -> str:
    verdict = _combine(checks)
    return PARTLY_CHECKED if verdict is SKIPPED and any(check.verdict is OK for check in checks) else str(verdict)


def _fault_to_json(impact: FaultImpact) -> dict[str, Any]:
    entry: dict[str, Any] = msgspec.to_builtins(impact)
    del entry["breakdown"]  # The scenario lists the breakdowns.
    return entry


def breakdown_to_json(failover: FailoverBreakdown) -> dict[str, Any]:
    """Return a breakdown and its derived totals as a JSON-serializable dict."""
    return {
        **asdict(failover),
        "phases_ms": {phase: round(ms, 3) for phase, ms in failover.phases_ms.items()},
        "timers_ms": {timer: round(ms, 3) for timer, ms in failover.timers_ms.items()},
        "timer_share": failover.timer_share,
    }

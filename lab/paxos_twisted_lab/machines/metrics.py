"""The progress and results of failover scenarios as metrics, so that dashboards show the report's figures."""

from typing import Final

from prometheus_client import CollectorRegistry, generate_latest

from paxos_twisted.admin.consistency_check import Verdict
from paxos_twisted.checker.failover.breakdown import PHASES
from paxos_twisted.observability.metrics.metric_types import Collector, MetricGroup, NodeLabels, gauge
from paxos_twisted_lab.experiments.crash_tests import SCENARIOS
from paxos_twisted_lab.report.model import OVER_LIMIT_TEXTS, PARTLY_CHECKED, SATURATED_SUFFIX, ScenarioResult

RUNNING, FAULT_ACTIVE = 1, 2
"""Values of `paxos_scenario_state`."""

_OVER_LIMIT_VARIANTS: Final = [text + suffix for text in OVER_LIMIT_TEXTS.values() for suffix in ("", SATURATED_SUFFIX)]

VERDICT_CODES: Final = {
    text: code for code, text in enumerate(dict.fromkeys([*map(str, Verdict), *_OVER_LIMIT_VARIANTS, PARTLY_CHECKED]))
}
"""The value of the verdict metrics for each verdict, as the report words it."""

Key = tuple[str, ...]
Values = dict[Key, float]

_LABELS: Final[dict[str, tuple[str, ...]]] = {"run": (), "number": (), "scenario": ()}


def make_key(run: str, name: str) -> Key:
    """Return a scenario's label values. The number makes its series sort in execution order."""
    return run, f"{list(SCENARIOS).index(name) + 1:02}", name


class _RenderedGroup(MetricGroup):
    def __init__(self) -> None:
        super().__init__(NodeLabels())

    def render(self) -> bytes:
        """Return the metrics in the Prometheus text format."""
        registry = CollectorRegistry()
        registry.register(Collector(self))
        return generate_latest(registry)


class ProgressMetrics(_RenderedGroup):
    """The scenario that is running."""

    state: Values = gauge("paxos_scenario_state", "1 while the scenario runs, or 2 during its fault.", **_LABELS)


class ResultMetrics(_RenderedGroup):
    """The results of the scenarios that have ended. A figure that the report omits has no series."""

    start: Values = gauge("paxos_scenario_start_timestamp_seconds", "Start of the scenario.", **_LABELS)
    end: Values = gauge("paxos_scenario_end_timestamp_seconds", "End of the scenario.", **_LABELS)
    safety: Values = gauge("paxos_scenario_safety_verdict", "Code of the safety verdict.", **_LABELS)
    timing: Values = gauge("paxos_scenario_timing_verdict", "Code of the timing verdict.", **_LABELS)
    outage: Values = gauge("paxos_scenario_outage_seconds", "Longest outage of any of the faults.", **_LABELS)
    limit: Values = gauge("paxos_scenario_outage_limit_seconds", "Limit on the longest outage.", **_LABELS)
    phase: Values = gauge("paxos_scenario_phase_seconds", "Phases of the longest outage.", **_LABELS, phase=PHASES)
    leader_changes: Values = gauge("paxos_scenario_leader_changes", "Number of leader changes.", **_LABELS)
    host_cpu: Values = gauge("paxos_scenario_host_cpu_ratio", "CPU utilization of the busiest host.", **_LABELS)

    def record(self, run: str, scenario: ScenarioResult) -> None:
        """Add the result of a scenario that has a period."""
        assert scenario.period_s is not None
        key = make_key(run, scenario.name)
        self.start[key], self.end[key] = scenario.period_s
        for values, value in (
            (self.safety, VERDICT_CODES[scenario.safety_text]),
            (self.timing, VERDICT_CODES.get(scenario.timing_text)),
            (self.outage, None if scenario.gap_ms is None else scenario.gap_ms / 1000),
            (self.limit, None if scenario.limit_ms is None else scenario.limit_ms / 1000),
            (self.leader_changes, scenario.leader_changes),
            (self.host_cpu, max((host.cpu_share for host in scenario.hosts), default=None)),
        ):
            if value is not None:
                values[key] = value
        if breakdown := scenario.longest_breakdown:
            self.phase.update({(*key, phase): ms / 1000 for phase, ms in breakdown.phases_ms.items()})

"""Rendering of a report as Markdown."""

from paxos_twisted.admin.consistency_check import VERDICT_SYMBOLS
from paxos_twisted.checker.failover.breakdown import PHASE_LABELS, PHASES, FailoverBreakdown
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted_lab.report.model import VERDICT_MESSAGES, Report, ScenarioResult


def render_markdown(report: Report) -> str:
    """Render the complete Markdown document."""
    lines = [f"# {report.title}", "", f"**{VERDICT_MESSAGES[report.verdict]}**", ""]
    lines += [
        "| scenario | verdict | longest outage | in timeouts |" + " leader changes |" * (not report.is_leaderless)
    ]
    lines += ["| --- | --- | --- | --- |" + " --- |" * (not report.is_leaderless)]
    for scenario in report.scenarios:
        gap = "" if scenario.gap_ms is None else f"{scenario.gap_ms:.0f} ms"
        share = "" if scenario.timeout_share is None else f"{scenario.timeout_share:.0%}"
        changes = "" if scenario.leader_changes is None else scenario.leader_changes
        lines.append(
            f"| [{scenario.name}](#{scenario.name}) | {VERDICT_SYMBOLS[scenario.verdict]} {scenario.verdict} "
            f"| {gap} | {share} |" + f" {changes} |" * (not report.is_leaderless)
        )
    for scenario in report.scenarios:
        lines += _render_scenario(scenario)
    if report.environment:
        lines += ["", "## Environment", "", "| | |", "| --- | --- |"]
        lines += [f"| {name} | {value} |" for name, value in report.environment.items()]
    if report.settings:
        lines += ["", "## Settings", "", "```yaml", report.settings.rstrip("\n"), "```"]
    return escape_control_chars("\n".join(lines), keep="\n") + "\n"


def _render_scenario(scenario: ScenarioResult) -> list[str]:
    lines = ["", f"## {scenario.name}", "", f"{scenario.title}.", ""]
    lines += [
        f"- {VERDICT_SYMBOLS[check.verdict]} {check.name}" + (f": {check.text}" if check.text else "")
        for check in scenario.checks
    ]
    if scenario.recording:
        lines += ["", f"[Recording]({scenario.recording_name})"]
    if scenario.breakdowns:
        lines += ["", *_render_phase_table(scenario.breakdowns)]
    if scenario.clients:
        lines += ["", "| client | completed | mean | min | max | median | std dev | p99 | longest outage |"]
        lines += ["| --- |" + " --- |" * 8]
        for row in scenario.clients:
            times = " | ".join(f"{row[key]:.2f}" for key in ("mean", "min", "max", "median", "stdev", "p99", "gap_ms"))
            lines.append(f"| {row['client']} | {row['count']} | {times} |")
        lines += ["", "Round-trip times in milliseconds; sample standard deviation (n-1)."]
        if scenario.comparison:
            lines += ["", scenario.comparison]
    if scenario.artifacts:
        lines += ["", "Raw files: " + ", ".join(f"[{name}]({path})" for name, path in scenario.artifacts.items())]
    return lines


def _render_phase_table(breakdowns: list[FailoverBreakdown]) -> list[str]:
    """Render a table with one row per failover and one column per phase."""
    lines = ["| outage | " + " | ".join(PHASE_LABELS[phase] for phase in PHASES) + " | other | in timeouts |"]
    lines += ["| --- |" + " --- |" * (len(PHASES) + 2)]
    for breakdown in breakdowns:
        phases = breakdown.phases_ms
        cells = [f"{breakdown.gap_ms:.1f} ms", *(f"{phases[phase]:.1f}" for phase in PHASES)]
        cells += [f"{breakdown.remainder_ms:.1f}", f"{breakdown.timer_share:.0%}"]
        lines.append("| " + " | ".join(cells) + " |")
    return lines

"""Rendering of a report as Markdown."""

from paxos_twisted.admin.consistency_check import VERDICT_SYMBOLS
from paxos_twisted.checker.failover.breakdown import PHASE_LABELS, PHASES, FailoverBreakdown
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted_lab.report.model import LONGER_WAIT_NOTE, MAX_GAP_NOTE, Report, ScenarioResult


def render_markdown(report: Report) -> str:
    """Render the complete Markdown document."""
    lines = [f"# {report.title}", "", f"**{report.message}**", ""]
    if report.dashboard_url:
        lines += [f"[The whole test on the failover dashboard]({report.dashboard_url})", ""]
    columns = ["scenario", "safety", "timing", "outage", "limit", "in timeouts", "leader changes"]
    columns = columns[:-1] if report.is_leaderless else columns
    lines += [_render_row(columns), _render_row(["---"] * len(columns))]
    for scenario in report.scenarios:
        cells = [
            f"[{scenario.name}](#{scenario.name})",
            f"{VERDICT_SYMBOLS[scenario.safety]} {scenario.safety_text}",
            "" if scenario.timing is None else f"{VERDICT_SYMBOLS[scenario.timing]} {scenario.timing_text}",
            _render_outage(scenario),
            "" if scenario.limit_ms is None else f"{scenario.limit_ms:.0f} ms",
            "" if scenario.timeout_share is None else f"{scenario.timeout_share:.0%}",
            "" if scenario.leader_changes is None else str(scenario.leader_changes),
        ]
        lines.append(_render_row(cells[: len(columns)]))
    for scenario in report.scenarios:
        lines += _render_scenario(scenario)
    if report.environment:
        lines += ["", "## Environment", "", "| | |", "| --- | --- |"]
        lines += [f"| {name} | {value} |" for name, value in report.environment.items()]
    if report.settings:
        lines += ["", "## Settings", "", "```yaml", report.settings.rstrip("\n"), "```"]
    return escape_control_chars("\n".join(lines), keep="\n") + "\n"


def _render_outage(scenario: ScenarioResult) -> str:
    if scenario.gap_ms is None:
        return ""
    suffix = "" if scenario.longer_wait_ms is None else f" (longer wait: {scenario.longer_wait_ms:.0f} ms)"
    return f"{scenario.gap_ms:.0f} ms{suffix}"


def _render_scenario(scenario: ScenarioResult) -> list[str]:
    lines = ["", f"## {scenario.name}", "", f"{scenario.title}.", ""]
    if scenario.skip_reason:
        return [*lines, f"Skipped: {scenario.skip_reason}."]
    for heading, is_timing in ("Safety", False), ("Timing", True):
        if checks := [check for check in scenario.checks if check.is_timing == is_timing]:
            lines += [f"{heading}:", ""]
            for check in checks:
                lines.append(f"- {VERDICT_SYMBOLS[check.verdict]} {check.name}" + (check.text and f": {check.text}"))
            lines.append("")
    lines = [*lines, f"Load of {scenario.load_text}."] if scenario.load_text else lines[:-1]
    if scenario.dashboard_url:
        lines += ["", f"[Dashboard]({scenario.dashboard_url})"]
    if scenario.recording:
        lines += ["", f"[Recording]({scenario.recording_name})"]
    if scenario.breakdowns:
        lines += ["", *_render_phase_table(scenario.breakdowns)]
        if len(scenario.breakdowns) == 1 and (notes := scenario.breakdowns[0].notes):
            lines += ["", f"Note: {'; '.join(notes)}."]
    elif scenario.no_breakdown_reason:
        lines += ["", f"No failover breakdown is available ({scenario.no_breakdown_reason})."]
    if scenario.longer_waits:
        lines += ["", LONGER_WAIT_NOTE, "", *(f"- {wait}" for wait in scenario.longer_waits)]
    if scenario.clients:
        lines += ["", "| client | completed | mean | min | max | median | std dev | p99 | max gap |"]
        lines += ["| --- |" + " --- |" * 8]
        for row in scenario.clients:
            times = " | ".join(f"{row[key]:.2f}" for key in ("mean", "min", "max", "median", "stdev", "p99", "gap_ms"))
            lines.append(f"| {row['client']} | {row['count']} | {times} |")
        lines += ["", "Round-trip times in milliseconds; sample standard deviation (n-1). " + MAX_GAP_NOTE]
        if scenario.comparison:
            lines += ["", scenario.comparison]
    if scenario.artifacts:
        lines += ["", "Raw files: " + ", ".join(f"[{name}]({path})" for name, path in scenario.artifacts.items())]
    return lines


def _render_phase_table(breakdowns: list[FailoverBreakdown]) -> list[str]:
    """Render a table with one row per failover and one column per phase."""
    columns = ["outage", *(PHASE_LABELS[phase] for phase in PHASES), "in timeouts", "timeouts (ms)"]
    lines = [_render_row(columns), _render_row(["---"] * len(columns))]
    for breakdown in breakdowns:
        phases = (f"{ms:.1f}" for ms in breakdown.phases_ms.values())
        timers = "; ".join(f"{timer} {ms:.1f}" for timer, ms in breakdown.timers_ms.items())
        lines.append(_render_row([f"{breakdown.gap_ms:.1f} ms", *phases, f"{breakdown.timer_share:.0%}", timers]))
    return lines


def _render_row(cells: list[str]) -> str:
    return f"| {' | '.join(cells)} |"

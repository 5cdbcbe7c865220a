"""Rendering of a report as Markdown.

Names, titles and the details of checks can contain a user's text, so every string of a report passes through `_escape`
or `_render_code_block`.
"""

import re
from typing import Final
from urllib.parse import quote

from paxos_twisted.admin.consistency_check import VERDICT_SYMBOLS
from paxos_twisted.checker.failover.breakdown import PHASE_LABELS, PHASES, FailoverBreakdown
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted_lab.report.model import LONGER_WAIT_NOTE, Report, ScenarioResult
from paxos_twisted_lab.report.tables import TextTable, make_latency_table, make_report_tables

_MARKUP: Final = re.compile(
    r"[\\`*\[\]<|~$#]"
    r"|&(?=#?\w+;)"  # An entity.
    r"|(?<![^\W_])_|_(?![^\W_])"  # An underscore within a word is never emphasis.
    r"|^[-+=>]"  # The start of a list, a rule or a quotation.
)
_LIST_NUMBER: Final = re.compile(r"^(\d+)(?=[.)](?: |$))")


def render_markdown(report: Report) -> str:
    """Render the complete Markdown document."""
    lines = [f"# {_escape(report.title)}", "", f"**{_escape(report.message)}**", ""]
    if report.dashboard_url:
        lines += [_render_link("The whole test on the failover dashboard", report.dashboard_url), ""]
    columns = ["scenario", "safety", "timing", "longest outage", "its limit", "its share in timeouts", "leader changes"]
    columns = columns[:-1] if report.is_leaderless else columns
    lines += [_render_row(columns), _render_row(["---"] * len(columns))]
    for scenario in report.scenarios:
        cells = [
            _render_link(scenario.name, f"#{quote(scenario.name)}"),
            f"{VERDICT_SYMBOLS[scenario.safety]} {scenario.safety_text}",
            "" if scenario.timing is None else f"{VERDICT_SYMBOLS[scenario.timing]} {scenario.timing_text}",
            _render_outage(scenario),
            "" if scenario.limit_ms is None else f"{scenario.limit_ms:.0f} ms",
            "" if scenario.timeout_share is None else f"{scenario.timeout_share:.0%}",
            "" if scenario.leader_changes is None else str(scenario.leader_changes),
        ]
        lines.append(_render_row(cells[: len(columns)]))
    for scenario in report.scenarios:
        lines += _render_scenario(scenario, is_leaderless=report.is_leaderless)
    if report.environment:
        lines += ["", "## Environment", "", "| | |", "| --- | --- |"]
        lines += [_render_row([_escape(name), _escape(value)]) for name, value in report.environment.items()]
    if report.settings:
        lines += ["", "## Settings", "", *_render_code_block(report.settings, "yaml")]
    return escape_control_chars("\n".join(lines), keep="\n") + "\n"


def _render_outage(scenario: ScenarioResult) -> str:
    if scenario.gap_ms is None:
        return ""
    suffix = "" if scenario.longer_wait_ms is None else f" (longer wait: {scenario.longer_wait_ms:.0f} ms)"
    return f"{scenario.gap_ms:.0f} ms{suffix}"


def _render_scenario(scenario: ScenarioResult, *, is_leaderless: bool) -> list[str]:
    lines = ["", f"## {_escape(scenario.name)}", "", _escape(f"{scenario.title}."), ""]
    if scenario.skip_reason:
        return [*lines, f"Skipped: {_escape(scenario.skip_reason)}."]
    for heading, is_timing in ("Safety", False), ("Timing", True):
        if checks := [check for check in scenario.checks if check.is_timing == is_timing]:
            lines += [f"{heading}:", ""]
            for check in checks:
                summary, _, details = check.text.partition("\n")
                item = f"- {VERDICT_SYMBOLS[check.verdict]} {_escape(check.name)}"
                lines.append(item + (check.text and f": {_escape(summary)}"))
                if details:
                    lines += [f"  {line}" for line in _render_code_block(details)]
            lines.append("")
    lines = [*lines, f"Load of {_escape(scenario.load_text)}."] if scenario.load_text else lines[:-1]
    if scenario.dashboard_url:
        lines += ["", _render_link("Dashboard", scenario.dashboard_url)]
    if scenario.recording:
        lines += ["", _render_link("Recording", quote(scenario.recording_name))]
    for table in make_report_tables(scenario, is_leaderless=is_leaderless):
        lines += ["", *_render_table(table)]
    if breakdowns := scenario.listed_breakdowns:
        lines += ["", *_render_breakdowns(breakdowns)]
        if len(breakdowns) == 1 and (notes := breakdowns[0].notes):
            lines += ["", f"Note: {_escape('; '.join(notes))}."]
    elif scenario.no_breakdown_reason:
        lines += ["", f"No failover breakdown is available ({_escape(scenario.no_breakdown_reason)})."]
    if scenario.longer_waits:
        lines += ["", LONGER_WAIT_NOTE, "", *(f"- {_escape(str(wait))}" for wait in scenario.longer_waits)]
    if scenario.clients:
        lines += ["", *_render_table(make_latency_table(scenario))]
        if scenario.comparison:
            lines += ["", _escape(scenario.comparison)]
    if scenario.artifacts:
        links = (_render_link(name, quote(path)) for name, path in scenario.artifacts.items())
        lines += ["", f"Raw files: {', '.join(links)}"]
    return lines


def _render_table(table: TextTable) -> list[str]:
    lines = [_render_row(table.columns), _render_row(["---"] * len(table.columns))]
    lines += [_render_row([_escape(name), *figures]) for name, *figures in table.rows]
    return [*lines, "", table.note] if table.note else lines


def _render_breakdowns(breakdowns: list[FailoverBreakdown]) -> list[str]:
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


def _render_link(text: str, url: str) -> str:
    # Spaces and parentheses would end the destination, and a vertical bar would end a table's cell.
    return f"[{_escape(text)}]({quote(url, safe=':/?#@!$&*+,;=%')})"


def _render_code_block(text: str, language: str = "") -> list[str]:
    """Return the lines of a code block, with a fence that the text cannot close."""
    fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", text))])
    return [fence + language, *text.rstrip("\n").split("\n"), fence]


def _escape(text: str) -> str:
    """Return one line of Markdown that renders as `text`, without its leading and trailing spaces."""
    return _LIST_NUMBER.sub(r"\1\\", _MARKUP.sub(r"\\\g<0>", escape_control_chars(text).strip()))

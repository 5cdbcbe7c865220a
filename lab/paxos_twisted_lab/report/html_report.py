"""Rendering of a report as a self-contained, printable HTML page."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final

from paxos_twisted.admin.consistency_check import VERDICT_SYMBOLS
from paxos_twisted.checker.failover.breakdown import PHASE_LABELS, PHASES, FailoverBreakdown
from paxos_twisted.common.sanitize import escape_html
from paxos_twisted_lab.report.model import (
    MISSED,
    OK,
    PHASE_COLORS,
    SKIPPED,
    UNKNOWN,
    VERDICT_MESSAGES,
    VIOLATION,
    Report,
    ScenarioResult,
)

STYLE: Final = (Path(__file__).parent / "html_report.css").read_text("utf-8")

VERDICT_CLASSES: Final = {OK: "good", VIOLATION: "bad", UNKNOWN: "odd", MISSED: "late", SKIPPED: "none"}

LISTED_CLIENTS_MAX: Final = 6
"""Maximum number of clients whose outages are listed individually."""

NO_PLOTS_NOTICE: Final = "Plots require matplotlib. Run <code>pip install '.[report]'</code> in the repository."


def render_html(report: Report) -> str:
    """Render the complete HTML document."""
    has_plots = _import_plots() is not None
    body = [
        _render_header(report),
        _render_summary(report),
        "" if has_plots else f'<p class="note">{NO_PLOTS_NOTICE}</p>',
        *(_render_scenario(scenario, report.is_leaderless) for scenario in report.scenarios),
        _render_environment(report),
        _render_guide(report),
    ]
    title = escape_html(report.title)
    return (
        '<!doctype html>\n<html lang="en"><head><meta charset="utf-8">\n'
        f'<title>{title}</title>\n<meta name="viewport" content="width=device-width">\n'
        f"<style>\n{STYLE}{_render_phase_colors()}</style></head>\n<body><main>\n"
        + "\n".join(body)
        + "\n</main></body></html>\n"
    )


def _import_plots() -> Any:
    """Import the plotting module, or return None if matplotlib is not installed."""
    try:
        from paxos_twisted_lab.report import plots  # noqa: PLC0415 - an optional extra
    except ImportError:
        return None
    return plots


def _render_phase_colors() -> str:
    return "".join(f".{phase}{{--c:{color}}}\n" for phase, color in PHASE_COLORS.items())


def _render_header(report: Report) -> str:
    count = len(report.scenarios)
    passed = sum(scenario.verdict in (OK, MISSED) for scenario in report.scenarios)
    skipped = sum(scenario.verdict == SKIPPED for scenario in report.scenarios)
    summary = f"{passed} of {count - skipped} scenarios passed all correctness checks"
    if skipped:
        summary += f"; {skipped} skipped"
    summary = f"<p>{summary}.</p>" if count > 1 else ""
    return (
        f'<header class="{VERDICT_CLASSES[report.verdict]}"><p class="kind">Paxos-Twisted</p>'
        f"<h1>{escape_html(report.title)}</h1>"
        f'<p class="verdict"><b>{VERDICT_SYMBOLS[report.verdict]}</b> '
        f"{VERDICT_MESSAGES[report.verdict]}</p>{summary}</header>"
    )


def _render_summary(report: Report) -> str:
    rows = "".join(_render_summary_row(scenario, report.is_leaderless) for scenario in report.scenarios)
    header = "<th>scenario</th><th></th><th class=n>longest outage</th><th class=wide>breakdown</th>"
    header += "<th class=n>timeouts</th>" + "<th class=n>leader changes</th>" * (not report.is_leaderless)
    table = f"<table><thead><tr>{header}</tr></thead><tbody>{rows}</tbody></table>"
    return f'<section class="summary">{table}{_render_legend(report)}</section>'


def _render_summary_row(scenario: ScenarioResult, is_leaderless: bool) -> str:
    bar = ""
    if scenario.breakdowns:
        longest = max(scenario.breakdowns, key=lambda breakdown: breakdown.gap_ms)
        bar = _render_bar(longest)
    gap = "" if scenario.gap_ms is None else f"{scenario.gap_ms:,.0f} ms"
    share = f"{scenario.timeout_share:.0%}" if scenario.timeout_share is not None and scenario.breakdowns else ""
    changes = "" if scenario.leader_changes is None else str(scenario.leader_changes)
    return (
        f'<tr class="{VERDICT_CLASSES[scenario.verdict]}">'
        f'<td><a href="#{escape_html(scenario.name)}">{escape_html(scenario.name)}</a></td>'
        f'<td class="mark" title="{scenario.verdict}">{VERDICT_SYMBOLS[scenario.verdict]}</td><td class=n>{gap}</td>'
        f"<td class=wide>{bar}</td><td class=n>{share}</td>"
        + f"<td class=n>{changes}</td>" * (not is_leaderless)
        + "</tr>"
    )


def _render_bar(breakdown: FailoverBreakdown) -> str:
    """Render an outage as a stacked bar, with hatching for time spent waiting for timers."""
    segments = "".join(
        f'<i class="{segment.phase}{" timer" if segment.timer else ""}" style="flex-grow:{segment.duration_ms:.4f}" '
        f'title="{escape_html(PHASE_LABELS[segment.phase])}: {segment.duration_ms:.1f} ms – '
        f'{escape_html(segment.text)}"></i>'
        for segment in breakdown.segments
    )
    return f'<span class="strip">{segments}</span>'


def _render_legend(report: Report) -> str:
    entries = "".join(
        f'<span><i class="{phase}"></i>{PHASE_LABELS[phase]}</span>' for phase, _ in _describe_phases(report)
    )
    return f'<p class="legend">{entries}<span><i class="hatched"></i>waiting for a timer</span></p>'


def _render_scenario(scenario: ScenarioResult, is_leaderless: bool) -> str:
    parts = [
        f'<section class="scenario" id="{escape_html(scenario.name)}">'
        f'<h2><span class="mark {VERDICT_CLASSES[scenario.verdict]}">'
        f"{VERDICT_SYMBOLS[scenario.verdict]}</span>{escape_html(scenario.title)}</h2>",
        _render_checks(scenario),
        _render_recording_link(scenario),
        _render_figures(scenario, is_leaderless),
        _render_breakdowns(scenario),
        _render_clients(scenario),
        _render_artifacts(scenario),
        "</section>",
    ]
    return "\n".join(part for part in parts if part)


def _render_checks(scenario: ScenarioResult) -> str:
    items = "".join(
        f'<li class="{VERDICT_CLASSES[check.verdict]}"><b>{VERDICT_SYMBOLS[check.verdict]}</b>'
        f"<span>{escape_html(check.name)}"
        + (f"<small>{escape_html(check.text)}</small>" if check.text else "")
        + "</span></li>"
        for check in scenario.checks
    )
    return f'<ul class="checks">{items}</ul>'


def _render_recording_link(scenario: ScenarioResult) -> str:
    if not scenario.recording:
        return ""
    label = "the events before the violation" if scenario.verdict == VIOLATION else "the longest outage"
    return (
        f'<p class="recording"><a href="{escape_html(scenario.recording_name)}">▶ Play {label}</a>, '
        "message by message.</p>"
    )


def _render_figures(scenario: ScenarioResult, is_leaderless: bool) -> str:
    plots = _import_plots()
    if plots is None or not scenario.plot_data.replies:
        return ""
    figures = []
    lanes = "node availability" if is_leaderless else "each node's view of the leader (thick: leader, thin: follower)"
    if len(scenario.breakdowns) > 3:
        figures.append(
            _render_figure(
                plots.plot_breakdowns(scenario.breakdowns), "The longest client outage of each failover, by phase."
            )
        )
        order = sorted(range(len(scenario.breakdowns)), key=lambda index: scenario.breakdowns[index].gap_ms)
        selected = [(order[len(order) // 2], "The median failover"), (order[-1], "The worst failover")]
    else:
        selected = [(index, "The failover") for index in range(len(scenario.breakdowns))]
    for index, name in selected:
        breakdown = scenario.breakdowns[index]
        text = f"{name}: the replies around it (the line before each dot shows its latency), the phases of the "
        text += f"longest outage, and {lanes}."
        if breakdown.notes:
            text += " Note: " + "; ".join(breakdown.notes) + "."
        figures.append(_render_figure(plots.plot_failover(scenario, index), text))
    if len(scenario.breakdowns) <= 3:
        figures.append(_render_figure(plots.plot_latency(scenario), "Request latency over the whole run."))
        if any(scenario.plot_data.lanes.values()):
            text = "Node availability" if is_leaderless else "Each node's view of the leader"
            figures.append(_render_figure(plots.plot_leadership(scenario), f"{text}. Black: down. Hatched: paused."))
    return "\n".join(figures)


def _render_figure(svg: str, text: str) -> str:
    return f"<figure>{svg}<figcaption>{escape_html(text)}</figcaption></figure>"


def _render_breakdowns(scenario: ScenarioResult) -> str:
    if not scenario.breakdowns:
        reason = f" ({escape_html(scenario.no_breakdown_reason)})" if scenario.no_breakdown_reason else ""
        if not scenario.faults or scenario.verdict == SKIPPED:
            return ""
        return f'<p class="note">No failover breakdown is available{reason}.</p>'
    if len(scenario.breakdowns) > 3:
        return _render_phase_table(scenario.breakdowns)
    return "\n".join(
        _render_segment_table(breakdown, client_breakdowns)
        for breakdown, client_breakdowns in zip(
            scenario.breakdowns, scenario.client_breakdowns or [[]] * len(scenario.breakdowns), strict=True
        )
    )


def _render_segment_table(breakdown: FailoverBreakdown, client_breakdowns: Sequence[FailoverBreakdown]) -> str:
    rows = "".join(
        f'<tr><td><i class="dot {segment.phase}"></i>{PHASE_LABELS[segment.phase]}</td>'
        f"<td>{escape_html(segment.text)}</td>"
        f"<td class=n>{segment.start_ms:,.1f}</td><td class=n>{segment.duration_ms:,.1f}</td>"
        f"<td>{escape_html(segment.timer)}</td></tr>"
        for segment in breakdown.segments
        if segment.duration_ms >= 0.05
    )
    timers = "; ".join(f"{escape_html(timer)} {ms:,.0f} ms" for timer, ms in breakdown.timers_ms.items())
    timer_summary = f"<b>{breakdown.timer_share:.0%}</b> of the outage was spent in timeouts" + (
        f": {timers}." if timers else "."
    )
    takeover = f"Node {breakdown.new_leader} took over"
    if breakdown.old_leader is not None and breakdown.old_leader != breakdown.new_leader:
        takeover += f" from node {breakdown.old_leader}"
    campaigns = f"{breakdown.attempts} campaign{'s' * (breakdown.attempts != 1)}"
    total = f"<tr class=total><td>total</td><td></td><td></td><td class=n>{breakdown.gap_ms:,.1f}</td><td></td></tr>"
    text = f"{takeover} in round {breakdown.rnd} after {campaigns}. {timer_summary}"
    if breakdown.rnd is None:
        text = timer_summary  # Leaderless engines have no election.
    if breakdown.uncertainty_ms >= 0.1:
        text += f" Timestamps from different hosts are accurate to ± {breakdown.uncertainty_ms:.1f} ms."
    if len(client_breakdowns) > LISTED_CLIENTS_MAX:
        text += (
            f" {len(client_breakdowns)} clients waited "
            f"{client_breakdowns[-1].gap_ms:,.1f} to {client_breakdowns[0].gap_ms:,.1f} ms."
        )
    elif len(client_breakdowns) > 1:
        outages = ", ".join(f"client {item.client} {item.gap_ms:,.1f} ms" for item in client_breakdowns)
        text += f" All clients: {escape_html(outages)}."
    header = "<th>phase</th><th>description</th><th class=n>start, ms</th><th class=n>duration, ms</th><th>timer</th>"
    return f"<p>{text}</p><table class=parts><thead><tr>{header}</tr></thead><tbody>{rows}{total}</tbody></table>"


def _render_phase_table(breakdowns: Sequence[FailoverBreakdown]) -> str:
    """Render the minimum, median and maximum duration of each phase across failovers."""
    header = "".join(f'<th class=n><i class="dot {phase}"></i>{PHASE_LABELS[phase]}</th>' for phase in PHASES)
    rows = []
    for name, rank in (("min", 0.0), ("median", 0.5), ("max", 1.0)):
        cells = "".join(
            f"<td class=n>{_quantile(sorted(item.phases_ms[phase] for item in breakdowns), rank):,.1f}</td>"
            for phase in PHASES
        )
        gap = _quantile(sorted(item.gap_ms for item in breakdowns), rank)
        share = _quantile(sorted(item.timer_share for item in breakdowns), rank)
        rows.append(f"<tr><td>{name}</td>{cells}<td class=n><b>{gap:,.1f}</b></td><td class=n>{share:.0%}</td></tr>")
    return (
        f"<p>{len(breakdowns)} failovers. Each column is computed independently, so rows do not add up.</p>"
        f"<table class=parts><thead><tr><th>ms</th>{header}<th class=n>outage</th>"
        "<th class=n>timeouts</th></tr></thead>"
        f"<tbody>{''.join(rows)}</tbody></table>"
    )


def _quantile(ordered: Sequence[float], rank: float) -> float:
    return ordered[round(rank * (len(ordered) - 1))]


def _render_clients(scenario: ScenarioResult) -> str:
    if not scenario.clients:
        return ""
    columns = ("mean", "min", "max", "median", "stdev", "p99", "gap_ms")
    names = ("mean", "min", "max", "median", "std dev", "p99", "longest outage")
    header = "<th>client</th><th class=n>completed</th>" + "".join(f"<th class=n>{name}</th>" for name in names)
    rows = "".join(
        f"<tr><td>{escape_html(str(row['client']))}</td><td class=n>{row['count']:,}</td>"
        + "".join(f"<td class=n>{row[key]:,.2f}</td>" for key in columns)
        + "</tr>"
        for row in scenario.clients
    )
    note = "Round-trip times in milliseconds, retries included; sample standard deviation (n-1)."
    table = f"<table class=clients><thead><tr>{header}</tr></thead><tbody>{rows}</tbody></table>"
    compared = f"<p>{escape_html(scenario.comparison)}</p>" if scenario.comparison else ""
    return f"{table}{compared}<p class=small>{note}</p>"


def _render_artifacts(scenario: ScenarioResult) -> str:
    if not scenario.artifacts:
        return ""
    links = ", ".join(
        f'<a href="{escape_html(path)}">{escape_html(name)}</a>' for name, path in scenario.artifacts.items()
    )
    return f'<p class="small">Raw files: {links}</p>'


def _render_environment(report: Report) -> str:
    parts = []
    if report.environment:
        rows = "".join(
            f"<tr><th>{escape_html(name)}</th><td>{escape_html(value)}</td></tr>"
            for name, value in report.environment.items()
        )
        parts.append(f"<h2>Environment</h2><table class=facts>{rows}</table>")
    if report.settings:
        settings = escape_html(report.settings, keep="\n")
        parts.append(f"<h2>Settings</h2><pre>{settings}</pre>")
    return f"<section>{''.join(parts)}</section>" if parts else ""


def _describe_phases(report: Report) -> Iterable[tuple[str, str]]:
    """Return `(phase, description)` for each phase that can occur with the report's engine."""
    if report.is_leaderless:
        return (
            ("fill", "the request's dependencies are committed, or recovered from a failed replica"),
            ("client_timeout", "other replicas are available, but the client is waiting for a timeout"),
            ("reconnect", "the client switches to another replica"),
            ("first_commit", "the new replica recovers the request's dependencies, commits it and replies"),
        )
    return (
        ("detect", "until a node suspects the old leader, after a connection failure or a heartbeat timeout"),
        ("elect", "until a candidate sends Prepare, including its election backoff and pre-vote"),
        ("phase1", "until a quorum has durably promised the new round and reported its votes"),
        ("fill", "until the slots recovered in phase 1 are decided"),
        ("client_timeout", "the new leader is ready, but the client is waiting for a timeout"),
        ("reconnect", "the new leader is ready, and the client is reconnecting or following redirects"),
        ("first_commit", "the client's request is committed normally"),
    )


def _render_guide(report: Report) -> str:
    rows = "".join(
        f'<dt><i class="dot {phase}"></i>{PHASE_LABELS[phase]}</dt><dd>{text}</dd>'
        for phase, text in _describe_phases(report)
    )
    return (
        "<section class=how><h2>How to read this report</h2><p>An outage is the time from a client's last reply before "
        "a fault to its next reply. Each instant is attributed to the step on the critical path, so the phases are "
        "contiguous and add up to the outage. Client activity while the cluster is unavailable is not counted. "
        "Hatched segments show time spent waiting for a timer.</p>"
        f"<dl>{rows}</dl></section>"
    )

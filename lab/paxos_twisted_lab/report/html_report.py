"""Rendering of a report as a self-contained, printable HTML page."""

import statistics
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final

import jinja2

from paxos_twisted.admin.consistency_check import VERDICT_SYMBOLS
from paxos_twisted.checker.failover.breakdown import PHASE_LABELS, FailoverBreakdown
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted_lab.report.model import (
    LONGER_WAIT_NOTE,
    OK,
    OVER_LIMIT,
    PHASE_COLORS,
    SKIPPED,
    UNKNOWN,
    VIOLATION,
    Report,
)
from paxos_twisted_lab.report.tables import make_latency_table, make_report_tables
lazy from paxos_twisted_lab.report import plots

VERDICT_CLASSES: Final = {OK: "good", VIOLATION: "bad", UNKNOWN: "odd", OVER_LIMIT: "late", SKIPPED: "none"}

LISTED_CLIENTS_MAX: Final = 6
"""Maximum number of clients whose outages are listed individually."""

DETAILED_FAILOVERS_MAX: Final = 3
"""Maximum number of failovers in a scenario that are shown individually."""


def render_html(report: Report) -> str:
    """Render the complete HTML document."""
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(Path(__file__).parent),
        autoescape=True,
        finalize=_sanitize,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
    environment.filters.update(
        number=_format_number, percent="{:.0%}".format, closest_to_median=_find_closest_to_median
    )
    return environment.get_template("html_report.html.j2").render(
        report=report,
        plots=_import_plots(),
        passed=sum(scenario.safety is OK for scenario in report.scenarios),
        skipped=sum(scenario.verdict == SKIPPED for scenario in report.scenarios),
        classes=VERDICT_CLASSES,
        symbols=VERDICT_SYMBOLS,
        longer_wait_note=LONGER_WAIT_NOTE,
        missing_plots_note=explain_missing_plots(report),
        make_latency_table=make_latency_table,
        make_report_tables=make_report_tables,
        phase_labels=PHASE_LABELS,
        phase_colors=PHASE_COLORS,
        phase_descriptions=_describe_phases(report),
        listed_clients_max=LISTED_CLIENTS_MAX,
        detailed_failovers_max=DETAILED_FAILOVERS_MAX,
        VIOLATION=VIOLATION,
    )


def explain_missing_plots(report: Report) -> str:
    """Return how to get the plots that the HTML page lacks, or "" if it lacks none."""
    if not any(scenario.plot_data.replies for scenario in report.scenarios) or _import_plots():
        return ""
    return (
        "The report has no plots, because matplotlib is not installed. Install this project again with its report "
        "extra, as in: pip install '.[report]' or uv tool install --force '.[report]'"
    )


def _import_plots() -> Any:
    """Import the plotting module, or return None if matplotlib is not installed."""
    try:
        return plots  # The first use of the name runs the import.
    except ImportError:
        return None


def _sanitize(value: object) -> object:
    """Escape control characters in plain text, which autoescaping leaves unchanged. Markup passes through."""
    return escape_control_chars(value) if type(value) is str else value


def _format_number(value: float, decimals: int = 1) -> str:
    return f"{value:,.{decimals}f}"


def _find_closest_to_median(breakdowns: Sequence[FailoverBreakdown]) -> FailoverBreakdown:
    median_ms = statistics.median(breakdown.gap_ms for breakdown in breakdowns)
    return min(breakdowns, key=lambda breakdown: abs(breakdown.gap_ms - median_ms))


def _describe_phases(report: Report) -> Iterable[tuple[str, str]]:
    """Return `(phase, description)` for each phase that can occur with the report's engine."""
    common = (
        ("before", "the request is already in flight when the fault takes effect"),
        ("down", "the node that ends the outage is not running yet"),
    )
    if report.is_leaderless:
        return (
            *common,
            ("fill", "the request's dependencies are committed, or recovered from a failed replica"),
            ("client_timeout", "other replicas are available, but the client is waiting for a timeout"),
            ("reconnect", "the client switches to another replica"),
            ("first_commit", "the new replica recovers the request's dependencies, commits it and replies"),
        )
    return (
        *common,
        ("detect", "until a node suspects the old leader, after a connection failure or a heartbeat timeout"),
        ("elect", "until a candidate sends Prepare, including its election backoff and pre-vote"),
        ("phase1", "until a quorum has durably promised the new round and reported its votes"),
        ("fill", "until the slots recovered in phase 1 are decided"),
        ("client_timeout", "the new leader is ready, but the client is waiting for a timeout"),
        ("reconnect", "the new leader is ready, and the client is reconnecting or following redirects"),
        ("first_commit", "the client's request is committed normally"),
    )

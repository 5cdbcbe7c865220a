"""The labels and the rounding of the statistics, as tables that the terminal, HTML and Markdown only lay out."""

from typing import Final, NamedTuple

from paxos_twisted.checker.failover.breakdown import PHASE_LABELS
from paxos_twisted_client.cli.benchmark.latency_table import COLUMNS as LATENCY_COLUMNS
from paxos_twisted_lab.report.figures import FailoverFigures, Spread
from paxos_twisted_lab.report.model import ScenarioResult

NOT_MEASURED: Final = "-"

LATENCY_KEYS: Final = ("mean", "min", "max", "median", "stdev", "p99", "gap_ms")
"""The keys of the times in a row of `ScenarioResult.clients`, in the order of a latency table's columns."""

LATENCY_NOTE: Final = (
    "Round-trip times in ms, with retries and without verification reads; sample (n-1) standard deviation; "
    "nearest-rank p99. The max gap is the longest wait for a reply at any time, not only during a fault."
)


class TextTable(NamedTuple):
    """A table of plain text. The first column names each row, and the others contain figures."""

    columns: list[str]
    rows: list[list[str]]
    note: str = ""


def make_outage_table(scenario: ScenarioResult, *, is_leaderless: bool) -> TextTable:
    """Tabulate the outages by the name of the fault."""
    columns = ["fault", "count", "shortest outage", "median outage", "longest outage"]
    if not is_leaderless:
        columns.append("new leaders")
    rows = []
    for figures in scenario.outage_figures:
        outages = _format_spread(figures.outage_ms, "{:,.0f} ms")
        cells = [figures.fault, f"{figures.count:,}", *outages, f"{figures.new_leaders:,}"]
        rows.append(cells[: len(columns)])
    return TextTable(columns, rows)


def make_phase_table(figures: FailoverFigures) -> TextTable:
    """Tabulate the phases that took any time, and the share of timeouts."""
    rows = [
        [PHASE_LABELS[phase], *_format_spread(spread, "{:,.1f} ms")]
        for phase, spread in figures.phases_ms.items()
        if spread.max
    ]
    rows.append(["share in timeouts", *_format_spread(figures.timeout_share, "{:.0%}")])
    if figures.count == 1:
        return TextTable(["phase of the failover", "duration"], [row[:2] for row in rows])
    note = "Each row is summarized separately, so the phases do not add up to an outage."
    return TextTable([f"phase of {figures.count:,} failovers", "min", "median", "max"], rows, note)


def make_latency_table(scenario: ScenarioResult) -> TextTable:
    """Tabulate the latency statistics of each client."""
    rows = []
    for row in scenario.clients:
        *round_trips, gap = (f"{row[key]:.2f}" for key in LATENCY_KEYS)
        if not row["count"]:  # A time of 0 would look like a very fast cluster.
            round_trips = [NOT_MEASURED] * len(round_trips)
        rows.append([str(row["client"]), f"{row['count']:,}", *round_trips, gap])
    return TextTable(["client", *LATENCY_COLUMNS], rows, LATENCY_NOTE)


def make_report_tables(scenario: ScenarioResult, *, is_leaderless: bool) -> list[TextTable]:
    """Return the tables that summarize several faults. A report describes a single fault in full instead."""
    if len(scenario.faults) < 2:
        return []
    tables = [make_outage_table(scenario, is_leaderless=is_leaderless)]
    if figures := scenario.failover_figures:
        tables.append(make_phase_table(figures))
    return tables


def _format_spread(spread: Spread | None, template: str) -> list[str]:
    if spread is None:
        return [NOT_MEASURED] * 3
    return [template.format(value) for value in (spread.min, spread.median, spread.max)]

"""Terminal output for experiments: progress while they run, and a final summary."""

import contextlib
import time
from collections.abc import Sequence
from typing import Final

from rich import box
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.padding import Padding
from rich.panel import Panel
from rich.progress_bar import ProgressBar
from rich.rule import Rule
from rich.table import Table
from rich.text import Text

from paxos_twisted.admin.consistency_check import VERDICT_SYMBOLS, CheckResult, Statuses
from paxos_twisted.admin.schemas import NodeEvent
from paxos_twisted.cli.tables import VERDICT_STYLES, format_elapsed, render_checks, render_cluster_status
from paxos_twisted.observability.traces.trace_templates import describe_event
from paxos_twisted_client.cli.benchmark.latency_table import LatencyTable
from paxos_twisted_lab.experiments.scripting import Experiment, Reporter
from paxos_twisted_lab.harness import faults
from paxos_twisted_lab.report.model import FaultImpact, ScenarioResult, format_verdict
from paxos_twisted_lab.report.tables import LATENCY_KEYS, LATENCY_NOTE, TextTable, make_outage_table, make_phase_table
from paxos_twisted_lab.report.timeline import BLOCKS, Timeline, find_first_reply_ms, make_timeline, render_bars

WIDTH: Final = 100
CHART_ROWS: Final = 3
"""Height of the throughput chart, in rows."""

BARS_MAX: Final = 60
"""Maximum number of faults in the outage sparkline."""

LINES_SHOWN: Final = 25
"""Maximum number of lines to print per check. The report files contain the full text."""

PROGRESS_INTERVAL_S: Final = 15.0
"""Interval between progress lines when the output is not a terminal."""


class StepReporter(Reporter):
    """A reporter that prints every step. Spinners use a separate console, so that stdout stays clean."""

    is_detailed = True

    def __init__(self, console: Console, status_console: Console) -> None:
        self._console = console
        self._status_console = status_console
        self._reported_faults = 0
        """Number of faults that have already been reported."""

    def print_banner(self, title: str, text: str) -> None:
        """Print the opening banner."""
        content = Text.assemble(("Paxos-Twisted", "bold"), f"  {title}\n", (text, "dim"))
        self._console.print(Panel(content, box=box.ROUNDED, border_style="cyan", padding=(0, 2), expand=True))

    def track_step(self, description: str) -> contextlib.AbstractContextManager[object]:
        """Show a spinner during the step, if the output is a terminal."""
        if not self._status_console.is_terminal:
            return contextlib.nullcontext()
        return self._status_console.status(Text(description), spinner="dots", spinner_style="cyan")

    def on_step(self, description: str, detail: str = "") -> None:
        """Print the step with a check mark."""
        self._console.print(
            Text.assemble(("✓ ", "bold green"), (description, "bold"), ("  " + detail, "dim") if detail else "")
        )

    def content(self, text: str) -> None:
        self._console.print(Text(f"  {text}"), soft_wrap=True)

    def on_statuses(self, name: str, statuses: Statuses) -> None:
        """Print the node table."""
        self._console.print(Padding(render_cluster_status(name, statuses), (0, 0, 0, 2)))

    def on_verified(self, title: str, experiment: Experiment, checks: Sequence[CheckResult]) -> None:
        """Print the impact of the faults since the last call, followed by the check results."""
        scenario = experiment.finish().scenarios[0]
        new_faults, self._reported_faults = scenario.faults[self._reported_faults :], len(scenario.faults)
        if new_faults and experiment.observations.timelines:
            # The report also counts the requests that follow, so it would contradict a table that looks final.
            note = "round-trip times in ms" if experiment.load.is_done else "round-trip times so far, in ms"
            note += f" · reconnections: {_format_reconnects(scenario)}"
            self._console.print(Padding(render_client_table(scenario, note), (0, 0, 1, 2)))
        for impact in new_faults:
            self._print_section(f"Fault {impact.name}: node {_format_nodes(impact)}", render_fault(experiment, impact))
        self._print_section(title, render_checks(checks))

    def _print_section(self, title: str, content: RenderableType) -> None:
        self._console.print(Rule(Text(f" {title} ", "bold"), style="dim", align="left"))
        self._console.print(Padding(content, (0, 0, 1, 2)))


class ProgressReporter(Reporter):
    """A reporter for long runs, with a live progress bar on a terminal and periodic lines otherwise."""

    def __init__(self, console: Console, rounds: int | None) -> None:
        self._console = console
        self._rounds = rounds
        self._live = Live(console=console, auto_refresh=False, transient=True)
        self._next_line_at = time.monotonic() + PROGRESS_INTERVAL_S

    def __enter__(self) -> ProgressReporter:
        if self._console.is_terminal:
            self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._live.stop()

    def on_healed(self, experiment: Experiment) -> None:
        """Update the progress display."""
        scenario, load = experiment.scenario, experiment.load
        fault_count = len(scenario.faults)
        total_suffix = "" if self._rounds is None else f"/{self._rounds:,}"
        text = (
            f"{fault_count:,}{total_suffix} faults in {format_elapsed(experiment.elapsed_s)}, "
            f"{load.completed:,} requests completed"
        )
        if self._console.is_terminal:
            bar = Table.grid(padding=(0, 1))
            bar.add_row(ProgressBar(self._rounds, fault_count, width=40), Text(text, "dim"))
            table = render_fault_table(scenario, is_leaderless=experiment.is_leaderless)
            self._live.update(Group(bar, table), refresh=True)
        elif time.monotonic() >= self._next_line_at:
            self._next_line_at = time.monotonic() + PROGRESS_INTERVAL_S
            self._console.print(f"{text}, longest outage {scenario.worst_ms:,.0f} ms", highlight=False, soft_wrap=True)


def render_summary(scenario: ScenarioResult, *, is_brief: bool = False, is_interrupted: bool = False) -> Group:
    """Render the final summary of a scenario.

    Args:
        scenario: The results.
        is_brief: Omit the tables, because they have already been printed.
        is_interrupted: Report an interruption instead of a verdict, because the end of the history is unchecked.
    """
    parts: list[RenderableType] = []
    if not is_brief:
        parts += _render_statistics(scenario)
        parts += [render_checks(_truncate_checks(scenario.checks)), Text()]
        if scenario.load_text:
            parts += [Text(f"Load of {scenario.load_text}", "dim"), Text()]
    symbol = VERDICT_SYMBOLS[scenario.verdict]
    style = VERDICT_STYLES[scenario.verdict]
    message = format_verdict(scenario.verdict, [scenario])
    if is_interrupted:
        symbol = "!"
        style = "yellow"
        message = f"interrupted after {len(scenario.faults):,} faults"
    seed = f", seed {scenario.metadata['seed']}" if "seed" in scenario.metadata else ""
    content = Text.assemble(
        (f"{symbol} {message}", f"bold {style}"), (f"  {format_elapsed(scenario.seconds or 0.0)}{seed}", "dim")
    )
    parts.append(Panel(content, box=box.ROUNDED, border_style=style, padding=(0, 2)))
    parts += [Text(f"{name}: {path}", "dim") for name, path in scenario.artifacts.items()]
    return Group(*parts)


def _render_statistics(scenario: ScenarioResult) -> list[RenderableType]:
    """Render the statistics of the outages and of the requests."""
    parts: list[RenderableType] = []
    if scenario.faults:
        table = render_fault_table(scenario, is_leaderless=scenario.leader_changes is None)
        parts += [_describe_faults(scenario), table, render_outage_table(scenario)]
    if figures := scenario.failover_figures:
        phases = make_phase_table(figures)
        parts.append(_lay_out(phases))
        if phases.note:
            parts.append(Text(phases.note, "dim"))
    if any(row["count"] for row in scenario.clients):
        parts += [render_client_table(scenario, LATENCY_NOTE), Text()]
    outcomes = [outcome for outcome in ("completed", "rejected", "unknown") if scenario.counts.get(outcome)]
    if counts := ", ".join(f"{scenario.counts[outcome]:,} {outcome}" for outcome in outcomes):
        parts.append(Text(f"requests, including verification reads: {counts}", "dim"))
        parts += [Text(f"reconnections: {_format_reconnects(scenario)}", "dim"), Text()]
    return parts


def render_client_table(scenario: ScenarioResult, note: str) -> Group:
    """Render the latency statistics of each client, followed by `note`."""
    table = LatencyTable(max_decimals=2)
    for row in scenario.clients:
        times_ms = [row[key] for key in LATENCY_KEYS]
        table.add_row(str(row["client"]), row["count"], times_ms, style="bold" if row is scenario.clients[-1] else "")
    return Group(table, Text(note, "dim"))


def _format_reconnects(scenario: ScenarioResult) -> str:
    return ", ".join(f"{count} × {cause.replace('_', ' ')}" for cause, count in scenario.reconnects.items()) or "none"


def render_fault(experiment: Experiment, impact: FaultImpact) -> Group:
    """Render the throughput around a fault and the events of the resulting election."""
    observations = experiment.observations
    start_ns = impact.injected.start_ns
    reply_times_ns = sorted(time_ns for timeline in observations.timelines for time_ns, _ in timeline.replies)
    later_events = [event for event in observations.events if event.time_ns > start_ns]
    wins = [event for event in later_events if event.is_election_win]
    first_reply_ms = find_first_reply_ms(reply_times_ns, start_ns, wins[0].time_ns if wins else start_ns)
    first_commits = [event for event in later_events if event.event == "first_commit"] or wins
    cutoff_ms = (
        first_reply_ms
        if first_reply_ms is not None or not first_commits
        else (first_commits[0].time_ns - start_ns) / 1e6
    )
    table = Table.grid(padding=(0, 1))
    table.add_column(justify="right", style="bold", no_wrap=True, min_width=9)
    table.add_column()
    table.add_row("0.0 ms", Text(f"{impact.name}: node {_format_nodes(impact)}", "bold red"))
    for event in later_events:
        offset_ms = (event.time_ns - start_ns) / 1e6
        if wins and event.node == wins[0].node and (cutoff_ms is None or offset_ms <= cutoff_ms):
            node_event = NodeEvent(event.time_ns, event.event, event.peer, event.rnd, event.cause)
            table.add_row(f"+{offset_ms:.1f} ms", f"node {event.node}: {describe_event(node_event, event.node)}")
    if first_reply_ms is not None:
        table.add_row(f"+{first_reply_ms:.1f} ms", Text("the next request completes", "bold green"))
    if not reply_times_ns:
        return Group(table)
    summary = ("Outage: ", (impact.outage_text, "bold"), ".")
    lines = render_timeline(
        make_timeline(reply_times_ns, start_ns, first_reply_ms), impact.injected.fault.kind, first_reply_ms
    )
    return Group(*lines, table, Text(), Text.assemble(*summary))


def render_timeline(timeline: Timeline, kind: str, first_reply_ms: float | None) -> list[Text]:
    """Render the throughput chart, with the outage highlighted and labeled on the axis."""
    gap = range(*timeline.gap)
    trailing = len(timeline.counts) - gap.stop
    axis = Text.assemble(("─" * gap.start, "dim"), ("━" * len(gap), "bold red"), ("─" * trailing, "dim"))
    labels = Text(f"{kind} ▲".rjust(timeline.event + 1), "bold red")
    if first_reply_ms is not None and gap and trailing:
        labels.append(" " * (gap.stop - len(labels.plain)) + f"▲ +{first_reply_ms:.0f} ms", "bold green")
    rows = [Text(row, "cyan") for row in render_bars(timeline.counts, CHART_ROWS)]
    return [Text(f"replies per {timeline.bucket_ms} ms", "dim"), *rows, axis, labels, Text()]


def render_fault_table(scenario: ScenarioResult, *, is_leaderless: bool) -> Table:
    """Render outage statistics by fault name."""
    text = make_outage_table(scenario, is_leaderless=is_leaderless)
    # Two lines for each heading let the longest name of a fault fit into 80 columns.
    table = _lay_out(text._replace(columns=[name.replace(" ", "\n") for name in text.columns]))
    for figures, row in zip(scenario.outage_figures, table.rows, strict=True):
        if figures.new_leaders and figures.fault.endswith("follower"):  # The leader should have stayed in place.
            row.style = "yellow"
    return table


def _describe_faults(scenario: ScenarioResult) -> Table:
    """Render what each kind of fault in the scenario does."""
    specs = {**faults.FAULTS, **faults.LEADERLESS_FAULTS}
    table = Table.grid(padding=(0, 2))
    table.add_column(style="dim", no_wrap=True)
    table.add_column(style="dim")
    for name in sorted({impact.name for impact in scenario.faults}):
        table.add_row(name, specs[name].description)
    return table


def _lay_out(text: TextTable) -> Table:
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0))
    table.add_column(text.columns[0], overflow="fold")
    for name in text.columns[1:]:
        table.add_column(name, justify="right", no_wrap=True)
    for row in text.rows:
        table.add_row(*map(Text, row))
    return table


def render_outage_table(scenario: ScenarioResult) -> Table:
    """Render a sparkline of the outages, and the longest waits."""
    table = Table.grid(padding=(0, 2))
    table.add_column(style="dim", no_wrap=True)
    table.add_column()
    latest = [impact.gap_ms for impact in scenario.faults][-BARS_MAX:]
    legend = "one bar per fault" if len(scenario.faults) <= BARS_MAX else f"the last {BARS_MAX} faults"
    table.add_row("outages", Text.assemble((render_sparkline(latest), "cyan"), (f"  {legend}", "dim")))
    if scenario.longest_outage_text:
        table.add_row("longest outage", scenario.longest_outage_text)
    if waits := scenario.longer_waits:
        count = f"  the longest of {len(waits):,}" if len(waits) > 1 else ""
        table.add_row("longer wait", Text.assemble(f"{waits[0]}, without an election", (count, "dim")))
    if scenario.heal_gap_ms:
        table.add_row("longest at healing", f"{scenario.heal_gap_ms:.0f} ms")
    return table


def render_sparkline(values: Sequence[float]) -> str:
    """Render values as a sparkline that is scaled to the largest value."""
    peak = max(values, default=0.0) or 1.0
    return "".join(BLOCKS[max(1, round(value / peak * 8))] for value in values)


def _format_nodes(impact: FaultImpact) -> str:
    return ", ".join(map(str, impact.injected.fault.nodes))


def _truncate_checks(checks: Sequence[CheckResult]) -> list[CheckResult]:
    truncated = []
    for check in checks:
        lines = check.text.splitlines()
        trailing = [f"... and {len(lines) - LINES_SHOWN} more lines"] if len(lines) > LINES_SHOWN else []
        truncated.append(CheckResult(check.name, check.verdict, "\n".join([*lines[:LINES_SHOWN], *trailing])))
    return truncated

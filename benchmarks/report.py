"""Rendering of benchmark results as terminal and Markdown tables."""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from rich.console import Console
from rich.table import Table

from benchmarks.load import Load
from benchmarks.measure import Measurement, Results
from benchmarks.sample import format_number, summarize

REFERENCE_SYSTEM = "ours"
PAXOS_SYSTEMS = (REFERENCE_SYSTEM, "ours-kv")


class ResultTable(NamedTuple):
    """A titled table of formatted cells."""

    title: str
    columns: tuple[str, ...]
    rows: list[tuple[str, ...]]


COLUMNS: dict[str, Callable[[Measurement], float]] = {
    "commands/s": lambda m: m.throughput,
    "p50 ms": lambda m: m.p50_ms,
    "p99 ms": lambda m: m.p99_ms,
    "max ms": lambda m: m.max_ms,
    "server µs": lambda m: m.server_us,
    "client µs": lambda m: m.client_us,
    "RSS MB": lambda m: m.rss_mb,
    "disk B": lambda m: m.written_bytes,
}
"""Metrics reported for each workload, by column heading."""

RATIO_METRICS: dict[str, Callable[[Measurement], float]] = {
    "throughput": lambda m: m.throughput,
    "server CPU": lambda m: m.server_us,
    "p50": lambda m: m.p50_ms,
    "p99": lambda m: m.p99_ms,
}
"""Metrics that are reported as ratios between systems."""

LOAD_COLUMN = "load"
CAPTION = "load: connections × outstanding; CPU µs and disk bytes: per command, server µs of all nodes; RSS: all nodes"


def build_tables(results: Results) -> list[ResultTable]:
    """Build all non-empty tables."""
    tables = [
        build_load_table(results),
        build_value_size_table(results),
        build_ratio_table(results),
        build_system_table(results),
    ]
    return [table for table in tables if table.rows]


def build_load_table(results: Results) -> ResultTable:
    """Build the table of workloads that use the smallest value size."""
    min_value_bytes = _find_min_value_bytes(results)
    has_system_column = len(results.systems) > 1
    rows = [
        (str(load), *([_get_title(results, system)] if has_system_column else []), *_format_metrics(runs))
        for load, system, runs in _group_measurements(results)
        if load.value_bytes == min_value_bytes or system == REFERENCE_SYSTEM
    ]
    return ResultTable(f"Loads ({CAPTION})", (LOAD_COLUMN, *(["system"] if has_system_column else []), *COLUMNS), rows)


def build_value_size_table(results: Results) -> ResultTable:
    """Build the table of workloads that ran with several value sizes."""
    groups = _group_measurements(results)
    sizes = {load[:2] for load, _, _ in groups if load.value_bytes != _find_min_value_bytes(results)}
    rows = [
        (str(load), str(load.value_bytes), _get_title(results, system), *_format_metrics(runs))
        for load, system, runs in sorted(groups, key=lambda group: group[0].value_bytes)
        if load[:2] in sizes and system != REFERENCE_SYSTEM
    ]
    if {info.system for info in results.systems} & set(PAXOS_SYSTEMS) == {REFERENCE_SYSTEM}:
        rows += [
            (str(load), "bank", _get_title(results, REFERENCE_SYSTEM), *_format_metrics(runs))
            for load, system, runs in groups
            if system == REFERENCE_SYSTEM and load[:2] in sizes
        ]
    return ResultTable("Value sizes", (LOAD_COLUMN, "value bytes", "system", *COLUMNS), rows)


def build_ratio_table(results: Results) -> ResultTable:
    """Build the table of Paxos-Twisted's medians divided by those of each other system.

    Higher is better for throughput, and lower is better for the other metrics.
    """
    min_value_bytes = _find_min_value_bytes(results)
    groups = {
        (load, system): runs
        for load, system, runs in _group_measurements(results)
        if load.value_bytes == min_value_bytes
    }
    others = [info for info in results.systems if info.system not in PAXOS_SYSTEMS]
    rows: list[tuple[str, ...]] = []
    for load in dict.fromkeys(load for load, system in groups if system == REFERENCE_SYSTEM and others):
        cells = []
        for other in others:
            other_runs = groups.get((load, other.system))
            cells.append(
                "–" if other_runs is None else " · ".join(_format_ratios(groups[load, REFERENCE_SYSTEM], other_runs))
            )
        rows.append((str(load), *cells))
    headings = tuple(f"against {other.title}" for other in others)
    return ResultTable(
        f"Paxos-Twisted relative to other systems: {' · '.join(RATIO_METRICS)}", (LOAD_COLUMN, *headings), rows
    )


def build_system_table(results: Results) -> ResultTable:
    """Build the table of failover gaps, startup times and disk usage."""
    rows: list[tuple[str, ...]] = []
    for info in results.systems:
        runs = [run for run in results.runs if run.system == info.system]
        gaps = [outage.gap_ms for outage in results.outages if outage.system == info.system]
        if runs:
            rows.append(
                (
                    info.title,
                    str(summarize(gaps)) if gaps else "–",
                    format_number(max(gaps)) if gaps else "–",
                    str(len(gaps)),
                    str(summarize([run.start_s for run in runs])),
                    str(summarize([run.disk_mb for run in runs])),
                )
            )
    columns = (
        "system",
        "gap ms after kill -9 of the leader",
        "worst gap ms",
        "kills",
        "start s",
        "disk MB after all loads",
    )
    return ResultTable("Failover, start and disk", columns, rows)


def print_results(results: Results, console: Console) -> None:
    """Print the environment description and all tables."""
    for line in _format_preamble(results):
        console.print(line, markup=False, highlight=False, soft_wrap=True)
    for table in build_tables(results):
        print_table(table, console)


def print_table(table: ResultTable, console: Console) -> None:
    """Print one table."""
    rich_table = Table(*table.columns, title=table.title, title_justify="left")
    for row in table.rows:
        rich_table.add_row(*row)
    console.print(rich_table)


def render_markdown(results: Results) -> str:
    """Render the environment description and all tables as Markdown."""
    lines = [f"- {line}" for line in _format_preamble(results)]
    for table in build_tables(results):
        lines += ["", f"## {table.title}", "", *format_markdown_table(table)]
    return "\n".join(lines) + "\n"


def format_markdown_table(table: ResultTable) -> list[str]:
    """Format a table as lines of Markdown, without its title."""
    rows = [table.columns, ("---",) * len(table.columns), *table.rows]
    return ["| " + " | ".join(row) + " |" for row in rows]


def print_markdown_table(table: ResultTable, console: Console) -> None:
    """Print a table as Markdown source."""
    console.print("\n".join(format_markdown_table(table)), markup=False, highlight=False, soft_wrap=True)


def _format_preamble(results: Results) -> list[str]:
    lines = list(results.environment)
    for info in results.systems:
        lines.append(f"{info.title} {info.version}: {'; '.join(info.settings)}")
        lines.append(f"{info.title}, node 1: {info.command}")
    return lines + results.notes


def _find_min_value_bytes(results: Results) -> int:
    return min((measurement.load.value_bytes for measurement in results.measurements), default=0)


def _group_measurements(results: Results) -> list[tuple[Load, str, list[Measurement]]]:
    """Group measurements by workload and system, in order of first appearance."""
    loads = dict.fromkeys(measurement.load for measurement in results.measurements)
    systems = [info.system for info in results.systems]
    groups: dict[tuple[Load, str], list[Measurement]] = {(load, system): [] for load in loads for system in systems}
    for measurement in results.measurements:
        groups[measurement.load, measurement.system].append(measurement)
    return [(load, system, runs) for (load, system), runs in groups.items() if runs]


def _get_title(results: Results, system: str) -> str:
    return next(info.title for info in results.systems if info.system == system)


def _format_metrics(runs: Sequence[Measurement]) -> Iterable[str]:
    return (str(summarize([metric(run) for run in runs])) for metric in COLUMNS.values())


def _format_ratios(reference_runs: Sequence[Measurement], other_runs: Sequence[Measurement]) -> Iterable[str]:
    for metric in RATIO_METRICS.values():
        base = summarize([metric(run) for run in other_runs]).median
        yield f"{format_number(summarize([metric(run) for run in reference_runs]).median / base)}×" if base else "–"

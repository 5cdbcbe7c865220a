"""Rendering of benchmark results as terminal and Markdown tables."""

from collections.abc import Sequence
from typing import NamedTuple

from rich.console import Console
from rich.table import Table

from benchmarks.results import METRIC_LABELS, Results
from benchmarks.sample import summarize


class ResultTable(NamedTuple):
    """A titled table of formatted cells."""

    title: str
    columns: tuple[str, ...]
    rows: list[tuple[str, ...]]


def build_table(results: Results, title: str, case_label: str, metrics: Sequence[str]) -> ResultTable:
    """Build a table with a row for each case and system. Cells show the median ± half the range."""
    rows: list[tuple[str, ...]] = []
    for case in results.cases:
        for system in results.systems:
            columns = [results.select(system, case, metric) for metric in metrics]
            if any(columns):
                cells = (str(summarize(values)) if values else "–" for values in columns)
                rows.append((f"{case:,}" if isinstance(case, int) else case, system, *cells))
    return ResultTable(title, (case_label, "System", *(METRIC_LABELS[metric] for metric in metrics)), rows)


def print_table(table: ResultTable, console: Console) -> None:
    """Print one table."""
    rich_table = Table(*table.columns, title=table.title, title_justify="left")
    for row in table.rows:
        rich_table.add_row(*row)
    console.print(rich_table)


def format_markdown_table(table: ResultTable) -> list[str]:
    """Format a table as lines of Markdown, without its title."""
    rows = [table.columns, ("---",) * len(table.columns), *table.rows]
    return ["| " + " | ".join(row) + " |" for row in rows]

"""A table of per-client latency statistics that adapts to the terminal width."""

from collections.abc import Sequence
from typing import Final

from rich import box
from rich.console import Console, ConsoleOptions, RenderResult
from rich.table import Table

COLUMNS: Final = ("replies", "mean", "min", "max", "median", "std dev", "p99", "max gap")


class LatencyTable:
    """A Rich renderable that drops decimals until the table fits, and never truncates a number."""

    def __init__(self, max_decimals: int) -> None:
        self._max_decimals = max_decimals
        self._rows: list[tuple[str, int, Sequence[float], str]] = []

    def add_row(self, client: str, replies: int, times_ms: Sequence[float], style: str = "") -> None:
        """Add a client's reply count and its times, in the order of `COLUMNS`."""
        self._rows.append((client, replies, times_ms, style))

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        # Rich clamps measurements to the available width, so overflow is only visible with a wider limit.
        wide_options = options.update(width=2 * options.max_width)
        for digits in range(self._max_decimals + 3, 0, -1):
            table = self._build(digits)
            if console.measure(table, options=wide_options).maximum <= options.max_width:
                break
        yield table

    def _build(self, digits: int) -> Table:
        table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0))
        table.add_column("client", overflow="fold")
        for name in COLUMNS:
            table.add_column(name, justify="right", overflow="fold")
        for client, replies, times_ms, style in self._rows:
            *round_trips, gap = (self._format(ms, digits) for ms in times_ms)
            if not replies:  # A time of 0 would look like a very fast cluster.
                round_trips = ["-"] * len(round_trips)
            table.add_row(client, f"{replies:,}", *round_trips, gap, style=style)
        return table

    def _format(self, ms: float, digits: int) -> str:
        """Format a time with about `digits` digits, so that large values lose their decimals first."""
        decimals = min(self._max_decimals, max(0, digits - len(f"{ms:.0f}")))
        return f"{ms:.{decimals}f}"

"""Paired comparison: all systems stay running and are measured in short, alternating rounds.

    python -m benchmarks paired [--systems ours,etcd,zookeeper] [--connections 1] [--reads 0] [--turns 40]

`compare` runs each system separately, so background noise on the host can decide a close result. Here the noise affects
all systems about equally, which makes the median of the per-round ratios more reliable. Only one system is under load
at a time.
"""

import contextlib
from pathlib import Path
from statistics import median, quantiles
from typing import Final

import click
from rich.console import Console

from benchmarks.clusters import run_system
from benchmarks.compare import select_systems
from benchmarks.load import Load
from benchmarks.measure import Measurement, measure
from benchmarks.options import COUNT, DURATION, directory_option
from benchmarks.report import RATIO_METRICS, ResultTable, print_markdown_table
from benchmarks.sample import format_number
from benchmarks.system_run import BENCHMARK_ERRORS, WARM_UP
from benchmarks.systems.registry import SYSTEMS

METRICS: Final = (RATIO_METRICS["p50"], RATIO_METRICS["server CPU"], RATIO_METRICS["throughput"])
COLUMNS: Final = ("system", "p50 ms", "server µs", "commands/s", "ours / theirs: p50", "server CPU", "throughput")


def build_rows(titles: list[str], rounds: list[list[Measurement]]) -> list[tuple[str, ...]]:
    """Build one row per system, with its medians and the quartiles of the first system's ratio to it."""
    rows = []
    for index, title in enumerate(titles):
        measurements = [round_[index] for round_ in rounds]
        medians = [format_number(median(map(metric, measurements))) for metric in METRICS]
        ratios = [
            _format_ratios([metric(round_[0]) / metric(round_[index]) for round_ in rounds]) if index else ""
            for metric in METRICS
        ]
        rows.append((title, *medians, *ratios))
    return rows


def _format_ratios(ratios: list[float]) -> str:
    low, middle, high = quantiles(ratios)
    return f"{middle:.2f} × ({low:.2f} – {high:.2f})"


@click.command()
@click.option(
    "--systems",
    default="ours,etcd,zookeeper",
    show_default=True,
    help=f"Comma-separated list of: {', '.join(SYSTEMS)}.",
)
@click.option("--connections", default=1, show_default=True, type=COUNT, help="Number of client connections.")
@click.option("--outstanding", default=1, show_default=True, type=COUNT, help="Requests in flight per connection.")
@click.option("--reads", default=0, show_default=True, type=click.Choice([0, 9, 10]), help="Reads per ten requests.")
@click.option(
    "--turns", default=40, show_default=True, type=click.IntRange(min=2), help="Number of measurements per system."
)
@click.option("--seconds", default=0.5, show_default=True, type=DURATION, help="Duration of each measurement.")
@directory_option
def main(
    systems: str, connections: int, outstanding: int, reads: int, turns: int, seconds: float, directory: Path | None
) -> None:
    """Compare concurrently running systems with the first one in --systems."""
    console = Console()
    available, notes = select_systems(systems)
    for note in notes:
        console.print(note, markup=False)
    load = Load(connections, outstanding, reads=reads)
    with contextlib.ExitStack() as stack:
        try:
            for system in available:
                stack.enter_context(run_system(system, directory))
                measure(system, WARM_UP, system.warm_up_s)
            rounds = [[measure(system, load, seconds) for system in available] for _ in range(turns)]
        except BENCHMARK_ERRORS as error:
            raise click.ClickException(str(error)) from error
    print_markdown_table(
        ResultTable(str(load), COLUMNS, build_rows([system.title for system in available], rounds)), console
    )

"""One load, all systems running at once, in short turns: how our figures compare with those of the same moment.

    python -m benchmarks paired [--systems ours,etcd,zookeeper] [--connections 1] [--reads 0] [--turns 40]

`compare` gives each system the machine for itself. What the machine does meanwhile then decides a close race.
Here it hits all alike, and the median of the ratios tells more. Whoever has no turn is idle.
"""

import contextlib
from pathlib import Path
from statistics import median, quantiles
from typing import Final

import click
from rich.console import Console

from benchmarks.clusters import running
from benchmarks.compare import chosen
from benchmarks.load import Load
from benchmarks.measure import Measurement, measure
from benchmarks.options import COUNT, LENGTH, directory_option
from benchmarks.report import VALUES, Sheet, show_lines
from benchmarks.sample import number
from benchmarks.system_run import TROUBLE, WARM_UP
from benchmarks.systems.registry import ALL

SHOWN: Final = (VALUES["p50"], VALUES["server CPU"], VALUES["throughput"])
COLUMNS: Final = ("system", "p50 ms", "server µs", "commands/s", "ours / theirs: p50", "server CPU", "throughput")


def rows_of(titles: list[str], turns: list[list[Measurement]]) -> list[tuple[str, ...]]:
    """The table: medians of the turns, and for all but the first system the ratios with their quartiles."""
    rows = []
    for which, title in enumerate(titles):
        own = [turn[which] for turn in turns]
        figures = [number(median(map(value, own))) for value in SHOWN]
        ratios = [_ratio([value(turn[0]) / value(turn[which]) for turn in turns]) if which else "" for value in SHOWN]
        rows.append((title, *figures, *ratios))
    return rows


def _ratio(ratios: list[float]) -> str:
    low, middle, high = quantiles(ratios)
    return f"{middle:.2f} × ({low:.2f} – {high:.2f})"


@click.command()
@click.option("--systems", default="ours,etcd,zookeeper", show_default=True, help=f"Of {', '.join(ALL)}.")
@click.option("--connections", default=1, show_default=True, type=COUNT, help="Clients.")
@click.option("--outstanding", default=1, show_default=True, type=COUNT, help="Requests under way, of each.")
@click.option("--reads", default=0, show_default=True, type=click.Choice([0, 9, 10]), help="Reads in ten requests.")
@click.option("--turns", default=40, show_default=True, type=click.IntRange(min=2), help="Turns of each system.")
@click.option("--seconds", default=0.5, show_default=True, type=LENGTH, help="Length of a turn.")
@directory_option
def main(
    systems: str, connections: int, outstanding: int, reads: int, turns: int, seconds: float, directory: Path | None
) -> None:
    """Compare systems that run at the same time. The first one is "ours"."""
    console = Console()
    subjects, notes = chosen(systems)
    for note in notes:
        console.print(note, markup=False)
    load = Load(connections, outstanding, reads=reads)
    with contextlib.ExitStack() as stack:
        try:
            for system in subjects:
                stack.enter_context(running(system, directory))
                measure(system, WARM_UP, system.warm_up_s)
            found = [[measure(system, load, seconds) for system in subjects] for _ in range(turns)]
        except TROUBLE as error:
            raise click.ClickException(str(error)) from error
    show_lines(Sheet(str(load), COLUMNS, rows_of([system.title for system in subjects], found)), console)

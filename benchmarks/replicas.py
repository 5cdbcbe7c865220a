"""What each added replica costs: three and five nodes of each system, side by side.

    python -m benchmarks.replicas [--systems ours,etcd,zookeeper] [--slices 8] [--seconds 0.5]

Both clusters of a system run at once, and take turns under each load; the one whose turn it is not is idle. A replica
costs half of what five nodes need more than three did just before or after: the median of these differences.
"""

from pathlib import Path
from statistics import median
from typing import Final

import click
from rich.console import Console

from benchmarks.load import Load
from benchmarks.measure import Measurement, measure
from benchmarks.options import COUNT, LENGTH, directory_option
from benchmarks.peers.registry import ALL
from benchmarks.peers.system import System
from benchmarks.report import Sheet, show_lines
from benchmarks.running import running
from benchmarks.sample import number
from benchmarks.turn import TROUBLE, WARM_UP
from benchmarks.versus import chosen

LOADS: Final = [Load(*shape) for shape in ((1, 1), (64, 1), (256, 1), (8, 32))]
FEW, MANY = 3, 5
COLUMNS: Final = ("load", "system", "3 nodes: µs", "5 nodes: µs", "a replica more: µs", "throughput of 5 nodes")


def compare(few: System, many: System, load: Load, slices: int, seconds: float) -> tuple[str, ...]:
    """Put a load on both in turns, and return the row of the table.

    Raises:
        LoadError, ClusterError, OSError: it did not work.
    """
    pairs: list[tuple[Measurement, Measurement]] = []
    for _ in range(slices):
        pairs.append((measure(few, load, seconds), measure(many, load, seconds)))
    added = [(five.server_us - three.server_us) / (MANY - FEW) for three, five in pairs]
    return (
        str(load),
        few.title,
        number(median(three.server_us for three, _ in pairs)),
        number(median(five.server_us for _, five in pairs)),
        number(median(added)),
        f"{number(median(five.throughput / three.throughput for three, five in pairs))} ×",
    )


@click.command()
@click.option("--systems", default="ours,etcd,zookeeper", show_default=True, help=f"Of {', '.join(ALL)}.")
@click.option("--slices", default=8, show_default=True, type=COUNT, help="Turns of each cluster under each load.")
@click.option("--seconds", default=0.5, show_default=True, type=LENGTH, help="Length of a turn.")
@directory_option
def main(systems: str, slices: int, seconds: float, directory: Path | None) -> None:
    """Measure what a replica costs. CPU time is that of all nodes, for each command."""
    console = Console()
    small, notes = chosen(systems, FEW)
    large, _ = chosen(systems, MANY)
    for note in notes:
        console.print(note, markup=False)
    rows = []
    for few, many in zip(small, large, strict=True):
        try:
            with running(few, directory), running(many, directory):
                for cluster in (few, many):
                    measure(cluster, WARM_UP, min(cluster.warm_up_s, 3.0))
                rows += [compare(few, many, load, slices, seconds) for load in LOADS]
        except TROUBLE as error:
            console.print(f"{few.title} was broken off: {error}", markup=False)
    show_lines(Sheet("Replicas", COLUMNS, rows), console)


if __name__ == "__main__":
    main()

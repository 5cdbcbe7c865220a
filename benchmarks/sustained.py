"""Does it stay flat? Full load for millions of commands, then a restart of all nodes.

    python -m benchmarks.sustained [--commands 2000000] [--seconds 3600] [--connections 10] [--outstanding 100]

Prints a line for each portion of the load, then the medians of each quarter, and how long the nodes take from a cold
start of the process until /readyz says yes, with all that history behind them.

A machine that others use as well changes its speed. So after the load the cluster and a fresh one are loaded in turns,
which tells what its age has cost and takes two and a half minutes more.
"""

import statistics
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click
from rich.console import Console

from benchmarks.again import once_more_if_broken_off
from benchmarks.options import COUNT, LENGTH, directory_option
from benchmarks.running import deposit, serving
from benchmarks.usage import disk_bytes, usage_of
from paxos_twisted.lab.local.cluster import LocalCluster
from paxos_twisted.observe.node_api import NodeStatus
from paxos_twisted.types import NodeId

PORTION_S = 10.0
TURNS = 30
"""Of the old cluster and of a fresh one, …"""
TURN_S = 2.0
"""… of this length."""
MIB = 2**20


def pids_of(cluster: LocalCluster) -> list[int]:
    """The nodes' processes."""
    processes = [cluster.process(NodeId(node)) for node in cluster.config.members]
    return [process.pid for process in processes if process is not None]


def statuses_of(cluster: LocalCluster) -> list[NodeStatus]:
    """What the nodes that answer say of themselves."""
    return [status for status in cluster.statuses().values() if isinstance(status, NodeStatus)]


class Portion(NamedTuple):
    """Some seconds of the load, and what the nodes were like after them."""

    throughput: float
    """Commands per second."""
    p50_ms: float
    p99_ms: float
    memory_mib: tuple[float, ...]
    """Of each node."""
    disk_mib: float
    """Of all nodes together."""

    def cells(self) -> tuple[str, ...]:
        """As `HEADINGS` call them."""
        return (
            f"{self.throughput:,.0f}",
            f"{self.p50_ms:.1f}",
            f"{self.p99_ms:.1f}",
            " ".join(f"{size:.0f}" for size in self.memory_mib),
            f"{self.disk_mib:.0f}",
        )


HEADINGS = ("commands/s", "p50 ms", "p99 ms", "node MiB", "disk MiB")


def line(what: str, cells: Iterable[str]) -> str:
    """Cells below their headings."""
    return "  ".join((what.rjust(13), *(cell.rjust(len(head)) for head, cell in zip(HEADINGS, cells, strict=True))))


def quarters(portions: Sequence[Portion]) -> Iterator[Portion]:
    """Of each quarter, as far as there is one: medians, and memory and disk at its end."""
    for quarter in range(4):
        part = portions[len(portions) * quarter // 4 : len(portions) * (quarter + 1) // 4]
        if part:
            yield part[-1]._replace(
                throughput=statistics.median(portion.throughput for portion in part),
                p50_ms=statistics.median(portion.p50_ms for portion in part),
                p99_ms=statistics.median(portion.p99_ms for portion in part),
            )


def measure(
    cluster: LocalCluster, connections: int, outstanding: int, seconds: float = PORTION_S
) -> tuple[int, Portion]:
    """One portion: how many commands it had, and the rest."""
    sample = once_more_if_broken_off(partial(deposit, cluster, connections, outstanding, seconds))
    return sample.commands, Portion(
        sample.throughput,
        sample.percentile_ms(50),
        sample.percentile_ms(99),
        tuple(usage_of([pid]).rss_bytes / MIB for pid in pids_of(cluster)),
        disk_bytes(cluster.directory) / MIB,
    )


def beside_a_fresh_one(cluster: LocalCluster, connections: int, outstanding: int) -> list[float]:
    """Load the cluster and a fresh one in turns: for each turn, its throughput divided by that of the fresh one."""
    with serving(cluster.directory.parent, more="security: clear") as fresh:
        measure(fresh, connections, outstanding)  # warm
        throughputs = [
            [measure(each, connections, outstanding, TURN_S)[1].throughput for each in (cluster, fresh)]
            for _ in range(TURNS)
        ]
    return [old / new for old, new in throughputs]


@click.command()
@click.option("--commands", default=2_000_000, show_default=True, type=COUNT, help="End after so many commands …")
@click.option("--seconds", default=3600.0, show_default=True, type=LENGTH, help="… or after so long.")
@click.option("--connections", default=10, show_default=True, type=COUNT)
@click.option(
    "--outstanding", default=100, show_default=True, type=COUNT, help="Requests under way on each connection."
)
@directory_option
def main(commands: int, seconds: float, connections: int, outstanding: int, directory: Path | None) -> None:
    """Load a cluster of three for long and watch its memory and disk."""
    console = Console()
    with serving(directory, more="security: clear") as cluster:
        console.print(line("commands", HEADINGS), soft_wrap=True)
        portions: list[Portion] = []
        done, begin = 0, time.monotonic()
        while done < commands and time.monotonic() - begin < seconds:
            count, portion = measure(cluster, connections, outstanding)
            done += count
            portions.append(portion)
            console.print(line(f"{done:,}", portion.cells()), soft_wrap=True)
        changes = max(status.leader_changes for status in statuses_of(cluster))
        for number, quarter in enumerate(quarters(portions), 1):
            console.print(line(f"quarter {number}", quarter.cells()), soft_wrap=True)
        console.print(
            f"{done:,} commands in {time.monotonic() - begin:,.0f} s; the leader was elected {changes} time(s)"
        )
        low, middle, high = statistics.quantiles(beside_a_fresh_one(cluster, connections, outstanding))
        console.print(
            f"in turns with a fresh cluster: {middle:.2f} × its throughput (half of the turns: {low:.2f} – {high:.2f})",
            soft_wrap=True,
        )
        cluster.stop(*cluster.config.members)
        begin = time.monotonic()
        cluster.start()
        cluster.wait_ready()
        console.print(
            f"all nodes restarted: ready after {time.monotonic() - begin:.2f} s, start of the processes included"
        )


if __name__ == "__main__":
    main()

"""What it costs a node that it always records its last minute, while nobody looks at the live page.

    python -m benchmarks.recording [--connections 64] [--outstanding 1] [--turns 100] [--seconds 0.3]

Two clusters differ by more than that. So the same processes work with and without it, in short turns.
"""

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from statistics import mean, stdev
from unittest.mock import patch

import click

from benchmarks.load import Load
from benchmarks.options import COUNT, LENGTH, directory_option
from benchmarks.peers.ours import Ours
from benchmarks.profile import threads_of
from benchmarks.running import running
from benchmarks.turn import TROUBLE

Turn = Callable[[Callable[[], None]], float]
"""Calls its argument when it begins and when it ends. Returns how much was done: commands, or seconds."""


def compare(pids: dict[str, int], turn: Turn, turns: int, unit: str) -> None:
    """Print the processor time of each node with and without recording."""
    costs: dict[tuple[str, bool], list[float]] = {(name, is_on): [] for name in pids for is_on in (True, False)}
    marks: list[list[int]] = []

    def mark() -> None:
        marks.append([sum(thread.cpu_ns for thread in threads_of(pid).values()) for pid in pids.values()])

    for number in range(2 * turns):
        is_on = number % 4 in (0, 3)  # each is as often the first of a pair
        for pid in pids.values():
            os.kill(pid, signal.SIGUSR2 if is_on else signal.SIGUSR1)
        done = turn(mark)
        for name, before, after in zip(pids, *marks[-2:], strict=True):
            costs[name, is_on].append((after - before) / 1e3 / done)
    for name in pids:
        on, off = costs[name, True], costs[name, False]
        more = [100 * (one - other) / mean(off) for one, other in zip(on, off, strict=True)]
        click.echo(
            f"{name}: {mean(on):.2f} µs {unit} with, {mean(off):.2f} without: "
            f"{mean(more):+.1f} % ± {stdev(more) / turns**0.5:.1f} (standard error)"
        )


@click.command()
@click.option(
    "--connections", default=64, show_default=True, type=click.IntRange(0), help="Clients; 0: an idle cluster."
)
@click.option("--outstanding", default=1, show_default=True, type=COUNT, help="Requests under way, of each.")
@click.option("--turns", default=100, show_default=True, type=click.IntRange(min=2), help="With, and as many without.")
@click.option("--seconds", default=0.3, show_default=True, type=LENGTH, help="Length of a turn.")
@directory_option
def main(connections: int, outstanding: int, turns: int, seconds: float, directory: Path | None) -> None:
    """Measure nodes with and without recording."""
    system = Ours(3)

    def turn(mark: Callable[[], None]) -> float:
        if connections:
            return system.load(Load(connections, outstanding), seconds, mark, mark).commands
        mark()
        time.sleep(seconds)
        mark()
        return seconds

    try:
        with patch.dict(os.environ, PYTHONPATH=str(Path(__file__).with_name("switch"))), running(system, directory):
            leader = system.leader()
            nodes = zip(system.cluster.alive(), system.pids(), strict=True)
            pids = {f"node {node}, {'leader' if node == leader else 'follower'}": pid for node, pid in nodes}
            turn(lambda: None)
            compare(pids, turn, turns, "a command" if connections else "a second")
    except TROUBLE as error:
        raise click.ClickException(str(error)) from error


if __name__ == "__main__":
    main()

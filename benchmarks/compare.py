"""Comparison of Paxos-Twisted with etcd, ZooKeeper and PySyncObj on one host (`make bench`).

    python -m benchmarks compare [--quick] [--systems ours,etcd] [--markdown FILE] [--json FILE] [--plots DIRECTORY]

Each system runs as three processes on the same disk, with its default durability. A minimal closed-loop client sends
all requests to the leader. The systems run one at a time, interleaved (A B C A B C). Tables report the median ± half
the range. Systems that are not installed are skipped, and no run starts if it is expected to exceed the time limit.
"""

import shlex
import sys
import time
from pathlib import Path

import click
import msgspec
from rich.console import Console

from benchmarks.clusters import scratch_directory
from benchmarks.compiled import describe_compiler
from benchmarks.load import BATCH_SIZE, Load
from benchmarks.measure import Results, SystemInfo, describe_host
from benchmarks.options import COUNT, DURATION, directory_option
from benchmarks.plots import write_plots
from benchmarks.report import print_results, render_markdown
from benchmarks.system_run import Plan, benchmark_system
from benchmarks.systems.registry import SYSTEMS
from benchmarks.systems.system import System
from paxos_twisted.common.process import raise_fd_limit

WRITE_LOADS = [Load(*shape) for shape in ((1, 1), (8, 1), (64, 1), (256, 1), (1000, 1), (8, 32), (10, 100))]
BATCH_LOAD = Load(4, 1, batch=BATCH_SIZE)
READ_LOADS = [Load(*shape, reads=reads) for reads in (10, 9) for shape in ((1, 1), (64, 1), (256, 1), (8, 32))]
VALUE_SIZE_LOADS = [Load(64, 1, value_bytes, reads=reads) for value_bytes in (100, 1024, 16_384) for reads in (0, 10)]

FULL_PLAN = Plan(
    [*WRITE_LOADS, BATCH_LOAD, *READ_LOADS, *VALUE_SIZE_LOADS],
    seconds=2.0,
    rounds=3,
    kills=3,
    warm_up_s_max=10.0,
    limit_s=30 * 60.0,
)
QUICK_LOADS = [Load(*shape) for shape in ((1, 1), (64, 1), (256, 1), (8, 32))]
QUICK_READS = [Load(1, 1, reads=10), Load(64, 1, reads=10), Load(64, 1, reads=9)]
QUICK_PLAN = Plan(
    [*QUICK_LOADS, BATCH_LOAD, *QUICK_READS, Load(64, 1, 1024)],
    seconds=0.8, rounds=2, kills=1, warm_up_s_max=3.0, limit_s=120.0,
)  # fmt: skip

DEFAULT_SYSTEMS = "ours,ours-kv,ours-stale,etcd,zookeeper,pysyncobj,pysyncobj-memory"

FILE_LIMIT = 4096
"""File descriptor limit: enough for 1,000 connections, with headroom."""


def select_systems(names: str, nodes: int = 3) -> tuple[list[System], list[str]]:
    """Return the available systems among the comma-separated `names`, and a note for each unavailable one.

    Raises:
        click.BadParameter: A name is unknown.
    """
    systems, notes = [], []
    for name in names.split(","):
        if name not in SYSTEMS:
            raise click.BadParameter(
                f"unknown system {name!r}; choose from {', '.join(SYSTEMS)}", param_hint="--systems"
            )
        reason = SYSTEMS[name].unavailable_reason()
        if reason is None:
            systems.append(SYSTEMS[name](nodes))
        else:
            notes.append(f"Skipped: {reason}")
    return systems, notes


def compare(systems: list[System], plan: Plan, work_dir: Path, results: Results, console: Console) -> None:
    """Run the systems in rotation until the plan is complete or the time limit is reached."""
    started, longest_run_s = time.monotonic(), 0.0
    with console.status("") as status:
        for run_index in range(plan.rounds * len(systems)):
            round_, system_index = divmod(run_index, len(systems))
            if time.monotonic() - started + longest_run_s > plan.limit_s:
                results.notes.append(f"Time limit reached after {run_index} of {plan.rounds * len(systems)} runs.")
                return
            run_started = time.monotonic()
            with scratch_directory(work_dir) as directory:
                name = f"{systems[system_index].title}, round {round_ + 1} of {plan.rounds}"
                benchmark_system(systems[system_index], plan, directory, results, status.update, name)
            elapsed = time.monotonic() - run_started
            console.print(f"{name}: {elapsed:.0f} s", highlight=False)
            longest_run_s = max(longest_run_s, elapsed)


@click.command()
@click.option("--quick", is_flag=True, help="Run a two-minute subset. The results are only indicative.")
@click.option(
    "--systems", default=DEFAULT_SYSTEMS, show_default=True, help=f"Comma-separated list of: {', '.join(SYSTEMS)}."
)
@click.option(
    "--nodes", default=3, show_default=True, type=click.Choice([3, 5, 7]), help="Number of nodes per cluster."
)
@click.option("--seconds", type=DURATION, help="Duration of each measurement.")
@click.option("--rounds", type=COUNT, help="Number of runs per system.")
@click.option("--limit", type=DURATION, help="Time limit in minutes.")
@directory_option
@click.option(
    "--markdown", "markdown_path", type=click.Path(path_type=Path), help="Also write the tables to this file."
)
@click.option("--json", "json_path", type=click.Path(path_type=Path), help="Also write every measurement to this file.")
@click.option("--plots", type=click.Path(path_type=Path), help="Also write plots to this directory.")
def main(  # noqa: PLR0913 - one parameter per option
    quick: bool,
    systems: str,
    nodes: int,
    seconds: float | None,
    rounds: int | None,
    limit: float | None,
    directory: Path | None,
    markdown_path: Path | None,
    json_path: Path | None,
    plots: Path | None,
) -> None:
    """Compare Paxos-Twisted with other systems on this host."""
    plan = QUICK_PLAN if quick else FULL_PLAN
    plan = plan._replace(
        seconds=seconds or plan.seconds, rounds=rounds or plan.rounds, limit_s=limit * 60 if limit else plan.limit_s
    )
    available, notes = select_systems(systems, nodes)
    console = Console() if sys.stdout.isatty() else Console(width=200)
    raise_fd_limit(FILE_LIMIT)
    with scratch_directory(directory) as work_dir:
        method = (
            f"{nodes} nodes each on one host; closed loop, median ± half the range of {plan.rounds} × "
            f"{plan.seconds:g} s each, systems interleaved"
        )
        results = Results(
            environment=[
                shlex.join(["python", "-m", "benchmarks", *sys.argv[1:]]),
                describe_host(work_dir),
                method,
                describe_compiler(),
            ],
            systems=[
                SystemInfo(system.name, system.title, system.version(), system.settings(), "") for system in available
            ],
            notes=notes,
        )
        for note in notes:
            console.print(note, markup=False)
        try:
            compare(available, plan, work_dir, results, console)
        except KeyboardInterrupt:
            results.notes.append("Interrupted by the user.")
    print_results(results, console)
    if markdown_path is not None:
        markdown_path.write_text(render_markdown(results), encoding="utf-8")
    if json_path is not None:
        json_path.write_bytes(msgspec.json.format(msgspec.json.encode(results)) + b"\n")
    if plots is not None:
        console.print(write_plots(results, plots), markup=False)

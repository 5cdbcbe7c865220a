"""The stories of paxoscluster, each on a cluster of its own: demo, soak, failover, course, and one's own."""

import contextlib
import inspect
import os
import runpy
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.table import Table

from paxos_twisted.apps.cli_option import application_option
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_lab import faults
from paxos_twisted_lab.commands.runner import inventory_option, screen, story_options, tell, world_option
from paxos_twisted_lab.experiment import Play
from paxos_twisted_lab.experiments.demo import demo as demo_story
from paxos_twisted_lab.experiments.epaxos_examples import CONFIG as COURSE_CONFIG
from paxos_twisted_lab.experiments.epaxos_examples import NODES as COURSE_NODES
from paxos_twisted_lab.experiments.epaxos_examples import course as course_story
from paxos_twisted_lab.experiments.failover import KINDS
from paxos_twisted_lab.experiments.failover import failover as failover_story
from paxos_twisted_lab.experiments.soak import CONFIG as SOAK_CONFIG
from paxos_twisted_lab.experiments.soak import soak as soak_story
from paxos_twisted_lab.report.console_svg import save_picture
from paxos_twisted_lab.report.terminal import WIDTH, Progress


@click.command()
@click.option("--clients", type=click.IntRange(1, 64), default=3, show_default=True)
@click.option("-n", "--requests", type=click.IntRange(1, 100_000), default=500, show_default=True, help="Per client.")
@click.option("--kill-at", type=click.IntRange(1), help="Kill the leader after so many answers. Default: half of them.")
@click.option("--profile", type=click.Choice(["default", "lab"]), default="default", show_default=True)
@click.option("--svg", type=click.Path(dir_okay=False, path_type=Path), help="Save the output as a picture.")
@world_option
@inventory_option
@story_options
def demo(clients: int, requests: int, kill_at: int | None, profile: str, svg: Path | None, **options: Any) -> None:
    """Kill the leader under load, and see that nothing is lost."""
    total = clients * requests
    if kill_at is not None and kill_at > total:
        raise click.UsageError(f"--kill-at: there are only {total} requests")
    width, quiet = None if svg is None else WIDTH, options["output"] == "json"
    console = Console(markup=False, highlight=False, record=svg is not None, width=width, quiet=quiet)
    title = "a bank that survives the death of its leader"
    count = options["f"]
    steps = screen(console)
    steps.opened(
        title,
        f"{2 * count + 1} replicas agree on every transaction with Multi-Paxos; any "
        f"{'one' if count == 1 else count} of them may die at any moment.",
    )

    async def story(play: Play) -> None:
        await demo_story(play, clients, requests, kill_at or max(1, total // 2))

    with _ending_with_picture(console, svg):
        try:
            tell("demo", title, story, steps, console, profile=profile, **options)
        except SystemExit as end:
            if not end.code and options["output"] == "table":
                console.print(_now_try())
            raise


def _now_try() -> Table:
    """What to do next. As it can be typed: after `make demo` the shell does not find our programs yet."""
    started = Path(min(sys.argv[0], os.path.relpath(sys.argv[0]), key=len))
    where = "" if shutil.which(started.name) else f"{started.parent}/"
    table = Table(title="Now try", title_justify="left", title_style="bold", show_header=False, box=None)
    table.add_row(f"{where}paxoscluster up --watch", "your own cluster, and what its nodes say")
    table.add_row(f"{where}paxoscluster kill leader", "in another terminal: read who takes over")
    table.add_row(f"{where}paxossim mutants any-vrnd", "break a rule of Paxos, and see the harm")
    return table


@click.command()
@click.option("--rounds", type=click.IntRange(1, 1_000_000), help="Number of faults. Default: 100, or until --seconds.")
@click.option("--seconds", type=click.FloatRange(1), help="Time limit.")
@click.option(
    "--kind",
    "kinds",
    multiple=True,
    type=click.Choice(sorted({*faults.HARMS, *faults.LEADERLESS_HARMS})),
    help="Only these faults.",
)
@click.option(
    "--overlap",
    type=click.FloatRange(0, 1),
    default=0.75,
    show_default=True,
    help="Share of changes, upgrades and backups that a second fault falls into (processes only).",
)
@click.option("--engine", type=click.Choice(list(ENGINES)), default="multipaxos", show_default=True)
@application_option
@world_option
@inventory_option
@story_options
def soak(rounds: int | None, seconds: float | None, kinds: tuple[str, ...], overlap: float, **options: Any) -> None:
    """Break a cluster at random, and check everything.

    Whatever happens to a cluster in years happens under load: nodes are killed, frozen, cut off and replaced, disks are
    full, clocks are wrong, versions change. After every few faults all data is read: answers must be linearizable, each
    request must have taken effect once, and all nodes must be equal. Now and then a backup is restored as a second
    cluster. The first violation ends the soak with exit code 3, and keeps all logs and data.
    """
    if rounds is None and seconds is None:
        rounds = 100
    possible = faults.harms(options["engine"])
    for kind in kinds:
        if kind not in possible:
            raise click.UsageError(
                f"--kind: with engine {options['engine']} there are {', '.join(possible)}, not {kind!r}"
            )

    async def story(play: Play) -> None:
        await soak_story(play, rounds, seconds, kinds=kinds, overlap=overlap)

    title = "Faults without end, and the proof that nothing was lost"
    with Progress(Console(stderr=True, markup=False), rounds) as show:
        tell("soak", title, story, show, more=SOAK_CONFIG, **options)


@click.command()
@click.option("--times", type=click.IntRange(1, 10_000), default=20, show_default=True)
@click.option("--kind", type=click.Choice(list(KINDS)), default="kill", show_default=True)
@click.option("--clients", type=click.IntRange(1, 64), default=3, show_default=True)
@click.option("--engine", type=click.Choice(list(ENGINES)), default="multipaxos", show_default=True)
@world_option
@inventory_option
@story_options
def failover(times: int, kind: str, clients: int, **options: Any) -> None:
    """Measure how long clients wait after a fault.

    \b
    kill           kill -9 the leader
    freeze         SIGSTOP the leader
    stop           SIGTERM the leader (a planned restart)
    restart        SIGTERM a follower
    kill-follower  kill -9 a follower

    Each wait is split into phases (docs/fault-injection.md). The exit code is 3 if clients wait longer than promised.
    """

    async def story(play: Play) -> None:
        await failover_story(play, kind, times, clients)

    title = f"{KINDS[kind].capitalize()}: {times} times under the load of {clients} clients"
    with Progress(Console(stderr=True, markup=False), times) as show:
        tell(kind, title, story, show, **options)


@click.command()
@world_option
@story_options
def course(**options: Any) -> None:
    """Play the three situations of the EPaxos course.

    Replicas are numbered from 0 as in the text: replica 0 is node 1. docs/teaching.md explains the output.
    """
    options["f"] = COURSE_NODES // 2
    title = "The situations of the EPaxos course"
    tell("course", title, course_story, more=COURSE_CONFIG, engine="epaxos", application="kv", **options)


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--engine", type=click.Choice(list(ENGINES)), default="multipaxos", show_default=True)
@application_option
@world_option
@inventory_option
@story_options
def experiment(file: Path, **options: Any) -> None:
    """Run an experiment of your own.

    FILE is a Python file with a function of the same name: `async def twice(play)` in twice.py. docs/architecture.md
    has an example.
    """
    story = runpy.run_path(str(file)).get(file.stem)
    if not inspect.iscoroutinefunction(story):
        raise click.UsageError(f"{file} needs a function: async def {file.stem}(play)")
    tell("experiment", file.stem, story, **options)


@contextlib.contextmanager
def _ending_with_picture(console: Console, svg: Path | None) -> Iterator[None]:
    """Save what the console has shown, however it ends."""
    try:
        yield
    finally:
        if svg is not None:
            save_picture(console, svg, "make demo")

"""How commands tell a story: make its world, play it, write and print the report, end with the verdict."""

import contextlib
import json
import secrets
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, Final, NoReturn, TypeVar

import click
from rich.console import Console

from paxos_twisted.admin.consistency_check import Check, Verdict
from paxos_twisted.cli.command_line import EXIT_OK, EXIT_UNKNOWN, EXIT_VIOLATION
from paxos_twisted.common.stdio import EXIT_INTERRUPTED
from paxos_twisted_lab.backend import World
from paxos_twisted_lab.commands.command_line import f_option
from paxos_twisted_lab.experiment import Play, Show, perform
from paxos_twisted_lab.live_backend import Interrupted
from paxos_twisted_lab.local.backend import Processes
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.machines.backend import Machines, prepare_machines
from paxos_twisted_lab.report.files import write
from paxos_twisted_lab.report.model import Run
from paxos_twisted_lab.report.terminal import Screen, ending
from paxos_twisted_lab.simulator.backend import Simulated
from paxos_twisted_lab.simulator.invariants import Violation

EXIT_OF_VERDICT: Final = {Verdict.OK: EXIT_OK, Verdict.UNKNOWN: EXIT_UNKNOWN}
"""Else `EXIT_VIOLATION`."""

TELL_THEIR_OWN_END: Final = ("demo", "chat-tests")
"""Other stories end with a word about their report."""

PROCESSES: Final = "processes"
SIMULATED: Final = "simulated"

Command = TypeVar("Command", bound=Callable[..., Any])


def story_options(command: Command) -> Command:
    """What every story can be told."""
    for option in (
        click.option("--output", type=click.Choice(["table", "json"]), default="table", show_default=True),
        click.option(
            "--report",
            type=click.Path(file_okay=False, path_type=Path),
            help="Write a page with plots here.",
        ),
        click.option(
            "--dir",
            "directory",
            type=click.Path(file_okay=False, path_type=Path),
            help="Keep all files here.",
        ),
        click.option("--seed", type=int, envvar="PAXOS_SEED", help="Seed of faults and requests."),
        f_option,
    ):
        command = option(command)
    return command


world_option: Final = click.option(
    "--world",
    type=click.Choice([PROCESSES, SIMULATED]),
    default=PROCESSES,
    show_default=True,
    help="Real processes, or a simulation in virtual time.",
)


def needs_processes(why: str) -> Callable[[Command], Command]:
    """The option --world of a story that runs only on processes: it says why."""

    def check(_context: click.Context, _option: click.Parameter, world: str | None) -> None:
        if world == SIMULATED:
            raise click.UsageError(
                f"--world: this story cannot be simulated: {why}. Try: paxoscluster soak --world simulated"
            )

    return click.option(
        "--world", type=click.Choice([PROCESSES, SIMULATED]), hidden=True, expose_value=False, callback=check
    )


inventory_option: Final = click.option(
    "--inventory",
    type=click.Path(exists=True, path_type=Path),
    help="Use the cluster that ansible/deploy.yml has made on these machines.",
)


def screen(out: Console) -> Screen:
    """Every step on `out`; what moves, on stderr."""
    return Screen(out, Console(stderr=True, markup=False))


def tell(
    name: str,
    title: str,
    story: Callable[[Play], Awaitable[None]],
    show: Show | None = None,
    console: Console | None = None,
    *,
    report: Path | None,
    output: str,
    **about: Any,
) -> NoReturn:
    """`told`, then `end`."""
    out = console or Console(markup=False, highlight=False, quiet=output == "json")
    show = show or screen(out)
    end(told(name, title, story, show, **about), out, report, output, is_brief=show.is_detailed)


def told(
    name: str,
    title: str,
    story: Callable[[Play], Awaitable[None]],
    show: Show,
    *,
    seed: int | None,
    directory: Path | None,
    **about: Any,
) -> Run:
    """Play a story in a world that is made for it, see `made`. What is known of a bad end is kept."""
    seed = secrets.randbelow(2**31) if seed is None else seed
    with folder_for(name, directory) as (folder, keep), made(folder, seed, name, **about) as world:
        play = Play(world, name, title, seed, show)
        try:
            run = world.play(lambda: perform(play, story))
        except Interrupted:
            Console(stderr=True, markup=False).print(ending(play.finish().scenarios[0], is_interrupted=True))
            raise
        except Violation as error:
            play.note([Check("every invariant holds at every moment", Verdict.VIOLATION, str(error))])
            run = play.finish()
        is_bad = run.verdict not in (Verdict.OK, Verdict.MISSED)
        if is_bad:
            keep()
        if is_bad or directory is not None:
            write(run, folder)
            run.scenarios[0].raw = {"Report, history, logs and data": str(folder)}
    return run


def end(run: Run, out: Console, report: Path | None, output: str, *, is_brief: bool = False) -> NoReturn:
    """Write the report, print it, and end the program. `is_brief`: most of it was shown already."""
    if report is not None:
        write(run, report)
    if output == "json":
        click.echo(json.dumps(run.as_json(), indent=2, ensure_ascii=False))
    else:
        for scene in run.scenarios:
            out.print(ending(scene, is_brief=is_brief and scene.verdict is Verdict.OK))
        if report is not None:
            out.print(f"Open the report in a browser: {report / 'index.html'}", soft_wrap=True)
        elif run.name not in TELL_THEIR_OWN_END:
            out.print("For a page with plots, add: --report FOLDER", style="dim")
    raise SystemExit(EXIT_OF_VERDICT.get(run.verdict, EXIT_VIOLATION))


@contextlib.contextmanager
def made(
    folder: Path,
    seed: int,
    name: str,
    prepare: Callable[[LocalCluster], object] = lambda cluster: None,
    *,
    world: str = PROCESSES,
    inventory: Path | None = None,
    f: int,
    **about: Any,
) -> Iterator[World]:
    """A new cluster in `folder`, see `LocalCluster.create`. None of its processes is left in the end. Or that of an
    inventory, as it is."""
    if inventory is not None:
        if world == SIMULATED:
            raise click.UsageError("--inventory names real machines, and --world simulated does not: leave one out")
        with tempfile.TemporaryDirectory(prefix="paxos-failover-") as work_dir:
            prepare_machines(inventory, Path(work_dir))
            with Machines(Path(work_dir), folder) as machines:
                yield machines
        return
    if world == SIMULATED:
        yield Simulated(seed, folder, f=f, cluster=name, **about)
        return
    with LocalCluster.create(folder, f, name=name, **about) as cluster:
        prepare(cluster)
        yield Processes(cluster)


@contextlib.contextmanager
def folder_for(name: str, directory: Path | None) -> Iterator[tuple[Path, Callable[[], object]]]:
    """The folder that was named; or one that is gone afterwards, unless the function that comes with it was called."""
    folder = directory if directory is not None else Path(tempfile.mkdtemp(prefix=f"paxos-{name}-"))
    folder.mkdir(parents=True, exist_ok=True)
    kept = [folder] if directory is not None else []
    try:
        yield folder, lambda: kept.append(folder)
    except Interrupted:
        raise SystemExit(EXIT_INTERRUPTED) from None
    finally:
        if not kept:
            shutil.rmtree(folder, ignore_errors=True)

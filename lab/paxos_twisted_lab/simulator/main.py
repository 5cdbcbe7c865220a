"""`paxossim`: the simulator's command line."""

import random
import secrets
import sys
from collections.abc import Callable
from functools import partial
from itertools import count, islice
from pathlib import Path
from string import ascii_uppercase
from typing import Any, NoReturn

import click

from paxos_twisted import __version__
from paxos_twisted.apps.cli_option import application_option
from paxos_twisted.cli.click_group import Program
from paxos_twisted.cli.watch import Screen, wanted, wanted_options
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted.observability.recording import page_with
from paxos_twisted.observability.trace_types import Line
from paxos_twisted_lab.simulator.adapters import SUBJECTS
from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosSubject
from paxos_twisted_lab.simulator.counterexample import Harm, film_of, harm_of, recorded
from paxos_twisted_lab.simulator.custom_roles import crash_in, own_roles
from paxos_twisted_lab.simulator.gallery import hang, page_of
from paxos_twisted_lab.simulator.mutants import MUTANTS, hunt
from paxos_twisted_lab.simulator.mutation import Mutant, applied, run_without
from paxos_twisted_lab.simulator.recorder import Recorder
from paxos_twisted_lab.simulator.scenario import run_scenario
from paxos_twisted_lab.simulator.scenarios import SCENARIOS
from paxos_twisted_lab.simulator.swarm import Run, Summary, World, draw_plan, run_seed, run_swarm
from paxos_twisted_lab.simulator.trace import Trace

FAILED = 3
"""Exit code: a property is violated."""

OWN_SEEDS = 100
"""Clusters that somebody's own role must stand. About half a minute."""

TAUGHT = (
    "phase1-minority",
    "phase1-binds-nothing",
    "any-vrnd",
    "accept-below-promise",
    "learner-minority",
    "restart-forgets-votes",
)
"""Rules of Multi-Paxos that everybody should know, and whose absence one recognises in a short run."""


def _world_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """What is simulated."""
    for option in (
        click.option(
            "--nodes",
            default="0",
            type=click.Choice(["0", "3", "5", "7"]),
            help="Nodes. 0: the seed decides.",
        ),
        application_option,
        click.option("--engine", default="multipaxos", show_default=True, type=click.Choice(sorted(SUBJECTS))),
    ):
        command = option(command)
    return command


EXIT_CODES = """\b
Exit codes:
  0  no property was violated
  2  wrong arguments
  3  a property was violated, or a mutant was not noticed
"""


@click.group(
    cls=Program,
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=EXIT_CODES,
    invoke_without_command=True,
)
@click.version_option(__version__, "-V", "--version", prog_name="paxossim")
@click.option(
    "--with",
    "own",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Put an acceptor, learner or proposer of your own into Multi-Paxos. Without a command: look for what it does "
    "wrong.",
)
@click.pass_context
def cli(context: click.Context, own: Path | None) -> None:
    """Simulate whole clusters in one process, in virtual time.

    \b
      paxossim swarm --seeds 10           try ten random clusters
      paxossim replay 7 --trace           read what happens in one of them
      paxossim mutants any-vrnd           break a rule, and see the harm
    """
    if own is None:
        if context.invoked_subcommand is None:
            raise click.exceptions.NoArgsIsHelpError(context)
        return
    try:
        mutant = own_roles(own)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if context.invoked_subcommand is None:
        _try_own(own, mutant)
    context.with_resource(applied(mutant))


def _try_own(own: Path, mutant: Mutant) -> NoReturn:
    """Simulate clusters with roles of somebody's own until something goes wrong, and show it."""
    # A hunt leaves out the life of a cluster, and `replay` does not: only without one do both run the same.
    seeds = islice((seed for seed in count() if not draw_plan(seed).has_life), OWN_SEEDS)
    found = next(filter(None, (hunt(mutant, seed, 1) for seed in seeds)), None)
    if found is None:
        click.echo(f"{OWN_SEEDS} clusters have run with {own}, and every invariant held.")
        sys.exit(0)
    run = found[1]
    if crash := crash_in(own, run.where):
        click.echo(crash)
    else:
        click.echo(f"With {own} something goes wrong. Looking for a short run that shows it ...", err=True)
        _tell(harm_of(mutant) or recorded(partial(run_without, mutant, run.seed), mutant), None)
    click.echo(f"A longer run: paxossim --with {own} replay {run.seed} --trace", err=True)
    sys.exit(FAILED)


@cli.command()
@click.option("--seeds", default=1000, show_default=True, type=click.IntRange(1), help="Number of runs.")
@click.option("--start", default=0, show_default=True, type=click.IntRange(0), help="First seed.")
@click.option("--jobs", default=2, show_default=True, type=click.IntRange(1, 64), help="Processes.")
@click.option("--failures", default=5, show_default=True, type=click.IntRange(1), help="Stop after so many failures.")
@_world_options
def swarm(seeds: int, start: int, jobs: int, failures: int, engine: str, application: str, nodes: str) -> None:
    """Run many random clusters, loads and faults."""
    world = World(engine, application, int(nodes))
    shown = 0.0

    def on_run(run: Run, summary: Summary) -> None:
        nonlocal shown
        if run.error:
            click.echo(f"seed {run.seed} FAILED: {run.error}\n    replay it: {_replay(run.seed, world)}")
        elif summary.seconds - shown >= 10:
            shown = summary.seconds
            click.echo(summary.text(), err=True)

    summary = run_swarm(range(start, start + seeds), jobs, on_run, failures, world)
    click.echo(summary.text())
    if not summary.failures:
        click.echo(f"To read one of these runs: {_replay(start, world)}", err=True)
    sys.exit(FAILED if summary.failures else 0)


@cli.command()
@click.argument("seed", type=int)
@click.option("--trace", "is_told", is_flag=True, help="Tell the run in sentences, as `paxosctl watch` does.")
@wanted_options
@click.option("--raw", "is_raw", is_flag=True, help="Print every event, also of clients and disks.")
@click.option("--tail", default=60, show_default=True, help="Events shown before a failure.")
@click.option("--film", type=click.Path(dir_okay=False, path_type=Path), help="Write a page that plays the run.")
@_world_options
def replay(
    seed: int,
    is_told: bool,
    is_raw: bool,
    tail: int,
    film: Path | None,
    engine: str,
    application: str,
    nodes: str,
    **only: str,
) -> None:
    """Repeat one run of the swarm."""
    world = World(engine, application, int(nodes))
    screen = Screen(range(1, draw_plan(seed, world).nodes + 1), wanted(**only))
    teller = _teller(screen) if is_told or any(only.values()) else None
    trace = Trace(tail, click.echo if is_raw else None, teller)
    run = run_seed(seed, trace, world=world)
    if film is not None:
        recorder = Recorder(f"seed {seed}")
        run_seed(seed, Trace(film=recorder), world=world)  # a run is either told or filmed
        film.write_text(recorder.film().page(), encoding="utf-8")
        click.echo(f"{film}: the run as a film. Open it in a browser.")
    if run.error and not is_raw:
        click.echo("\n".join(run.tail))
    click.echo(
        f"seed {seed}: {run.nodes} nodes, {run.slots} slots, {run.faults} faults, {run.leader_changes} leader changes, "
        f"{run.events} events, {run.virtual_ms} ms of virtual time, trace {trace.lines} lines, sha256 {trace.digest()}"
    )
    if run.error:
        click.echo(run.where if run.error.startswith("CRASH") else "", err=True)
        click.echo(run.error)
        sys.exit(FAILED)
    click.echo("everything held")


@cli.command()
@click.argument("name", required=False)
@click.option("--seeds", default=3, show_default=True, type=click.IntRange(1), help="Runs of each scenario.")
@click.option("--start", default=0, show_default=True, help="First seed.")
@click.option("--trace", "is_told", is_flag=True, help="Tell each run in sentences, as `paxosctl watch` does.")
def scenario(name: str | None, seeds: int, start: int, is_told: bool) -> None:
    """Run a named scenario, or all of them."""
    if name is not None and name not in SCENARIOS:
        raise click.UsageError(f"there is no scenario {name!r}; there are: {', '.join(SCENARIOS)}")
    failed = 0
    told: tuple[str, ...] = ()
    for one in SCENARIOS.values() if name is None else [SCENARIOS[name]]:
        for seed in range(start, start + seeds):
            outcome = run_scenario(one, seed, Trace(60, tell=_teller(Screen()) if is_told else None))
            if name is not None and outcome.told != told:
                told = outcome.told
                click.echo("\n".join(told))
            if outcome.error:
                failed += 1
                click.echo("\n".join(outcome.tail))
                click.echo(f"{one.number:>3} {one.name}: seed {seed} FAILED: {outcome.error}")
        click.echo(f"{one.number:>3} {one.name:26} {one.must_hold}")
    verdict = f"Runs that failed: {failed}" if failed else "These properties hold"
    click.echo(f"{verdict}. To see a run, type: paxossim film --scenario {name or 'NAME'}", err=True)
    sys.exit(FAILED if failed else 0)


@cli.command()
@click.argument("file", type=click.Path(path_type=Path), default="film.html")
@click.option("--scenario", "name", default="failover", show_default=True, help="What happens.")
def film(file: Path, name: str) -> None:
    """Write a page that plays a scenario.

    Open it in a browser. It plays forwards and backwards; click on a message to see what led to it. For a run of the
    swarm: `paxossim replay SEED --film FILE`.
    """
    if name not in SCENARIOS:
        raise click.UsageError(f"there is no scenario {name!r}; there are: {', '.join(SCENARIOS)}")
    recorder = Recorder(name)
    run = run_scenario(SCENARIOS[name], 0, Trace(film=recorder))
    if not run.nodes:
        raise click.ClickException(f"{name} has no cluster that one could film; type: paxossim scenario {name}")
    file.write_text(recorder.film().page(), encoding="utf-8")
    click.echo(f"{file}: {run.virtual_ms} ms of a simulated cluster. Open it in a browser.")


@cli.command()
@click.argument("names", nargs=-1, metavar="[RULE]...")
@click.option("--engine", type=click.Choice(sorted(SUBJECTS)), help="Only rules of this engine.")
@click.option("--all", "is_all", is_flag=True, help="Switch off all rules, one after the other.")
@click.option("--film", type=click.Path(path_type=Path), help="Write a page that plays the run. For one rule.")
def mutants(names: tuple[str, ...], engine: str | None, is_all: bool, film: Path | None) -> None:
    """List the safety rules, or switch off those that are named. The first ones are those that everybody should know.

    Then clusters are simulated until something goes wrong. For a named rule, the shortest run that was found is told.
    """
    if unknown := set(names) - MUTANTS.keys():
        raise click.UsageError(f"there is no rule {min(unknown)!r}; without a name this lists them")
    if film is not None and len(names) != 1:
        raise click.UsageError("--film needs the name of one rule")
    missed = 0
    for one in _rules():
        if (engine is not None and one.engine != engine) or (names and one.name not in names):
            continue
        if not (names or is_all):
            click.echo(f"{one.name:34} {one.rule}")
            continue
        if names:
            click.echo(f"The rule: {one.rule}\nLooking for a short run without it ...", err=True)
            if harm := harm_of(one):
                _tell(harm, film)
                continue
        found = hunt(one)
        if found is None:
            missed += 1
            click.echo(f"{one.name:34} NOT CAUGHT in {one.seeds_max} seeds")
        elif film is not None:
            raise click.ClickException("no run of a cluster was found that misses this rule")
        else:
            click.echo(f"{one.name:34} {found[0]:>4} seeds   {found[1].error[:100]}")
    if not (names or is_all):
        click.echo("\nWhat happens without one of them? Type: paxossim mutants any-vrnd", err=True)
    elif len(names) == 1 and film is None and not missed:
        click.echo(f"\nThe same as a film: paxossim mutants {names[0]} --film harm.html", err=True)
    sys.exit(FAILED if missed else 0)


@cli.command()
@click.option("--runs", default=4, show_default=True, type=click.IntRange(1, len(TAUGHT)), help="Number of questions.")
@click.option("--seed", type=int, help="The same sheet again.")
def exercise(runs: int, seed: int | None) -> None:
    """Print an exercise sheet: which rule is switched off?

    Each question is a short run without one of six rules. The solution goes to standard error.
    """
    seed = secrets.randbelow(10**6) if seed is None else seed
    rng = random.Random(seed)
    rules = dict(zip(rng.sample(TAUGHT, len(TAUGHT)), ascii_uppercase, strict=False))
    click.echo("# Which rule is switched off?\n\nThe nodes follow all of these rules but one, each time another one:\n")
    for name, letter in rules.items():
        click.echo(f"- **{letter}** {MUTANTS[name].rule}")
    chosen = rng.sample(TAUGHT, runs)
    for number, name in enumerate(chosen, 1):
        click.echo(f"Looking for run {number} of {runs} ...", err=True)
        click.echo(f"\n## Run {number}\n\n```")
        harm = harm_of(MUTANTS[name])
        assert harm is not None
        _tell(harm, None)
        click.echo("```")
    solution = ", ".join(f"{number} {rules[name]}" for number, name in enumerate(chosen, 1))
    click.echo(f"Solution: {solution}. The same sheet again: --seed {seed}", err=True)


@cli.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path), default="gallery.html")
@click.option("--engine", type=click.Choice(sorted(SUBJECTS)), help="Only rules of this engine.")
@click.option("--jobs", default=2, show_default=True, type=click.IntRange(1, 64), help="Processes.")
def gallery(file: Path, engine: str | None, jobs: int) -> None:
    """Write a page with a film for each safety rule.

    Each film is the shortest run that was found in which the missing rule does harm. All take five minutes of
    processor time.
    """
    names = [one.name for one in _rules() if engine in (None, one.engine)]
    pictures = []
    for picture in hang(names, jobs):
        pictures.append(picture)
        told = f"{picture.sentences} sentences" if picture.film else "no run of a cluster misses this rule"
        click.echo(f"{picture.name:34} {told}")
    file.write_text(page_of(pictures), encoding="utf-8")
    click.echo(f"{file}: open it in a browser.")


def _rules() -> list[Mutant]:
    """First those that everybody should know."""
    return sorted(MUTANTS.values(), key=lambda one: (one.name not in TAUGHT, one.engine != MultiPaxosSubject.name))


def _tell(harm: Harm, film: Path | None) -> None:
    """How it came to that: line by line, or in the sentences of a film."""
    if film is None:
        Screen(harm.recorder.film().nodes).show(harm.lines)
        click.echo(f"\n✗ {harm.end}")
        return
    told = film_of(harm)
    *steps, end = (event.text for event in told["events"])
    click.echo("\n".join((*steps, f"\n✗ {end}")))
    film.write_text(page_with(told), encoding="utf-8")
    click.echo(f"{film}: the same as a film. Open it in a browser.", err=True)


def _teller(screen: Screen) -> Callable[[Line], None]:
    """Shows the lines as they come."""
    return lambda line: screen.show((line,))


def _replay(seed: int, world: World) -> str:
    """The command that tells a run."""
    own = click.get_current_context().find_root().params["own"]
    program = "paxossim" if own is None else f"paxossim --with {own}"
    return f"{program} replay {seed}{world.options()} --trace"


@standard_streams()
def main() -> None:
    """The console script."""
    cli.main(prog_name="paxossim")


if __name__ == "__main__":
    main()

"""The `paxossim` command-line interface."""

import random
import shlex
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from string import ascii_uppercase
from typing import Any
lazy import secrets
lazy from importlib import resources

import click
lazy from rich.console import Console

from paxos_twisted import __version__
from paxos_twisted.cli.click_group import ProgramGroup
from paxos_twisted.cli.watch import TracePrinter, filter_options, parse_filter
from paxos_twisted.common.output_file import STANDARD_STREAM, OutputFile, OutputFileType, replace_file
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted.common.text_input import FileError
from paxos_twisted.common.types import ENGINE_NAMES
from paxos_twisted.common.user_path import UserPath
from paxos_twisted_lab.simulator.counterexamples.core_rules import CORE_RULES
lazy from paxos_twisted.apps.cli_option import application_option
lazy from paxos_twisted.common.console import make_console
lazy from paxos_twisted.observability.recording.page import render_player
lazy from paxos_twisted.observability.traces.trace_types import TraceLine
lazy from paxos_twisted_lab.roles.handler_checks import check_handlers
lazy from paxos_twisted_lab.roles.loader import HANDLERS, MEMORY_BYTES_MAX, RoleError, load_roles
lazy from paxos_twisted_lab.simulator import mutants, mutation, scenario, swarm
lazy from paxos_twisted_lab.simulator import scenario_catalog as scenarios
lazy from paxos_twisted_lab.simulator.counterexamples import counterexample as counterexamples
lazy from paxos_twisted_lab.simulator.counterexamples import custom_roles, gallery
lazy from paxos_twisted_lab.simulator.tracing.trace import RecordingOptions, Trace
lazy from paxos_twisted_lab.user_code.isolation import Worker, WorkerError
lazy from paxos_twisted_lab.user_code.script import Script, read_script

EXIT_VIOLATION = 3
"""The exit code for an invariant violation or an undetected or broken mutant."""

ROLES_TIMEOUT_S = 900
"""The time limit for simulating custom roles, which normally takes half a minute."""


def _add_config_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that select the fields of `SimConfig`."""
    for option in (
        click.option("--slow-links", is_flag=True, help="Give every run limited bandwidth and long round trips."),
        click.option(
            "--no-partitions", is_flag=True, help="Run primary-backup in no-partitions mode, with crashes only."
        ),
        click.option("--membership-changes", is_flag=True, help="Add membership changes to every run."),
        click.option(
            "--nodes",
            default="0",
            type=click.Choice(["0", "3", "5", "7"]),
            help="Cluster size. With 0, the seed determines it.",
        ),
        application_option,
        click.option("--engine", default="multipaxos", show_default=True, type=click.Choice(sorted(ENGINE_NAMES))),
    ):
        command = option(command)
    return command


EXIT_CODES = """\b
Exit codes:
  0  no invariant was violated
  2  invalid arguments
  3  an invariant was violated, a custom role is wrong, or a mutant was not detected
"""


def _make_config(
    engine: str, application: str, nodes: int, membership_changes: bool, no_partitions: bool, slow_links: bool
) -> swarm.SimConfig:
    config = swarm.SimConfig(engine, application, nodes, membership_changes, no_partitions, slow_links)
    if no_partitions and engine != "primary-backup":
        raise click.UsageError("--no-partitions requires --engine primary-backup.")
    if no_partitions and slow_links:
        raise click.UsageError("--no-partitions cannot be combined with --slow-links.")
    if not config.is_supported:
        raise click.UsageError(f"Application {application} requires an engine with a leader; use multipaxos.")
    if _get_roles_file() is not None and engine != "multipaxos":
        raise click.UsageError(f"--roles requires the multipaxos engine, not {engine}.")
    return config


@click.group(
    cls=ProgramGroup,
    program="paxossim",
    hints={
        r".*\.py": "To test your Paxos roles, run: paxossim --roles {}. To test an application, run: paxossim swarm "
        "--application {}"
    },
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=EXIT_CODES,
    invoke_without_command=True,
)
@click.version_option(__version__, "-V", "--version", prog_name="paxossim")
@click.option(
    "--roles",
    "roles_file",
    type=UserPath(exists=True, dir_okay=False),
    help=(
        "Python file with a custom Multi-Paxos acceptor, learner or proposer. Without a command, check its "
        "handlers one by one, and then in simulated clusters."
    ),
)
@click.pass_context
def cli(context: click.Context, roles_file: Path | None) -> None:
    """Run deterministic cluster simulations in virtual time.

    \b
      paxossim swarm --seeds 10           run ten randomized simulations
      paxossim replay 7 --trace           print the message trace of one run
      paxossim mutants any-vrnd           disable a rule and show a counterexample
      paxossim skeleton roles.py          start writing your own Paxos roles
      paxossim --roles roles.py           check them
    """  # noqa: D301 - Click needs a literal backspace character.
    if roles_file is None:
        if context.invoked_subcommand is None:
            raise click.exceptions.NoArgsIsHelpError(context)
        return
    if context.invoked_subcommand not in (None, "swarm", "replay", "scenario", "record"):
        raise click.UsageError(f"--roles cannot be used with {context.invoked_subcommand}.")
    try:
        script = read_script(roles_file)
        if context.invoked_subcommand is None:
            sys.exit(0 if _check_roles(script) else EXIT_VIOLATION)
        roles = load_roles(script)
    except (FileError, RoleError) as error:
        raise click.UsageError(str(error)) from None
    context.obj = roles
    context.with_resource(mutation.apply_mutant(custom_roles.make_mutant(roles)))


def _check_roles(script: Script) -> bool:
    """Check custom roles handler by handler and then in the simulator, and return whether they passed."""
    roles_file = script.path
    verdicts = []
    for verdict in check_handlers(script):
        click.echo("\n".join((verdict.text, *verdict.warnings)))
        verdicts.append(verdict)
    if any(verdict.has_crashed for verdict in verdicts):
        return False
    failed = [verdict.name for verdict in verdicts if not verdict.has_passed]
    is_safe = False
    terminal = make_console()  # The worker has no terminal to inspect.
    console = make_console(force_terminal=terminal.is_terminal, width=terminal.width)
    simulate = partial(_simulate_roles, script, console, is_correct=not failed)
    try:
        with Worker(simulate, ROLES_TIMEOUT_S, MEMORY_BYTES_MAX) as worker:
            for item in worker:
                if isinstance(item, bool):
                    is_safe = item
                else:
                    click.echo(item)
    except WorkerError as error:
        click.echo(f"✗ {roles_file}: {error}")
    if failed:
        click.echo(f"\nFix {', '.join(failed)}; see above.")
    elif is_safe:
        click.echo(f"To run the bank on these roles: paxoscluster up --roles {shlex.quote(str(roles_file))}", err=True)
    return is_safe and not failed


def _simulate_roles(script: Script, console: Console, *, is_correct: bool) -> Iterator[str | bool]:
    """Yield the text of a report, formatted for `console`, and finally whether all invariants held."""
    roles_file = script.path
    roles = load_roles(script)
    for built_in in HANDLERS:
        if all(role.built_in is not built_in for role in roles):
            yield f"- {built_in.__name__}: not in {roles_file}, so the built-in one is used."
    yield "\nSimulating clusters with faults..." if is_correct else "\nSimulating the effect on a cluster..."
    search = custom_roles.search(roles)
    if search.discarded:
        yield f"Ignored {search.discarded} failed run(s) that also fail with the built-in roles."
    if (counterexample := search.counterexample) is not None:
        with console.capture() as trace:
            TracePrinter(counterexample.recorder.get_recording().nodes, console=console).show(counterexample.lines)
        yield f"{trace.get()}\n✗ {counterexample.conclusion}"
        replay_path = roles_file.with_name(f"{roles_file.stem}-counterexample.html")
        try:
            replace_file(replay_path, render_player(counterexamples.pack_counterexample(counterexample)).encode())
            yield f"To step through this run, open {replay_path} in a browser."
        except OSError as error:
            yield f"Cannot write {replay_path}: {error.strerror}"
    elif is_correct:
        yield f"✓ All invariants held in {search.passed} runs."
    else:
        yield f"It did no damage in {search.passed} runs, which do not cover every case."
    yield counterexample is None


def _get_roles_file() -> Path | None:
    roles_file: Path | None = click.get_current_context().find_root().params["roles_file"]
    return roles_file


def _print_if_roles_are_not_at_fault(rerun: Callable[[], swarm.RunResult]) -> None:
    """Repeat a failed run without the custom roles, if there are any, and say so if it still fails."""
    if roles := click.get_current_context().obj:
        with mutation.apply_mutant(custom_roles.make_baseline(roles)):
            if rerun().error:
                click.echo(f"This run also fails with the built-in roles, so {_get_roles_file()} is not at fault.")


@cli.command()
@click.argument("file", type=OutputFileType(), default="roles.py")
def skeleton(file: OutputFile) -> None:
    """Write a skeleton of the three Multi-Paxos roles.

    Implement the four handlers in FILE, and check them with `paxossim --roles FILE`.
    """
    is_stream = file.path == STANDARD_STREAM
    if not is_stream and file.path.exists():
        raise click.UsageError(f"cannot create {file}: File exists")
    file.write(resources.files("paxos_twisted_lab.roles").joinpath("skeleton.py").read_text(encoding="utf-8"))
    name = "FILE" if is_stream else shlex.quote(str(file))
    click.echo(f"Wrote {file}. Implement its handlers, then run: paxossim --roles {name}")


@cli.command("swarm")
@click.option("--seeds", default=1000, show_default=True, type=click.IntRange(1), help="Number of runs.")
@click.option("--first-seed", default=0, show_default=True, type=click.IntRange(0), help="First seed.")
@click.option("--jobs", default=2, show_default=True, type=click.IntRange(1, 64), help="Number of worker processes.")
@click.option(
    "--max-failures", default=5, show_default=True, type=click.IntRange(1), help="Stop after this many failed runs."
)
@_add_config_options
def swarm_command(  # noqa: PLR0913 - one parameter per option
    seeds: int,
    first_seed: int,
    jobs: int,
    max_failures: int,
    engine: str,
    application: str,
    nodes: str,
    membership_changes: bool,
    no_partitions: bool,
    slow_links: bool,
) -> None:
    """Run randomized simulations with fault injection."""
    config = _make_config(engine, application, int(nodes), membership_changes, no_partitions, slow_links)
    last_report_s = 0.0

    def on_run(run: swarm.RunResult, summary: swarm.SwarmSummary) -> None:
        nonlocal last_report_s
        if run.error:
            click.echo(
                f"seed {run.seed} FAILED: {run.error}\n    to replay: {_format_replay_command(run.seed, config)}"
            )
            _print_if_roles_are_not_at_fault(partial(swarm.run_seed, run.seed, config=config))
        elif summary.seconds - last_report_s >= 10:
            last_report_s = summary.seconds
            click.echo(summary.format(), err=True)

    summary = swarm.run_swarm(range(first_seed, first_seed + seeds), jobs, on_run, max_failures, config)
    click.echo(summary.format())
    if not summary.failures:
        if summary.untested:
            names = ", ".join(sorted(summary.untested))
            click.echo(f"Not checked, because they never succeeded: {names}. Run more seeds, or define an OpGenerator.")
        click.echo(f"To trace one of these runs: {_format_replay_command(first_seed, config)}", err=True)
    sys.exit(EXIT_VIOLATION if summary.failures else 0)


@cli.command()
@click.argument("seed", type=int)
@click.option("--trace", "show_trace", is_flag=True, help="Print the message trace, as `paxosctl watch` does.")
@filter_options
@click.option("--raw", "is_raw", is_flag=True, help="Print every simulation event, including client and disk events.")
@click.option("--tail", default=60, show_default=True, help="Number of events to print before a failure.")
@click.option("--record", "record_file", type=OutputFileType(), help="Write an HTML replay of the run.")
@_add_config_options
def replay(  # noqa: PLR0913 - one parameter per option
    seed: int,
    show_trace: bool,
    is_raw: bool,
    tail: int,
    record_file: OutputFile | None,
    engine: str,
    application: str,
    nodes: str,
    membership_changes: bool,
    no_partitions: bool,
    slow_links: bool,
    **filters: str,
) -> None:
    """Replay the swarm run with the given seed."""
    config = _make_config(engine, application, int(nodes), membership_changes, no_partitions, slow_links)
    screen = TracePrinter(range(1, swarm.generate_plan(seed, config).nodes + 1), parse_filter(**filters))
    on_line = _make_line_printer(screen) if show_trace or any(filters.values()) else None
    trace = Trace(tail, click.echo if is_raw else None, on_line)
    run = swarm.run_seed(seed, trace, config=config)
    if record_file is not None:
        # A run cannot be traced and recorded at once.
        recorder = swarm.run_seed(seed, Trace(recording=RecordingOptions(f"seed {seed}")), config=config).recorder
        assert recorder is not None
        record_file.write(recorder.get_recording().render_html())
        click.echo(f"Wrote {record_file}. Open it in a browser.")
    if run.error and not is_raw:
        click.echo("\n".join(run.tail))
    click.echo(
        f"seed {seed}: {run.nodes} nodes, {run.slots} slots, {run.faults} faults, {run.leader_changes} leader changes, "
        f"{run.events} events, {run.virtual_ms} ms of virtual time, trace {trace.lines} lines, sha256 {trace.digest()}"
    )
    if run.violation:
        click.echo(run.traceback if run.violation.invariant == "crash" else "", err=True)
        click.echo(run.error)
        _print_if_roles_are_not_at_fault(partial(swarm.run_seed, seed, config=config))
        sys.exit(EXIT_VIOLATION)
    click.echo("all invariants held")


@cli.command("scenario")
@click.argument("name", required=False)
@click.option("--seeds", default=3, show_default=True, type=click.IntRange(1), help="Number of runs per scenario.")
@click.option("--first-seed", default=0, show_default=True, help="First seed.")
@click.option("--trace", "show_trace", is_flag=True, help="Print the message trace, as `paxosctl watch` does.")
def scenario_command(name: str | None, seeds: int, first_seed: int, show_trace: bool) -> None:
    """Run the scenario NAME, or all scenarios."""
    if name is not None and name not in scenarios.SCENARIOS:
        raise click.UsageError(f"unknown scenario {name!r}; choose from: {', '.join(scenarios.SCENARIOS)}")
    failed = 0
    notes: tuple[str, ...] = ()
    for selected in scenarios.SCENARIOS.values() if name is None else [scenarios.SCENARIOS[name]]:
        for seed in range(first_seed, first_seed + seeds):
            outcome = scenario.run_scenario(
                selected, seed, Trace(60, on_line=_make_line_printer(TracePrinter()) if show_trace else None)
            )
            if name is not None and outcome.notes != notes:
                notes = outcome.notes
                click.echo("\n".join(notes))
            if outcome.error:
                failed += 1
                click.echo("\n".join(outcome.tail))
                click.echo(f"{selected.name}: seed {seed} FAILED: {outcome.error}")
                _print_if_roles_are_not_at_fault(partial(scenario.run_scenario, selected, seed))
        click.echo(f"{selected.name:38} {selected.properties}")
    verdict = f"Failed runs: {failed}" if failed else "All runs passed"
    click.echo(f"{verdict}. To record a run: paxossim record --scenario {name or 'NAME'}", err=True)
    sys.exit(EXIT_VIOLATION if failed else 0)


@cli.command()
@click.argument("file", type=OutputFileType(), default="recording.html")
@click.option("--scenario", "name", default="failover", show_default=True, help="Scenario to record.")
def record(file: OutputFile, name: str) -> None:
    """Record a scenario as an HTML replay.

    Open FILE in a browser to play the run in either direction, and click a message to see its causes. To record a swarm
    run, use `paxossim replay SEED --record FILE`.
    """
    if name not in scenarios.SCENARIOS:
        raise click.UsageError(f"unknown scenario {name!r}; choose from: {', '.join(scenarios.SCENARIOS)}")
    run = scenario.run_scenario(scenarios.SCENARIOS[name], 0, Trace(recording=RecordingOptions(name)))
    if run.recorder is None:
        raise click.ClickException(
            f"{name} does not run a cluster, so it cannot be recorded; run: paxossim scenario {name}"
        )
    file.write(run.recorder.get_recording().render_html())
    click.echo(f"Wrote {file} ({run.virtual_ms} ms of virtual time). Open it in a browser.")


@cli.command("mutants")
@click.argument("names", nargs=-1, metavar="[RULE]...")
@click.option("--engine", type=click.Choice(sorted(ENGINE_NAMES)), help="Include only this engine's rules.")
@click.option("--all", "is_all", is_flag=True, help="Disable each rule in turn.")
@click.option(
    "--record",
    "record_file",
    type=OutputFileType(),
    help="Write an HTML replay of the counterexample. Requires exactly one RULE.",
)
def mutants_command(names: tuple[str, ...], engine: str | None, is_all: bool, record_file: OutputFile | None) -> None:
    """List the safety rules, or disable some to test them.

    The core rules are listed first. For each RULE, simulations run without it until an invariant is violated, and the
    shortest counterexample found is printed.
    """
    if unknown := set(names) - mutants.MUTANTS.keys():
        raise click.UsageError(f"unknown rule {min(unknown)!r}; run `paxossim mutants` to list the rules")
    if record_file is not None and len(names) != 1:
        raise click.UsageError("--record requires exactly one rule")
    missed = 0
    for mutant in gallery.sort_mutants():
        if (engine is not None and mutant.engine != engine) or (names and mutant.name not in names):
            continue
        if not (names or is_all):
            click.echo(f"{mutant.name:38} {mutant.rule}")
            continue
        try:
            if names:
                click.echo(f"Rule: {mutant.rule}\nSearching for a short counterexample...", err=True)
                if counterexample := counterexamples.find_counterexample(mutant):
                    _print_counterexample(counterexample, record_file)
                    continue
            detection = mutants.find_failing_run(mutant)
        except mutation.BrokenMutantError as error:
            missed += 1
            click.echo(f"{mutant.name:38} BROKEN: {error}")
            continue
        if detection is None:
            missed += 1
            click.echo(f"{mutant.name:38} NOT CAUGHT in {mutant.seeds_max} seeds")
        elif record_file is not None:
            raise click.ClickException("no cluster run exposes this mutant, so there is nothing to record")
        else:
            click.echo(f"{mutant.name:38} {detection[0]:>4} seeds   {detection[1].error[:100]}")
    if not (names or is_all):
        click.echo("\nTo see why a rule is needed, run for example: paxossim mutants any-vrnd", err=True)
    elif len(names) == 1 and record_file is None and not missed:
        click.echo(f"\nTo record this run: paxossim mutants {names[0]} --record counterexample.html", err=True)
    sys.exit(EXIT_VIOLATION if missed else 0)


@cli.command()
@click.option(
    "--runs", default=4, show_default=True, type=click.IntRange(1, len(CORE_RULES)), help="Number of questions."
)
@click.option("--seed", type=int, help="Seed, to reproduce a sheet.")
def exercise(runs: int, seed: int | None) -> None:
    """Print an exercise sheet on the Paxos safety rules.

    Each question is a short trace in which one of six rules is disabled. The solution is printed to standard error.
    """
    seed = secrets.randbelow(10**6) if seed is None else seed
    rng = random.Random(seed)
    rules = dict(zip(rng.sample(CORE_RULES, len(CORE_RULES)), ascii_uppercase, strict=False))
    click.echo("# Which rule is disabled?\n\nIn each run, the nodes follow all but one of these rules:\n")
    for name, letter in rules.items():
        click.echo(f"- **{letter}** {mutants.MUTANTS[name].rule}")
    chosen = rng.sample(CORE_RULES, runs)
    for number, name in enumerate(chosen, 1):
        click.echo(f"Generating run {number} of {runs}...", err=True)
        click.echo(f"\n## Run {number}\n\n```")
        counterexample = counterexamples.find_counterexample(mutants.MUTANTS[name])
        assert counterexample is not None
        _print_counterexample(counterexample, None)
        click.echo("```")
    solution = ", ".join(f"{number} {rules[name]}" for number, name in enumerate(chosen, 1))
    click.echo(f"Solution: {solution}. To reproduce this sheet: --seed {seed}", err=True)


@cli.command("gallery")
@click.argument("file", type=OutputFileType(), default="gallery.html")
@click.option("--engine", type=click.Choice(sorted(ENGINE_NAMES)), help="Include only this engine's rules.")
@click.option("--jobs", default=2, show_default=True, type=click.IntRange(1, 64), help="Number of worker processes.")
def gallery_command(file: OutputFile, engine: str | None, jobs: int) -> None:
    """Write an HTML gallery of counterexamples.

    For each safety rule, it replays the shortest run found that fails without the rule. The full gallery takes about
    five minutes of CPU time.
    """
    names = [mutant.name for mutant in gallery.sort_mutants() if engine in (None, mutant.engine)]
    entries = []
    try:
        for entry in gallery.build_entries(names, jobs):
            entries.append(entry)
            summary = f"{entry.sentences} sentences" if entry.recording else "no cluster run exposes this mutant"
            click.echo(f"{entry.name:38} {summary}")
    except mutation.BrokenMutantError as error:
        click.echo(f"Error: {error}", err=True)
        sys.exit(EXIT_VIOLATION)
    file.write(gallery.render_gallery(entries))
    click.echo(f"Wrote {file}. Open it in a browser.")


def _print_counterexample(counterexample: counterexamples.Counterexample, record_file: OutputFile | None) -> None:
    """Print a counterexample, and write its HTML replay if `record_file` is set."""
    if record_file is None:
        TracePrinter(counterexample.recorder.get_recording().nodes).show(counterexample.lines)
        click.echo(f"\n✗ {counterexample.conclusion}")
        return
    recording = counterexamples.pack_counterexample(counterexample)
    *steps, conclusion = (event.text for event in recording["events"])
    click.echo("\n".join((*steps, f"\n✗ {conclusion}")))
    record_file.write(render_player(recording))
    click.echo(f"Wrote {record_file}. Open it in a browser.", err=True)


def _make_line_printer(screen: TracePrinter) -> Callable[[TraceLine], None]:
    """Return a callback that prints each trace line immediately."""
    return lambda line: screen.show((line,))


def _format_replay_command(seed: int, config: swarm.SimConfig) -> str:
    """Return the command line that replays a seed with tracing."""
    roles_file = _get_roles_file()
    program = "paxossim" if roles_file is None else f"paxossim --roles {shlex.quote(str(roles_file))}"
    return f"{program} replay {seed}{config.format_options()} --trace"


@standard_streams()
def main() -> None:
    """Run `paxossim`."""
    cli.main(prog_name="paxossim")


if __name__ == "__main__":
    main()

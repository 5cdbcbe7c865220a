"""The `paxoscluster` commands `demo`, `soak`, `failover`, `epaxos-examples` and `experiment`."""

import contextlib
import inspect
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.table import Table

from paxos_twisted.apps.cli_option import application_option
from paxos_twisted.common.console import make_console
from paxos_twisted.common.output_file import OutputFile, OutputFileType
from paxos_twisted.common.text_input import FileError
from paxos_twisted.common.user_path import UserPath
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_lab.commands.reporters import WIDTH, ProgressReporter
from paxos_twisted_lab.commands.runner import (
    backend_option,
    experiment_options,
    inventory_option,
    make_step_reporter,
    run_and_exit,
)
from paxos_twisted_lab.experiments.demo import demo as demo_script
from paxos_twisted_lab.experiments.failover import FAILOVER_FAULTS
from paxos_twisted_lab.experiments.failover import failover as failover_script
from paxos_twisted_lab.experiments.scripting import Experiment
from paxos_twisted_lab.harness import faults
from paxos_twisted_lab.report.console_svg import render_svg
from paxos_twisted_lab.user_code.script import read_script
lazy from paxos_twisted_lab.experiments import epaxos_examples as examples
lazy from paxos_twisted_lab.experiments import soak as soaks


@click.command()
@click.option("--clients", type=click.IntRange(1, 64), default=3, show_default=True)
@click.option(
    "-n", "--requests", type=click.IntRange(1, 100_000), default=500, show_default=True, help="Requests per client."
)
@click.option("--kill-at", type=click.IntRange(1), help="Kill the leader after this many replies. Default: halfway.")
@click.option("--profile", type=click.Choice(["default", "lab"]), default="default", show_default=True)
@click.option("--svg", type=OutputFileType(), help="Save the output as an SVG image.")
@backend_option
@inventory_option
@experiment_options
def demo(
    clients: int, requests: int, kill_at: int | None, profile: str, svg: OutputFile | None, **options: Any
) -> None:
    """Kill the leader under load and verify that no data is lost."""
    total = clients * requests
    if kill_at is not None and kill_at > total:
        raise click.UsageError(f"--kill-at: there are only {total} requests")
    width = None if svg is None else WIDTH
    quiet = options["output"] == "json"
    console = make_console(record=svg is not None, width=width, quiet=quiet)
    title = "a bank that survives a leader crash"
    count = options["f"]
    reporter = make_step_reporter(console)
    reporter.print_banner(
        title,
        f"{2 * count + 1} replicas agree on every transaction with Multi-Paxos; any "
        f"{'one' if count == 1 else count} of them may crash at any time. "
        "Writes become commands in the log, while reads normally need none.",
    )

    async def script(experiment: Experiment) -> None:
        await demo_script(experiment, clients, requests, kill_at or max(1, total // 2))

    with _save_svg_on_exit(console, svg):
        try:
            run_and_exit("demo", title, script, reporter, console, profile=profile, **options)
        except SystemExit as error:
            if not error.code and options["output"] == "table":
                console.print(_build_next_steps())
            raise


def _build_next_steps() -> Table:
    """Build a table of suggested commands, with explicit paths if the programs are not on `PATH`."""
    program = Path(min(sys.argv[0], os.path.relpath(sys.argv[0]), key=len))
    prefix = "" if shutil.which(program.name) else f"{program.parent}/"
    table = Table(title="Now try", title_justify="left", title_style="bold", show_header=False, box=None)
    table.add_row(f"{prefix}paxoscluster up --watch", "start a cluster and trace its messages")
    table.add_row(f"{prefix}paxoscluster kill leader", "trigger a failover from another terminal")
    table.add_row(f"{prefix}paxossim mutants any-vrnd", "break a Paxos rule and see what fails")
    return table


@click.command()
@click.option("--rounds", type=click.IntRange(1, 1_000_000), help="Number of faults. Default: 100, or until --seconds.")
@click.option("--seconds", type=click.FloatRange(1), help="Time limit.")
@click.option(
    "--fault",
    "fault_names",
    multiple=True,
    type=click.Choice(sorted({*faults.FAULTS, *faults.LEADERLESS_FAULTS})),
    help="Inject only this fault. May be repeated.",
)
@click.option(
    "--overlap",
    type=click.FloatRange(0, 1),
    default=0.75,
    show_default=True,
    help="Fraction of membership changes, upgrades and backups that overlap with a fault (processes backend only).",
)
@click.option("--engine", type=click.Choice(list(ENGINES)), default="multipaxos", show_default=True)
@application_option
@backend_option
@inventory_option
@experiment_options
def soak(
    rounds: int | None, seconds: float | None, fault_names: tuple[str, ...], overlap: float, **options: Any
) -> None:
    """Inject random faults under load and check correctness.

    Faults include crashes, pauses, partitions, node replacement, full disks, clock skew and upgrades. After every few
    faults, the test reads all data and checks that the history is linearizable, that each request was applied exactly
    once, and that the replicas are identical. It also periodically restores a backup into a second cluster. On the
    first violation, it exits with code 3 and keeps all logs and data.
    """
    if rounds is None and seconds is None:
        rounds = 100
    catalog = faults.get_catalog(options["engine"])
    for fault in fault_names:
        if fault not in catalog:
            raise click.UsageError(
                f"--fault: engine {options['engine']} does not support {fault!r}; choose from {', '.join(catalog)}"
            )

    async def script(experiment: Experiment) -> None:
        await soaks.soak(experiment, rounds, seconds, fault_names=fault_names, overlap=overlap)

    title = "Soak test with random faults"
    with ProgressReporter(make_console(stderr=True), rounds) as reporter:
        run_and_exit("soak", title, script, reporter, extra_config=soaks.CONFIG, **options)


@click.command()
@click.option("--runs", type=click.IntRange(1, 10_000), default=20, show_default=True)
@click.option("--fault", type=click.Choice(list(FAILOVER_FAULTS)), default="kill", show_default=True)
@click.option("--clients", type=click.IntRange(1, 64), default=3, show_default=True)
@click.option("--engine", type=click.Choice(list(ENGINES)), default="multipaxos", show_default=True)
@backend_option
@inventory_option
@experiment_options
def failover(runs: int, fault: str, clients: int, **options: Any) -> None:
    """Measure the client outage caused by a fault.

    \b
    kill           kill -9 the leader
    pause          SIGSTOP the leader
    stop           SIGTERM the leader (a planned restart)
    restart        SIGTERM a follower
    kill-follower  kill -9 a follower

    Each outage is split into phases (see `paxosctl guide fault-injection`). The exit code is 3 if an outage exceeds
    its limit.
    """  # noqa: D301 - Click needs the backspace character

    async def script(experiment: Experiment) -> None:
        await failover_script(experiment, fault, runs, clients)

    title = f"Failover test: {FAILOVER_FAULTS[fault]}, {runs} runs with {clients} clients"
    with ProgressReporter(make_console(stderr=True), runs) as reporter:
        run_and_exit(fault, title, script, reporter, **options)


@click.command()
@backend_option
@experiment_options
def epaxos_examples(**options: Any) -> None:
    """Run the three examples from the EPaxos assignment.

    Replicas are numbered from 0 as in the assignment, so replica 0 is node 1.
    `paxosctl guide teaching` explains the output.
    """
    options["f"] = examples.NODES // 2
    title = "EPaxos assignment examples"
    run_and_exit(
        "epaxos-examples",
        title,
        examples.run_examples,
        extra_config=examples.CONFIG,
        profile="lab",
        engine="epaxos",
        application="kv",
        **options,
    )


@click.command()
@click.argument("file", type=UserPath(exists=True, dir_okay=False))
@click.option("--engine", type=click.Choice(list(ENGINES)), default="multipaxos", show_default=True)
@application_option
@backend_option
@inventory_option
@experiment_options
def experiment(file: Path, **options: Any) -> None:
    """Run a custom experiment script.

    FILE must define a coroutine function with the same name as the file, such as `async def twice(experiment)` in
    twice.py. See `paxosctl guide architecture experiments` for an example.
    """
    run_and_exit("experiment", file.stem, _load_experiment(file), **options)


def _load_experiment(file: Path) -> Any:
    """Return the coroutine function that `file` defines."""
    try:
        script = read_script(file)
    except FileError as error:
        raise click.UsageError(str(error)) from None
    try:
        function = script.run("custom_experiment").get(file.stem)
    except (Exception, SystemExit) as error:
        raise click.UsageError(script.describe_error(error)) from None
    if inspect.iscoroutinefunction(function):
        return function
    if not file.stem.isidentifier():
        raise click.UsageError(f"{file} must be named after its function, but {file.stem!r} is not a Python name")
    raise click.UsageError(f"{file} must define: async def {file.stem}(experiment)")


@contextlib.contextmanager
def _save_svg_on_exit(console: Console, svg: OutputFile | None) -> Iterator[None]:
    """Save the console output to `svg` on exit, even after an exception."""
    try:
        yield
    finally:
        if svg is not None:
            with contextlib.suppress(OSError):  # The write then fails, and names the cause.
                svg.path.parent.mkdir(parents=True, exist_ok=True)
            svg.write(render_svg(console, "make demo"))

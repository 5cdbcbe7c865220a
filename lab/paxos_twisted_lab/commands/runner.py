"""Shared code for experiment commands: create a backend, run the script, report the results and exit."""

import contextlib
import json
import secrets
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, Final, NoReturn

import click
from rich.console import Console

from paxos_twisted.admin.consistency_check import CheckResult, Verdict
from paxos_twisted.cli.command_line import EXIT_OK, EXIT_UNKNOWN, EXIT_VIOLATION
from paxos_twisted.common.console import make_console
from paxos_twisted.common.output_file import NamedPath
from paxos_twisted.common.stdio import EXIT_INTERRUPTED
from paxos_twisted.common.user_path import UserPath
from paxos_twisted_lab.commands.command_line import f_option
from paxos_twisted_lab.commands.reporters import StepReporter, render_summary
from paxos_twisted_lab.experiments.scripting import Experiment, Reporter, run_script
from paxos_twisted_lab.harness.backend import Backend
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.report.files import write_report
from paxos_twisted_lab.report.html_report import explain_missing_plots
from paxos_twisted_lab.report.model import Report
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
lazy from paxos_twisted_lab.local import backend as local_backend
lazy from paxos_twisted_lab.local import live_backend
lazy from paxos_twisted_lab.machines import backend as remote
lazy from paxos_twisted_lab.simulator.world import backend as simulated

EXIT_CODE_BY_VERDICT: Final = {Verdict.OK: EXIT_OK, Verdict.UNKNOWN: EXIT_UNKNOWN}
"""Exit codes by verdict. Any other verdict maps to `EXIT_VIOLATION`."""

WITHOUT_REPORT_HINT: Final = ("demo", "chat-tests")
"""Experiments whose output omits the hint about `--report`."""

KEPT_FILES: Final = "Report, history, logs and data"
"""The description of the directory that an experiment keeps."""

PROCESSES: Final = "processes"
SIMULATED: Final = "simulated"


keep_option: Final = click.option(
    "--dir", "directory", type=NamedPath(is_directory=True), help="Keep logs and data in this directory."
)


def experiment_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the options that are common to the experiments that can run on a cluster of any size."""
    return f_option(report_options(command))


def report_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the options that are common to all experiment commands."""
    for option in (
        click.option("--output", type=click.Choice(["table", "json"]), default="table", show_default=True),
        click.option(
            "--report",
            type=NamedPath(is_directory=True),
            help="Write an HTML report to this directory.",
        ),
        keep_option,
        click.option("--seed", type=int, envvar="PAXOS_SEED", help="Random seed for faults and requests."),
    ):
        command = option(command)
    return command


backend_option: Final = click.option(
    "--backend",
    type=click.Choice([PROCESSES, SIMULATED]),
    default=PROCESSES,
    show_default=True,
    help="Run real processes, or simulate the cluster in virtual time.",
)


def require_processes[Command: Callable[..., Any]](reason: str) -> Callable[[Command], Command]:
    """Return a hidden `--backend` option that rejects the simulator, citing `reason`."""

    def check(_context: click.Context, _option: click.Parameter, backend: str | None) -> None:
        if backend == SIMULATED:
            raise click.UsageError(
                f"--backend: this experiment cannot be simulated because {reason}. Try: paxoscluster soak "
                "--backend simulated"
            )

    return click.option(
        "--backend", type=click.Choice([PROCESSES, SIMULATED]), hidden=True, expose_value=False, callback=check
    )


def inventory_option[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the options that run an experiment on a deployed cluster."""
    real_data = click.option(
        "--real-data", is_flag=True, help="With --inventory, let the load of a custom application change its data."
    )
    inventory = click.option(
        "--inventory",
        type=UserPath(exists=True),
        help="Use the cluster that ansible/deploy.yml deployed to this inventory.",
    )
    return inventory(real_data(command))


def make_step_reporter(console: Console) -> StepReporter:
    """Create a reporter that prints steps to `console` and spinners to stderr."""
    return StepReporter(console, make_console(stderr=True))


def run_and_exit(
    name: str,
    title: str,
    script: Callable[[Experiment], Awaitable[None]],
    reporter: Reporter | None = None,
    console: Console | None = None,
    *,
    report: Path | None,
    output: str,
    **options: Any,
) -> NoReturn:
    """Run an experiment, print its report, and exit with the code for its verdict."""
    out = console or make_console(quiet=output == "json")
    reporter = reporter or make_step_reporter(out)
    report_and_exit(
        run_experiment(name, title, script, reporter, **options), out, report, output, is_brief=reporter.is_detailed
    )


def run_experiment(
    name: str,
    title: str,
    script: Callable[[Experiment], Awaitable[None]],
    reporter: Reporter,
    *,
    seed: int | None,
    directory: Path | None,
    **options: Any,
) -> Report:
    """Run a script on a backend from `open_backend`, keeping the files if it fails or is inconclusive."""
    seed = secrets.randbelow(2**31) if seed is None else seed
    with (
        working_directory(name, directory) as (output_dir, keep),
        open_backend(output_dir, seed, name, **options) as backend,
    ):
        experiment = Experiment(backend, name, title, seed, reporter, is_disposable=options.get("inventory") is None)
        try:
            result = backend.run(lambda: run_script(experiment, script))
        except live_backend.ExperimentInterruptedError:
            make_console(stderr=True).print(render_summary(experiment.finish().scenarios[0], is_interrupted=True))
            raise
        except InvariantError as error:
            experiment.add_checks([CheckResult("the simulator's invariants hold", Verdict.VIOLATION, str(error))])
            result = experiment.finish()
        has_failed = result.verdict not in (Verdict.OK, Verdict.OVER_LIMIT)
        if has_failed:
            keep()
        if has_failed or directory is not None:
            write_report(result, output_dir)
            result.scenarios[0].artifacts = {KEPT_FILES: str(output_dir)}
    return result


def report_and_exit(
    result: Report, console: Console, report: Path | None, output: str, *, is_brief: bool = False
) -> NoReturn:
    """Write and print the report, then exit. If `is_brief` is set, print only the verdict of passing scenarios."""
    if report is not None:
        write_report(result, report)
    if output == "json":
        click.echo(json.dumps(result.as_json(), indent=2, ensure_ascii=False))
    else:
        for scenario in result.scenarios:
            if len(result.scenarios) > 1:
                console.rule(scenario.title, align="left")
            console.print(render_summary(scenario, is_brief=is_brief and scenario.verdict is Verdict.OK))
        if report is not None:
            console.print(f"Open the report in a browser: {report / 'index.html'}", soft_wrap=True)
        elif result.name not in WITHOUT_REPORT_HINT:
            console.print("For an HTML report with plots, add: --report DIRECTORY", style="dim")
    has_page = report is not None or any(KEPT_FILES in scenario.artifacts for scenario in result.scenarios)
    if has_page and (note := explain_missing_plots(result)):
        make_console(stderr=True).print(note, style="yellow", markup=False, highlight=False, soft_wrap=True)
    raise SystemExit(EXIT_CODE_BY_VERDICT.get(result.verdict, EXIT_VIOLATION))


@contextlib.contextmanager
def open_backend(
    output_dir: Path,
    seed: int,
    name: str,
    prepare: Callable[[LocalCluster], object] = lambda cluster: None,
    *,
    backend: str = PROCESSES,
    inventory: Path | None = None,
    real_data: bool = False,
    f: int = 1,
    **options: Any,
) -> Iterator[Backend]:
    """Yield a backend for an inventory, a simulation or a new local cluster, and clean it up afterward."""
    if inventory is not None:
        if backend == SIMULATED:
            raise click.UsageError("--inventory cannot be combined with --backend simulated")
        with tempfile.TemporaryDirectory(prefix="paxos-failover-") as work_dir:
            remote.prepare_hosts(inventory, Path(work_dir), is_load_confirmed=real_data)
            with remote.RemoteBackend(Path(work_dir), output_dir) as remote_backend:
                yield remote_backend
        return
    if real_data:
        raise click.UsageError("--real-data requires --inventory")
    if backend == SIMULATED:
        yield simulated.SimulatedBackend(seed, output_dir, f=f, cluster=name, **options)
        return
    with LocalCluster.create(output_dir, f, name=name, **options) as cluster:
        prepare(cluster)
        yield local_backend.LocalBackend(cluster)


@contextlib.contextmanager
def working_directory(name: str, directory: Path | None) -> Iterator[tuple[Path, Callable[[], object]]]:
    """Yield a working directory and a function that marks it to be kept.

    If `directory` is None, a temporary directory is created. It is deleted on exit unless the function was called.
    """
    output_dir = directory if directory is not None else Path(tempfile.mkdtemp(prefix=f"paxos-{name}-"))
    output_dir.mkdir(parents=True, exist_ok=True)
    retained = [output_dir] if directory is not None else []
    try:
        yield output_dir, lambda: retained.append(output_dir)
    except live_backend.ExperimentInterruptedError:
        raise SystemExit(EXIT_INTERRUPTED) from None
    finally:
        if not retained:
            shutil.rmtree(output_dir, ignore_errors=True)

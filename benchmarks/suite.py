"""The commands that run benchmark sections and render their results."""

import os
import re
import shlex
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import click
import msgspec

from benchmarks.clusters import scratch_directory
from benchmarks.compiled import describe_compiler
from benchmarks.features.table import FEATURES
from benchmarks.interpreter import get_interpreter_warning
from benchmarks.measure import describe_host
from benchmarks.options import COUNT, DURATION, directory_option
from benchmarks.plan import SYSTEMS, Plan
from benchmarks.plots import plot_bars, plot_curves, save_plot
from benchmarks.report import build_table, format_markdown_table, print_table
from benchmarks.results import Results
from benchmarks.runner import Runner
from benchmarks.sections.registry import SECTIONS
from paxos_twisted.common.console import make_console
from paxos_twisted.common.text_input import FileError, read_text
from paxos_twisted.common.user_path import UserPath

RESULTS_BYTES_MAX = 64 << 20
EXISTING_DIRECTORY = UserPath(exists=True, file_okay=False, resolve_path=True)
COMPARISON_SECTIONS = (
    "capacity",
    "python",
    "locks",
    "etcd-api",
    "failover",
    "latency",
    "state",
    "sites",
    "slow-link",
    "slow-disk",
    "storm",
    "hung-disk",
    "memory",
    "deposit",
    "idle",
)


def _add_plan_options(command: Callable[..., None]) -> Callable[..., None]:
    options = (
        click.option("--quick", is_flag=True, help="Check that everything runs, at sizes too small to be meaningful."),
        click.option(
            "--baseline", type=EXISTING_DIRECTORY, help="Also measure this checkout, which needs its own .venv."
        ),
        click.option("--seconds", type=DURATION, help="Duration of each repeated measurement."),
        click.option("--rounds", type=COUNT, help="Number of repetitions."),
        click.option(
            "--output", type=UserPath(file_okay=False), help="Directory for the results. Default: one in build/."
        ),
        directory_option,
    )
    for option in reversed(options):
        command = option(command)
    return command


def _run_with_options(
    plans: Mapping[str, Plan],
    default_output: str,
    *,
    quick: bool,
    baseline: Path | None,
    seconds: float | None,
    rounds: int | None,
    output: Path | None,
    directory: Path | None,
) -> None:
    if baseline and not (baseline / ".venv/bin/python").exists():
        raise click.BadParameter(f"{baseline} has no .venv; run `make setup` there", param_hint="'--baseline'")
    adjusted = {}
    for name, full_plan in plans.items():
        plan = full_plan.shrink() if quick else full_plan
        adjusted[name] = plan._replace(
            baseline=baseline, directory=directory, seconds=seconds or plan.seconds, rounds=rounds or plan.rounds
        )
    _run_sections(adjusted, output or Path(default_output + ("-quick" if quick else "")))


@click.command(epilog=f"The sections are {', '.join(COMPARISON_SECTIONS)}. By default, all of them run.")
@click.argument("sections", nargs=-1, type=click.Choice(COMPARISON_SECTIONS), metavar="[SECTION]...")
@click.option(
    "--system", "systems", multiple=True, type=click.Choice(SYSTEMS), help="Measure only this system. Repeatable."
)
@_add_plan_options
def run_comparison(sections: tuple[str, ...], systems: tuple[str, ...], **options: Any) -> None:
    """Compare Paxos-Twisted with etcd, ZooKeeper and PySyncObj."""
    plans = dict.fromkeys(sections or COMPARISON_SECTIONS, Plan(systems or SYSTEMS))
    _run_with_options(plans, "build/bench", **options)


@click.command()
@click.argument("pattern", default="")
@_add_plan_options
def run_features(pattern: str, **options: Any) -> None:
    """Time every feature through every interface.

    PATTERN is a regular expression that selects rows by their titles, such as "chat|gRPC".
    """
    try:
        if not any(re.search(pattern, feature.title) for feature in FEATURES):
            raise click.BadParameter(f"no feature matches {pattern!r}", param_hint="PATTERN")
    except re.PatternError as error:
        raise click.BadParameter(f"{pattern!r} is not a regular expression: {error}", param_hint="PATTERN") from None
    _run_with_options({"features": Plan(seconds=1.0, rounds=1, pattern=pattern)}, "build/features", **options)


@click.command()
@click.argument("directory", type=EXISTING_DIRECTORY)
def report(directory: Path) -> None:
    """Render the tables and plots from the results saved in DIRECTORY."""
    _write_report(directory)


def _run_sections(plans: Mapping[str, Plan], output: Path) -> None:
    output.mkdir(parents=True, exist_ok=True)
    for name in plans:  # After an interruption, older results would appear to belong to this run.
        for suffix in ("json", "svg"):
            (output / f"{name}.{suffix}").unlink(missing_ok=True)
    with scratch_directory(next(iter(plans.values())).directory) as directory:
        environment = [
            f"`{shlex.join(['python', '-m', 'benchmarks', *sys.argv[1:]])}`",
            f"{describe_host(directory)}; load average {os.getloadavg()[0]:.1f} at the start; {describe_compiler()}",
        ]
    if warning := get_interpreter_warning():
        click.secho(warning, fg="yellow", err=True)
        environment.append(warning)
    started_at = time.monotonic()
    failures = 0
    try:
        for number, (name, plan) in enumerate(plans.items(), 1):
            click.secho(f"[{number}/{len(plans)}] {SECTIONS[name].title}", bold=True)
            runner = Runner(plan, output / f"{name}.json", started_at)
            runner.results.environment += environment
            SECTIONS[name].run(runner)
            with runner.step("done"):
                runner.results.is_complete = True
            failures += len(runner.results.failures)
    finally:
        _write_report(output)
    if failures:
        raise click.ClickException(f"{failures} of the steps failed; the report lists them")


def _read_results(directory: Path) -> dict[str, Results]:
    sections = {}
    for name in SECTIONS:
        if (path := directory / f"{name}.json").exists():
            try:
                sections[name] = msgspec.json.decode(read_text(path, RESULTS_BYTES_MAX), type=Results)
            except FileError as error:
                raise click.ClickException(str(error)) from error
            except msgspec.DecodeError as error:
                raise click.ClickException(f"cannot read {path}: {error}") from error
    if not sections:
        raise click.ClickException(f"no results in {directory}")
    return sections


def _write_report(directory: Path) -> None:
    sections = _read_results(directory)
    console = make_console(width=None if sys.stdout.isatty() else 160)
    blocks = ["# Benchmark results", "Repeated measurements are shown as their median ± half their range."]
    for name, results in sections.items():
        section = SECTIONS[name]
        table = build_table(results, section.title, section.case_label, section.metrics)
        print_table(table, console)
        blocks += [f"## {section.title}", section.caption]
        if results.records and (section.bars or section.curves):
            if section.bars:
                figure = plot_bars(results, section.case_label, section.bars)
            else:
                figure = plot_curves(results, section.case_label, section.curves)
            save_plot(figure, directory / f"{name}.svg")
            blocks.append(f"![{section.title}]({name}.svg)")
        blocks.append("\n".join(format_markdown_table(table)))
        blocks += [f"**Failed:** {failure}" for failure in results.failures]
        if not results.is_complete:
            blocks.append("**This section did not finish.**")
    environment = dict.fromkeys(f"- {line}" for results in sections.values() for line in results.environment)
    blocks += ["## Environment", "\n".join(environment)]
    (directory / "report.md").write_text("\n\n".join(blocks) + "\n", encoding="utf-8")
    click.echo(f"Report: {directory / 'report.md'}")

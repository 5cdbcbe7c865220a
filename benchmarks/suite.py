"""The commands that run benchmark sections and render their results."""

import os
import shlex
import sys
import time
from collections.abc import Mapping
from pathlib import Path

import click
import msgspec

from benchmarks.clusters import scratch_directory
from benchmarks.compiled import describe_compiler
from benchmarks.goals import GOAL_PLANS, build_goal_table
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
)


def _make_command(plans: Mapping[str, Plan], default_output: str, summary: str) -> click.Command:
    @click.command(help=f"{summary}\n\nThe sections are {', '.join(plans)}. By default, all of them run.")
    @click.argument("sections", nargs=-1, type=click.Choice(list(plans)), metavar="[SECTION]...")
    @click.option("--quick", is_flag=True, help="Check that everything runs, at sizes too small to be meaningful.")
    @click.option(
        "--system", "systems", multiple=True, type=click.Choice(SYSTEMS), help="Measure only this system. Repeatable."
    )
    @click.option("--baseline", type=EXISTING_DIRECTORY, help="Also measure this checkout, which needs its own .venv.")
    @click.option("--seconds", type=DURATION, help="Duration of each repeated measurement.")
    @click.option("--rounds", type=COUNT, help="Number of repetitions.")
    @click.option(
        "--output",
        type=UserPath(file_okay=False),
        help=f"Directory for the results. Default: {default_output}, or {default_output}-quick.",
    )
    @directory_option
    def command(
        sections: tuple[str, ...],
        quick: bool,
        systems: tuple[str, ...],
        baseline: Path | None,
        seconds: float | None,
        rounds: int | None,
        output: Path | None,
        directory: Path | None,
    ) -> None:
        if baseline and not (baseline / ".venv/bin/python").exists():
            raise click.BadParameter(f"{baseline} has no .venv; run `make setup` there", param_hint="'--baseline'")
        selected = {}
        for name in sections or plans:
            plan = plans[name].shrink() if quick else plans[name]
            selected[name] = plan._replace(
                systems=[system for system in plan.systems if system in (systems or SYSTEMS)],
                baseline=baseline,
                directory=directory,
                seconds=seconds or plan.seconds,
                rounds=rounds or plan.rounds,
            )
        output = output or Path(default_output + ("-quick" if quick else ""))
        _run_sections(selected, output, with_goals=plans is GOAL_PLANS)

    return command


run_comparison = _make_command(
    dict.fromkeys(COMPARISON_SECTIONS, Plan()),
    "build/bench",
    "Compare Paxos-Twisted with etcd, ZooKeeper and PySyncObj.",
)
run_goals = _make_command(GOAL_PLANS, "build/goals", "Measure the performance goals.")


@click.command()
@click.argument("directory", type=EXISTING_DIRECTORY)
@click.option("--goals", "with_goals", is_flag=True, help="Also evaluate the performance goals.")
def report(directory: Path, with_goals: bool) -> None:
    """Render the tables and plots from the results saved in DIRECTORY."""
    _write_report(directory, with_goals=with_goals)


def _run_sections(plans: Mapping[str, Plan], output: Path, *, with_goals: bool) -> None:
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
        _write_report(output, with_goals=with_goals)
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


def _write_report(directory: Path, *, with_goals: bool) -> None:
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
    if with_goals:
        goals = build_goal_table(sections)
        print_table(goals, console)
        blocks += ["## Goals", "\n".join(format_markdown_table(goals))]
    environment = dict.fromkeys(f"- {line}" for results in sections.values() for line in results.environment)
    blocks += ["## Environment", "\n".join(environment)]
    (directory / "report.md").write_text("\n\n".join(blocks) + "\n", encoding="utf-8")
    click.echo(f"Report: {directory / 'report.md'}")

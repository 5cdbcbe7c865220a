"""`paxoscluster maelstrom`: fault injection tests for programs that implement the Maelstrom protocol."""

import asyncio
import contextlib
import json
import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import click
import msgspec
from rich.console import Console
from rich.text import Text

from paxos_twisted.admin.consistency_check import VERDICT_SYMBOLS, Verdict, worst_verdict
from paxos_twisted.cli.command_line import EXIT_VIOLATION
from paxos_twisted.cli.tables import VERDICT_STYLES
from paxos_twisted.common.limits import NODES_MAX
from paxos_twisted_lab.commands.runner import EXIT_CODE_BY_VERDICT, working_directory
from paxos_twisted_lab.maelstrom.cases import NEMESES, CaseResult, RunPlan, describe_nemesis, run_cases
from paxos_twisted_lab.maelstrom.diagram import render_counterexample
from paxos_twisted_lab.maelstrom.lin_kv import LinKv
from paxos_twisted_lab.maelstrom.workloads import (
    Broadcast,
    Echo,
    GrowOnlyCounter,
    GrowOnlySet,
    PnCounter,
    UniqueIds,
    Workload,
)

WORKLOADS: Final[dict[str, type[Workload]]] = {
    workload_class.name: workload_class
    for workload_class in (Echo, UniqueIds, Broadcast, GrowOnlySet, GrowOnlyCounter, PnCounter, LinKv)
}

INDENT: Final = " " * 12
"""Indentation of the details below a test case's heading."""


@click.command()
@click.argument("programs", nargs=-1, required=True, metavar="PROGRAM …")
@click.option("-w", "--workload", type=click.Choice(list(WORKLOADS)), required=True, help="Workload to run.")
@click.option("--nodes", type=click.IntRange(1, NODES_MAX), default=3, show_default=True, help="Number of nodes.")
@click.option(
    "--nemesis",
    "nemeses",
    type=click.Choice(list(NEMESES)),
    multiple=True,
    help="Run only this nemesis. May be repeated. The default depends on the workload and excludes `restart`.",
)
@click.option(
    "--jobs",
    type=click.IntRange(1, 64),
    default=1,
    show_default=True,
    help="Number of programs to test concurrently.",
)
@click.option("--seed", type=int, envvar="PAXOS_SEED", help="Random seed for faults and requests.")
@click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    help="Output directory. Default: a temporary directory that is kept on failure.",
)
@click.option("--output", type=click.Choice(["table", "json"]), default="table", show_default=True)
@click.option("--json", "output", flag_value="json", help="Alias for --output json.")
def maelstrom(
    programs: Sequence[str],
    workload: str,
    nodes: int,
    nemeses: Sequence[str],
    jobs: int,
    seed: int | None,
    directory: Path | None,
    output: str,
) -> None:
    """Test programs that implement the Maelstrom protocol.

    Each PROGRAM is started once per node. This command provides the clients, network and faults, and awards one point
    for each test case that passes. See docs/linearizability.md.
    """
    seed = secrets.randbelow(2**31) if seed is None else seed
    console = Console(markup=False, highlight=False, soft_wrap=True, quiet=output == "json")
    workload_class = WORKLOADS[workload]
    if directory is not None and directory.is_dir() and any(directory.iterdir()):
        raise click.UsageError(f"--dir: {directory} is not empty; nodes must start without existing data")
    plan = RunPlan(workload_class, nemeses or workload_class.nemeses, nodes, seed)
    with working_directory("maelstrom", directory) as (work_dir, keep):
        try:
            reports = asyncio.run(_test_programs(programs, plan, jobs, work_dir, console))
        except ExceptionGroup as errors:  # TaskGroup wraps errors, such as a broken pipe on stdout.
            raise errors.exceptions[0] from None
        verdict = worst_verdict(report.verdict for report in reports)
        if verdict is not Verdict.OK:
            keep()
            console.print(Text(f"Node logs (stderr) are in {work_dir}", "dim"))
    if output == "json":
        summary = {"workload": workload, "nodes": nodes, "seed": seed, "verdict": verdict}
        submissions = [report.as_json() for report in reports]
        click.echo(json.dumps({**summary, "submissions": submissions}, indent=2, ensure_ascii=False))
    elif len(programs) > 1:
        for report in reports:
            console.print(f"{report.points:3} of {len(plan.nemeses)}  {report.program}")
    raise SystemExit(EXIT_CODE_BY_VERDICT.get(verdict, EXIT_VIOLATION))


class SubmissionReport(NamedTuple):
    """The test results for one program."""

    program: str
    outcomes: Sequence[CaseResult]

    @property
    def verdict(self) -> Verdict:
        """The worst verdict of any test case."""
        return worst_verdict(outcome.verdict for outcome in self.outcomes)

    @property
    def points(self) -> int:
        """The number of test cases that passed."""
        return sum(outcome.verdict is Verdict.OK for outcome in self.outcomes)

    def as_json(self) -> dict[str, Any]:
        """Return the report as a JSON-serializable dict."""
        cases = [_as_json(outcome) for outcome in self.outcomes]
        points = {"points": self.points, "points_max": len(cases)}
        return {"program": self.program, "verdict": self.verdict, **points, "cases": cases}


async def _test_programs(
    programs: Sequence[str], plan: RunPlan, jobs: int, work_dir: Path, console: Console
) -> list[SubmissionReport]:
    """Test up to `jobs` programs concurrently, and print the results in input order."""
    semaphore = asyncio.Semaphore(jobs)
    status_console = Console(stderr=True, markup=False, quiet=console.quiet)
    reports = []

    async def run(program: str, program_dir: Path, queue: "asyncio.Queue[CaseResult | None]") -> None:
        async with semaphore:
            async for outcome in run_cases(program, plan, program_dir):
                queue.put_nowait(outcome)
        queue.put_nowait(None)

    async with asyncio.TaskGroup() as group:
        queues: list[asyncio.Queue[CaseResult | None]] = []
        for number, program in enumerate(programs, 1):
            queues.append(asyncio.Queue())
            group.create_task(run(program, work_dir / str(number) if len(programs) > 1 else work_dir, queues[-1]))
        for program, queue in zip(programs, queues, strict=True):
            details = f"  {plan.workload.name}, {plan.nodes} node{'s' * (plan.nodes > 1)}, seed {plan.seed}"
            console.print(Text.assemble((program, "bold"), (details, "dim")))
            outcomes: list[CaseResult] = []
            with status_console.status("Testing ...") if status_console.is_terminal else contextlib.nullcontext():
                while (outcome := await queue.get()) is not None:
                    _print_outcome(outcome, console, show_trace=not any(outcome.trace for outcome in outcomes))
                    outcomes.append(outcome)
            reports.append(SubmissionReport(program, outcomes))
            console.print(Text(f"{reports[-1].points} of {len(outcomes)} points\n", "bold"))
    return reports


def _print_outcome(outcome: CaseResult, console: Console, *, show_trace: bool) -> None:
    """Print the result of a test case, including its counterexample if `show_trace` is set."""
    symbol, style = VERDICT_SYMBOLS[outcome.verdict], VERDICT_STYLES[outcome.verdict]
    console.print(Text.assemble((f"{symbol} {outcome.nemesis:<10}", style), describe_nemesis(outcome.nemesis)))
    passed = outcome.verdict is Verdict.OK
    console.print(Text(f"{INDENT}{outcome.text}", "dim" if passed else style))
    if show_trace and outcome.counterexample is not None and outcome.counterexample.calls:
        console.print()
        for line in render_counterexample(outcome.counterexample, outcome.trace):
            console.print(Text(INDENT) + line if line else line)
        console.print(Text(f"\n{INDENT}Recording: {outcome.recording}\n", "dim"))


def _as_json(outcome: CaseResult) -> dict[str, Any]:
    return {
        "nemesis": outcome.nemesis,
        "description": describe_nemesis(outcome.nemesis),
        "verdict": outcome.verdict,
        "text": outcome.text,
        "seconds": round(outcome.seconds, 1),
        "requests": len(outcome.calls),
        "replies": sum(call.reply is not None for call in outcome.calls),
        "history": msgspec.to_builtins(outcome.counterexample.calls if outcome.counterexample is not None else []),
        "messages": msgspec.to_builtins(outcome.trace),
        "recording": None if outcome.recording is None or outcome.verdict is Verdict.OK else str(outcome.recording),
    }

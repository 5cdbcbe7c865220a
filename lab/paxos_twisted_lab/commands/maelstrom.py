"""`paxoscluster maelstrom`: fault injection tests for programs that implement the Maelstrom protocol."""

import contextlib
import json
import re
import secrets
import shlex
from collections.abc import AsyncIterator, Callable, Sequence
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click
import msgspec
from rich.console import Console
from rich.text import Text

from paxos_twisted.admin.consistency_check import VERDICT_SYMBOLS, Verdict, worst_verdict
from paxos_twisted.cli.command_line import EXIT_VIOLATION, Function
from paxos_twisted.cli.tables import VERDICT_STYLES
from paxos_twisted.common.lazy_module import LazyModule
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted_lab.commands.runner import EXIT_CODE_BY_VERDICT, working_directory
from paxos_twisted_lab.isolation import Worker, WorkerError
from paxos_twisted_lab.maelstrom.cases import NEMESES, CaseResult, compute_timeout_s, describe_nemesis, run_program
from paxos_twisted_lab.maelstrom.diagram import render_counterexample, truncate
from paxos_twisted_lab.maelstrom.kafka import Kafka
from paxos_twisted_lab.maelstrom.lin_kv import LinKv
from paxos_twisted_lab.maelstrom.network import LATENCY_DISTRIBUTIONS
from paxos_twisted_lab.maelstrom.node_process import MEMORY_BYTES_MAX
from paxos_twisted_lab.maelstrom.plan import RunPlan
from paxos_twisted_lab.maelstrom.services import SERVICES
from paxos_twisted_lab.maelstrom.topology import TOPOLOGIES
from paxos_twisted_lab.maelstrom.txn import TxnRwRegister
from paxos_twisted_lab.maelstrom.workloads import (
    Broadcast,
    Echo,
    GrowOnlyCounter,
    GrowOnlySet,
    PnCounter,
    UniqueIds,
    Workload,
    WorkloadOptions,
)

if TYPE_CHECKING:
    import asyncio
else:
    asyncio = LazyModule("asyncio")

WORKLOADS: Final[dict[str, type[Workload]]] = {
    workload_class.name: workload_class
    for workload_class in (
        Echo,
        UniqueIds,
        Broadcast,
        GrowOnlySet,
        GrowOnlyCounter,
        PnCounter,
        LinKv,
        Kafka,
        TxnRwRegister,
    )
}

NODES_MAX: Final = 64
CLIENTS_MAX: Final = 1000

HARNESS_MEMORY_BYTES_MAX: Final = 4 * 1024**3
"""Memory that a test case may use in addition to the allowance of its nodes."""

TEXT_CHARS_MAX: Final = 2000
EVIDENCE_CHARS_MAX: Final = 256 * 1024
"""Size above which the JSON report omits the history or the messages of a counterexample."""

GRADE_DEFAULTS: Final = RunPlan(LinKv, (), 3, 0)
MAELSTROM_DEFAULTS: Final = RunPlan(
    LinKv, ("none",), 5, 0, rate=5, time_limit_s=60, nemesis_interval_s=10, latency_ms=0, latency_dist="constant"
)

INDENT: Final = " " * 12
"""Indentation of the details below a test case's heading."""


@click.group()
def maelstrom() -> None:
    """Test programs that implement the Maelstrom protocol.

    A program is started once per node. These commands provide the clients, network, services and faults. See
    docs/maelstrom.md.
    """


def _run_options(defaults: RunPlan, concurrency: str) -> Callable[[Function], Function]:
    """Return a decorator that adds the options that `test` and `grade` share."""
    options = (
        click.option("-w", "--workload", type=click.Choice(list(WORKLOADS)), required=True, help="Workload to run."),
        click.option(
            "--node-count", "nodes", type=click.IntRange(1, NODES_MAX), default=defaults.nodes, help="Number of nodes."
        ),
        click.option("--concurrency", default=concurrency, help="Number of clients. 2n means two per node."),
        click.option(
            "--rate",
            type=click.FloatRange(0.1, 100_000),
            default=defaults.rate,
            help="Approximate requests per second, across all clients.",
        ),
        click.option(
            "--time-limit",
            "time_limit_s",
            type=click.FloatRange(0.1, 3600),
            default=defaults.time_limit_s,
            help="Seconds of load in each test case.",
        ),
        click.option(
            "--latency",
            "latency_ms",
            type=click.FloatRange(0, 60_000),
            default=defaults.latency_ms,
            help="Mean latency among nodes and services, in milliseconds.",
        ),
        click.option(
            "--latency-dist",
            type=click.Choice(list(LATENCY_DISTRIBUTIONS)),
            default=defaults.latency_dist,
            help="Distribution of the latency.",
        ),
        click.option(
            "--topology",
            type=click.Choice(list(TOPOLOGIES)),
            default=defaults.topology,
            help="Neighbors that the broadcast workload suggests.",
        ),
        click.option(
            "--nemesis",
            multiple=True,
            default=defaults.nemeses,
            help=f"Comma-separated faults, each in its own test case: {', '.join(NEMESES)}.",
        ),
        click.option(
            "--nemesis-interval",
            "nemesis_interval_s",
            type=click.FloatRange(0.1, 3600),
            default=defaults.nemesis_interval_s,
            help="Approximate duration of each partition, in seconds.",
        ),
        click.option("--availability", default="0", help="Fraction of the requests that must succeed, or `total`."),
        click.option("--consistency-models", multiple=True, help="Comma-separated models for transactions to satisfy."),
        click.option("--seed", type=int, envvar="PAXOS_SEED", help="Random seed for faults and requests."),
        click.option(
            "--dir",
            "directory",
            type=click.Path(file_okay=False, path_type=Path),
            help="Output directory. Default: a temporary directory that is kept on failure.",
        ),
        click.option("--output", type=click.Choice(["table", "json"]), default="table"),
        click.option("--json", "output", flag_value="json", help="Alias for --output json."),
    )

    def decorate(command: Function) -> Function:
        for option in reversed(options):
            command = option(command)
        return command

    return decorate


@maelstrom.command("test", context_settings={"show_default": True})
@click.option("--bin", "program", required=True, help="Program that runs a node.")
@click.argument("args", nargs=-1)
@_run_options(MAELSTROM_DEFAULTS, "1n")
def run_test(program: str, args: Sequence[str], directory: Path | None, output: str, **options: Any) -> None:
    """Test one program, with the options and defaults of `maelstrom test`.

    ARGS are passed to the program.
    """
    if args:
        program = f"{shlex.quote(program) if Path(program).exists() else program} {shlex.join(args)}"
    _run([program], _build_plan(is_grading=False, services=SERVICES, **options), 1, directory, output)


@maelstrom.command(context_settings={"show_default": True})
@click.argument("programs", nargs=-1, required=True, metavar="PROGRAM …")
@click.option("--jobs", type=click.IntRange(1, 64), default=1, help="Number of programs to test concurrently.")
@click.option(
    "--services",
    multiple=True,
    help=f"Comma-separated services that nodes may use: {', '.join(SERVICES)} or none. Default: by workload.",
)
@_run_options(GRADE_DEFAULTS, "2n")
def grade(programs: Sequence[str], jobs: int, directory: Path | None, output: str, **options: Any) -> None:
    """Test programs under each fault that applies to the workload.

    A program earns one point for each test case that it passes. Unlike `test`, this also checks requirements of the
    exercise that Maelstrom does not, such as replication and availability.
    """
    _run(programs, _build_plan(is_grading=True, **options), jobs, directory, output)


def _build_plan(  # noqa: PLR0913 - one parameter per option
    workload: str,
    nodes: int,
    concurrency: str,
    nemesis: Sequence[str],
    availability: str,
    consistency_models: Sequence[str],
    services: Sequence[str],
    seed: int | None,
    *,
    is_grading: bool,
    **fields: Any,
) -> RunPlan:
    """Validate the options that Click cannot, and combine them with the remaining `fields` of the plan."""
    workload_class = WORKLOADS[workload]
    match = re.fullmatch(r"(\d+)(n?)", concurrency)
    clients = int(match[1]) * (nodes if match[2] else 1) if match else 0
    if not 1 <= clients <= CLIENTS_MAX:
        raise click.UsageError(f"--concurrency: expected 1 to {CLIENTS_MAX} clients, as in 4 or 2n; got {concurrency}")
    if not re.fullmatch(r"total|0|0?\.\d+|1(\.0+)?", availability):
        raise click.UsageError(f"--availability: expected total or a number from 0 to 1; got {availability}")
    if consistency_models and not workload_class.consistency_models:
        raise click.UsageError(f"--consistency-models does not apply to the {workload} workload")
    models = _parse_choices("--consistency-models", consistency_models, workload_class.consistency_models)
    return RunPlan(
        workload_class,
        _parse_choices("--nemesis", nemesis, list(NEMESES)) or workload_class.nemeses,
        nodes,
        secrets.randbelow(2**31) if seed is None else seed,
        WorkloadOptions(models, is_grading),
        concurrency=clients,
        services=_parse_choices("--services", services, [*SERVICES, "none"]) or None,
        availability=1.0 if availability == "total" else float(availability),
        polls_final_reads=is_grading,
        **fields,
    )


def _parse_choices(option: str, values: Sequence[str], choices: Sequence[str]) -> tuple[str, ...]:
    """Return the distinct names in the comma-separated values of a repeatable option."""
    names = tuple(dict.fromkeys(name.strip() for value in values for name in value.split(",")))
    for name in names:
        if name not in choices:
            raise click.UsageError(f"{option}: {name!r} is not supported; choose from {', '.join(choices)}")
    return names


def _run(programs: Sequence[str], plan: RunPlan, jobs: int, directory: Path | None, output: str) -> None:
    """Test the programs, print the report and exit."""
    console = Console(markup=False, highlight=False, soft_wrap=True, quiet=output == "json")
    if directory is not None and directory.is_dir() and any(directory.iterdir()):
        raise click.UsageError(f"--dir: {directory} is not empty; nodes must start without existing data")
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
        summary = {"workload": plan.workload.name, "nodes": plan.nodes, "seed": plan.seed, "verdict": verdict}
        submissions = [report.as_json() for report in reports]
        click.echo(json.dumps({**summary, "submissions": submissions}, indent=2, ensure_ascii=False))
    elif len(programs) > 1:
        for report in reports:
            console.print(f"{report.describe_score()}  {escape_control_chars(report.program)}")
    raise SystemExit(EXIT_CODE_BY_VERDICT.get(verdict, EXIT_VIOLATION))


class CaseReport(NamedTuple):
    """A formatted `CaseResult` of limited size. Nothing else leaves the process that runs a test case."""

    verdict: Verdict
    lines: Sequence[Text]
    trace: Sequence[Text]
    fields: dict[str, Any]
    """The entry in the JSON report."""


class SubmissionReport(NamedTuple):
    """The test results for one program."""

    program: str
    outcomes: Sequence[CaseReport]

    @property
    def verdict(self) -> Verdict:
        """The worst verdict of any test case."""
        return worst_verdict(outcome.verdict for outcome in self.outcomes)

    @property
    def points(self) -> int:
        """The number of test cases that passed."""
        return sum(outcome.verdict is Verdict.OK for outcome in self.outcomes)

    @property
    def inconclusive(self) -> int:
        """The number of test cases that neither passed nor failed."""
        return sum(outcome.verdict is Verdict.UNKNOWN for outcome in self.outcomes)

    def describe_score(self) -> str:
        """Return the points, and the number of test cases that must be repeated."""
        suffix = f", {self.inconclusive} inconclusive" if self.inconclusive else ""
        return f"{self.points} of {len(self.outcomes)} points{suffix}"

    def as_json(self) -> dict[str, Any]:
        """Return the report as a JSON-serializable dict."""
        cases = [outcome.fields for outcome in self.outcomes]
        points = {"points": self.points, "points_max": len(cases), "inconclusive": self.inconclusive}
        return {"program": self.program, "verdict": self.verdict, **points, "cases": cases}


class CaseRunner:
    """A runner of up to `jobs` concurrent test cases, each in its own process."""

    def __init__(self, plan: RunPlan, jobs: int) -> None:
        self._plan = plan
        self._jobs = jobs
        self._slots = asyncio.Semaphore(jobs)
        self._admission = asyncio.Lock()

    async def run_cases(self, program: str, directory: Path) -> AsyncIterator[CaseReport]:
        """Run the test cases in order. If the program fails to start, report that failure for all remaining cases."""
        startup_failure = ""
        for nemesis in self._plan.nemeses:
            if startup_failure:
                yield _format_result(CaseResult(nemesis, Verdict.VIOLATION, startup_failure))
                continue
            report = await self._run_case(nemesis, program, directory / nemesis, slots=1)
            if report.verdict is Verdict.UNKNOWN and self._jobs > 1:  # Another program may have overloaded the host.
                report = await self._run_case(nemesis, program, directory / f"{nemesis}-alone", slots=self._jobs)
            if report.verdict is Verdict.VIOLATION and not report.fields["requests"]:
                startup_failure = report.fields["text"]
            yield report

    async def _run_case(self, nemesis: str, program: str, directory: Path, slots: int) -> CaseReport:
        plan, loop, is_ready = self._plan, asyncio.get_running_loop(), asyncio.Event()
        async with contextlib.AsyncExitStack() as stack:
            async with self._admission:  # Two cases that each held some of the slots would deadlock.
                for _ in range(slots):
                    await stack.enter_async_context(self._slots)
            try:
                worker = Worker(
                    lambda: [_format_result(run_program(nemesis, program, plan, directory))],
                    compute_timeout_s(nemesis, plan),
                    HARNESS_MEMORY_BYTES_MAX + plan.nodes * MEMORY_BYTES_MAX,
                )
                loop.add_reader(stack.enter_context(worker), is_ready.set)
                stack.callback(loop.remove_reader, worker)
                await is_ready.wait()
                (report,) = worker
            except (OSError, WorkerError) as error:
                report = _format_result(CaseResult(nemesis, Verdict.UNKNOWN, f"Inconclusive: {error}"))
        return report


async def _test_programs(
    programs: Sequence[str], plan: RunPlan, jobs: int, work_dir: Path, console: Console
) -> list[SubmissionReport]:
    """Test up to `jobs` programs concurrently, and print the results in input order."""
    semaphore = asyncio.Semaphore(jobs)
    runner = CaseRunner(plan, min(jobs, len(programs)))
    status_console = Console(stderr=True, markup=False, quiet=console.quiet)
    reports = []

    async def run(program: str, program_dir: Path, queue: "asyncio.Queue[CaseReport | None]") -> None:
        async with semaphore:
            async for outcome in runner.run_cases(program, program_dir):
                queue.put_nowait(outcome)
        queue.put_nowait(None)

    async with asyncio.TaskGroup() as group:
        queues: list[asyncio.Queue[CaseReport | None]] = []
        for number, program in enumerate(programs, 1):
            queues.append(asyncio.Queue())
            group.create_task(run(program, work_dir / str(number) if len(programs) > 1 else work_dir, queues[-1]))
        for program, queue in zip(programs, queues, strict=True):
            details = f"  {plan.workload.name}, {plan.nodes} node{'s' * (plan.nodes > 1)}, seed {plan.seed}"
            console.print(Text.assemble((escape_control_chars(program), "bold"), (details, "dim")))
            outcomes: list[CaseReport] = []
            with status_console.status("Testing ...") if status_console.is_terminal else contextlib.nullcontext():
                while (outcome := await queue.get()) is not None:
                    trace = () if any(earlier.trace for earlier in outcomes) else outcome.trace
                    for line in (*outcome.lines, *trace):
                        console.print(line)
                    outcomes.append(outcome)
            reports.append(SubmissionReport(program, outcomes))
            console.print(Text(f"{reports[-1].describe_score()}\n", "bold"))
    return reports


def _format_result(outcome: CaseResult) -> CaseReport:
    outcome = outcome._replace(text=truncate(outcome.text, TEXT_CHARS_MAX))
    symbol, style = VERDICT_SYMBOLS[outcome.verdict], VERDICT_STYLES[outcome.verdict]
    passed = outcome.verdict is Verdict.OK
    lines = [
        Text.assemble((f"{symbol} {outcome.nemesis:<10}", style), describe_nemesis(outcome.nemesis)),
        Text(f"{INDENT}{outcome.text}", "dim" if passed else style),
    ]
    if passed and outcome.statistics is not None:
        lines += [Text(f"{INDENT}{text}", "dim") for text in outcome.statistics.describe()]
    trace = []
    if outcome.counterexample is not None and outcome.counterexample.calls:
        diagram = render_counterexample(outcome.counterexample, outcome.trace)
        trace = [Text(), *(Text(INDENT) + line if line else line for line in diagram)]
        trace.append(Text(f"\n{INDENT}Recording: {outcome.recording}\n", "dim"))
    return CaseReport(outcome.verdict, lines, trace, _as_json(outcome))


def _limit_evidence(items: Sequence[msgspec.Struct]) -> Any:
    value = msgspec.to_builtins(items)
    sizes = accumulate(map(len, json.JSONEncoder(indent=2).iterencode(value)))
    return value if all(size <= EVIDENCE_CHARS_MAX for size in sizes) else []


def _as_json(outcome: CaseResult) -> dict[str, Any]:
    return {
        "nemesis": outcome.nemesis,
        "description": describe_nemesis(outcome.nemesis),
        "verdict": outcome.verdict,
        "text": outcome.text,
        "seconds": round(outcome.seconds, 1),
        "requests": len(outcome.calls),
        "replies": sum(call.reply is not None for call in outcome.calls),
        "statistics": msgspec.to_builtins(outcome.statistics),
        "history": _limit_evidence(outcome.counterexample.calls if outcome.counterexample is not None else []),
        "messages": _limit_evidence(outcome.trace),
        "recording": None if outcome.recording is None or outcome.verdict is Verdict.OK else str(outcome.recording),
    }

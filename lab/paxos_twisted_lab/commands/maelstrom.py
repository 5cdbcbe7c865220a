"""`paxoscluster judge`: programs of others, in any language, as nodes of a cluster that goes through bad times."""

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

from paxos_twisted.admin.consistency_check import MARKS, Verdict, worst_of
from paxos_twisted.cli.command_line import EXIT_VIOLATION
from paxos_twisted.cli.tables import STYLES
from paxos_twisted.common.limits import NODES_MAX
from paxos_twisted_lab.commands.runner import EXIT_OF_VERDICT, folder_for
from paxos_twisted_lab.maelstrom.cases import TRIALS, Outcome, Task, about, attempts
from paxos_twisted_lab.maelstrom.diagram import drawing
from paxos_twisted_lab.maelstrom.lin_kv import LinKv
from paxos_twisted_lab.maelstrom.workloads import (
    Broadcast,
    Counter,
    Echo,
    GrowOnlyCounter,
    GrowOnlySet,
    UniqueIds,
    Workload,
)

WORKLOADS: Final[dict[str, type[Workload]]] = {
    kind.name: kind for kind in (Echo, UniqueIds, Broadcast, GrowOnlySet, GrowOnlyCounter, Counter, LinKv)
}

INDENT: Final = " " * 10
"""Before all that is said about a trial."""


@click.command()
@click.argument("programs", nargs=-1, required=True, metavar="PROGRAM …")
@click.option("-w", "--workload", type=click.Choice(list(WORKLOADS)), required=True, help="What the nodes must do.")
@click.option("--nodes", type=click.IntRange(1, NODES_MAX), default=3, show_default=True, help="Number of nodes.")
@click.option(
    "--trial",
    "trials",
    type=click.Choice(list(TRIALS)),
    multiple=True,
    help="Only this one. May be repeated. Default: those of the workload; all but `restart` for lin-kv.",
)
@click.option(
    "--jobs",
    type=click.IntRange(1, 64),
    default=1,
    show_default=True,
    help="Programs that are judged at the same time.",
)
@click.option("--seed", type=int, envvar="PAXOS_SEED", help="Seed of faults and requests.")
@click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    help="Keep all files here. Default: a folder that is kept if something is wrong.",
)
@click.option("--output", type=click.Choice(["table", "json"]), default="table", show_default=True)
@click.option("--json", "output", flag_value="json", help="The same as --output json.")
def judge(
    programs: Sequence[str],
    workload: str,
    nodes: int,
    trials: Sequence[str],
    jobs: int,
    seed: int | None,
    directory: Path | None,
    output: str,
) -> None:
    """Judge programs that speak the protocol of Maelstrom.

    Each PROGRAM is started as several nodes. Clients, network and faults come from here. There is a point for each
    trial that the nodes pass. docs/linearizability.md explains it.
    """
    seed = secrets.randbelow(2**31) if seed is None else seed
    out = Console(markup=False, highlight=False, soft_wrap=True, quiet=output == "json")
    kind = WORKLOADS[workload]
    if directory is not None and directory.is_dir() and any(directory.iterdir()):
        raise click.UsageError(f"--dir: {directory} is not empty; nodes would find the files of others there")
    task = Task(kind, trials or kind.trials, nodes, seed)
    with folder_for("judge", directory) as (folder, keep):
        try:
            reports = asyncio.run(_judge_all(programs, task, jobs, folder, out))
        except ExceptionGroup as errors:  # asyncio's wrapping, for example of the end of a pipe to `head`
            raise errors.exceptions[0] from None
        verdict = worst_of(report.verdict for report in reports)
        if verdict is not Verdict.OK:
            keep()
            out.print(Text(f"What the nodes have written to standard error is in {folder}", "dim"))
    if output == "json":
        about_all = {"workload": workload, "nodes": nodes, "seed": seed, "verdict": verdict}
        submissions = [report.as_json() for report in reports]
        click.echo(json.dumps({**about_all, "submissions": submissions}, indent=2, ensure_ascii=False))
    elif len(programs) > 1:
        for report in reports:
            out.print(f"{report.points:3} of {len(task.trials)}  {report.program}")
    raise SystemExit(EXIT_OF_VERDICT.get(verdict, EXIT_VIOLATION))


class Report(NamedTuple):
    """What came of one submission."""

    program: str
    outcomes: Sequence[Outcome]

    @property
    def verdict(self) -> Verdict:
        """The worst one."""
        return worst_of(one.verdict for one in self.outcomes)

    @property
    def points(self) -> int:
        """Trials that it has stood."""
        return sum(one.verdict is Verdict.OK for one in self.outcomes)

    def as_json(self) -> dict[str, Any]:
        """For programs."""
        trials = [_as_json(one) for one in self.outcomes]
        points = {"points": self.points, "points_max": len(trials)}
        return {"program": self.program, "verdict": self.verdict, **points, "trials": trials}


async def _judge_all(programs: Sequence[str], task: Task, jobs: int, folder: Path, out: Console) -> list[Report]:
    """Judge some at the same time, and tell of one after the other."""
    gate = asyncio.Semaphore(jobs)
    moving = Console(stderr=True, markup=False, quiet=out.quiet)
    reports = []

    async def run(program: str, place: Path, done: "asyncio.Queue[Outcome | None]") -> None:
        async with gate:
            async for outcome in attempts(program, task, place):
                done.put_nowait(outcome)
        done.put_nowait(None)

    async with asyncio.TaskGroup() as group:
        queues: list[asyncio.Queue[Outcome | None]] = []
        for number, program in enumerate(programs, 1):
            queues.append(asyncio.Queue())
            group.create_task(run(program, folder / str(number) if len(programs) > 1 else folder, queues[-1]))
        for program, done in zip(programs, queues, strict=True):
            facts = f"  {task.workload.name}, {task.nodes} node{'s' * (task.nodes > 1)}, seed {task.seed}"
            out.print(Text.assemble((program, "bold"), (facts, "dim")))
            outcomes: list[Outcome] = []
            with moving.status("On trial ...") if moving.is_terminal else contextlib.nullcontext():
                while (outcome := await done.get()) is not None:
                    _tell(outcome, out, is_shown=not any(one.story for one in outcomes))
                    outcomes.append(outcome)
            reports.append(Report(program, outcomes))
            out.print(Text(f"{reports[-1].points} of {len(outcomes)} points\n", "bold"))
    return reports


def _tell(outcome: Outcome, out: Console, *, is_shown: bool) -> None:
    """What a trial has shown, for people. `is_shown`: also why, message by message."""
    mark, style = MARKS[outcome.verdict], STYLES[outcome.verdict]
    out.print(Text.assemble((f"{mark} {outcome.trial:<8}", style), about(outcome.trial)))
    is_well = outcome.verdict is Verdict.OK
    out.print(Text(f"{INDENT}{outcome.text}", "dim" if is_well else style))
    if is_shown and outcome.proof is not None and outcome.proof.calls:
        out.print()
        for line in drawing(outcome.proof, outcome.story):
            out.print(Text(INDENT) + line if line else line)
        out.print(Text(f"\n{INDENT}The same as a film: {outcome.film}\n", "dim"))


def _as_json(outcome: Outcome) -> dict[str, Any]:
    return {
        "trial": outcome.trial,
        "about": about(outcome.trial),
        "verdict": outcome.verdict,
        "text": outcome.text,
        "seconds": round(outcome.seconds, 1),
        "requests": len(outcome.calls),
        "answered": sum(call.reply is not None for call in outcome.calls),
        "history": msgspec.to_builtins(outcome.proof.calls if outcome.proof is not None else []),
        "messages": msgspec.to_builtins(outcome.story),
        "film": None if outcome.film is None or outcome.verdict is Verdict.OK else str(outcome.film),
    }

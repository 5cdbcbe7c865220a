"""`paxosctl check-history`: read history files, judge them, say so."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import click
import msgspec

from paxos_twisted.apps.cli_option import ApplicationType
from paxos_twisted.apps.model import Op, Result, Rules
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.exactly_once import check_answers
from paxos_twisted.checker.explain import explain
from paxos_twisted.checker.history import LINE_BYTES_MAX, History, HistoryError, read_history
from paxos_twisted.checker.linearizability import BUDGET_STEPS, check_linearizable
from paxos_twisted.checker.verdict import Outcome, Verdict

EXIT_CODES = {Outcome.OK: 0, Outcome.VIOLATION: 3, Outcome.UNKNOWN: 4}

USED_BEFORE = "nothing is wrong if the cluster was in use before the history began: check it with --start any"


class CheckedHistory(NamedTuple):
    """A verdict and what it is about."""

    verdict: Verdict[Any, Any]
    history: History[Any, Any]
    model: Rules[Any, Any]

    def lines(self) -> list[str]:
        """The explanation in words; empty when there is nothing to explain."""
        return explain(self.verdict, self.history, self.model)


def check_history(
    paths: Sequence[Path | str], model_name: str = "bank", budget: int = BUDGET_STEPS, *, fresh: bool = True
) -> Verdict[Any, Any]:
    """Judge the history that these files hold together.

    Raises:
        HistoryError: a file is malformed, or there is no such model.
        OSError: a file cannot be read.
    """
    return check_files(paths, model_name, budget, fresh=fresh).verdict


def check_files(
    paths: Sequence[Path | str], model_name: str = "bank", budget: int = BUDGET_STEPS, *, fresh: bool = True
) -> CheckedHistory:
    """Like `check_history`, with what is needed to explain the verdict."""
    if model_name not in APPLICATIONS:
        raise HistoryError(f"there is no model {model_name!r}; there are {', '.join(sorted(APPLICATIONS))}")
    model = APPLICATIONS[model_name].rules(fresh=fresh)
    history = read_history(paths, model)
    return CheckedHistory(check_recorded(model, history, budget), history, model)


def model_of(paths: Sequence[Path | str]) -> str:
    """The application whose clients wrote these files, by the first operation. A file without a readable one is the
    bank's: whoever reads it will say what is wrong.

    Raises:
        HistoryError: no model knows that operation.
        OSError: a file cannot be read.
    """
    for path in paths:
        with Path(path).open("rb") as file:
            line = file.readline(LINE_BYTES_MAX)
        try:
            op = bytes(_read_first(line).op)
        except (msgspec.DecodeError, UnicodeDecodeError):
            continue
        nearly = ""
        for name, app in APPLICATIONS.items():
            try:
                app.rules().read_op(op)
            except msgspec.DecodeError as error:
                if str(error).startswith("Expected"):  # it has such an operation, with values of other types
                    nearly = f" ({name}: {error})"
                continue
            return name
        raise HistoryError(
            f"{path}:1: no model knows the operation {op[:200].decode()}{nearly}; there are {', '.join(APPLICATIONS)}"
            ". For an application of your own, say --model FILE.py"
        )
    return "bank"


class _FirstLine(msgspec.Struct):
    op: msgspec.Raw


_read_first = msgspec.json.Decoder(_FirstLine).decode


def check_recorded(
    model: Rules[Op, Result], history: History[Op, Result], budget: int = BUDGET_STEPS
) -> Verdict[Op, Result]:
    """Judge a history in memory: linearizability, and whether each answer fits its request."""
    findings = tuple(check_answers(history.operations, model))
    verdict = check_linearizable(model, history, budget)
    if findings:
        verdict = verdict._replace(findings=findings)
        if verdict.outcome is not Outcome.VIOLATION:
            verdict = verdict._replace(outcome=Outcome.VIOLATION, stage="answers")
    return verdict


@click.command("check-history")
@click.argument("files", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--model",
    "model_name",
    type=ApplicationType(),
    help="The application of the cluster. Default: that of the first line.",
)
@click.option(
    "--budget",
    type=click.IntRange(1),
    default=BUDGET_STEPS,
    show_default=True,
    help="Steps of the search. Then the verdict is unknown.",
)
@click.option(
    "--start",
    type=click.Choice(["empty", "any"]),
    default="empty",
    show_default=True,
    help="The state at the beginning: empty, or any (the cluster was in use before).",
)
@click.option("--output", type=click.Choice(["table", "json"]), default="table", show_default=True)
@click.option("--json", "output", flag_value="json", help="The same as --output json.")
@click.pass_context
def check_history_command(
    context: click.Context, files: tuple[Path, ...], model_name: str | None, budget: int, start: str, output: str
) -> None:
    """Check that a history is linearizable.

    FILES are histories of clients (--history), all recorded on one host. See docs/linearizability.md.

    \b
    Exit codes: 0 ok, 3 violation, 4 unknown, 2 wrong arguments or file.
    """
    try:
        model_name = model_name or model_of(files)
        checked = check_files(files, model_name, budget, fresh=start == "empty")
        if (
            start == "empty"
            and checked.verdict.outcome is Outcome.VIOLATION
            and check_history(files, model_name, budget, fresh=False).outcome is Outcome.OK
        ):
            checked.history.notes.append(USED_BEFORE)
    except (HistoryError, OSError) as error:
        raise click.UsageError(str(error)) from error
    click.echo(_json(checked) if output == "json" else _table(checked))
    context.exit(EXIT_CODES[checked.verdict.outcome])


def _table(checked: CheckedHistory) -> str:
    verdict, history = checked.verdict, checked.history
    rows = [
        ("verdict", verdict.outcome.value),
        ("operations", str(len(history.operations))),
        ("answered", str(history.count("ok"))),
        ("failed", str(history.count("fail"))),
        ("unknown", str(history.count("unknown") + history.count("open"))),
        ("clients", str(len({operation.client for operation in history.operations}))),
        ("steps", f"{verdict.steps} ({verdict.stage})"),
        *(("note", note) for note in history.notes),
    ]
    lines = [f"{name:<12}{value}" for name, value in rows]
    explanation = checked.lines()
    return "\n".join([*lines, "", *explanation] if explanation else lines)


def _json(checked: CheckedHistory) -> str:
    verdict, history = checked.verdict, checked.history
    violation = verdict.violation
    report = {
        "verdict": verdict.outcome.value,
        "stage": verdict.stage,
        "steps": verdict.steps,
        "operations": len(history.operations),
        "answered": history.count("ok"),
        "failed": history.count("fail"),
        "unknown": history.count("unknown") + history.count("open"),
        "clients": len({operation.client for operation in history.operations}),
        "findings": list(verdict.findings),
        "notes": history.notes,
        "violation": None
        if violation is None or verdict.outcome is not Outcome.VIOLATION
        else {
            "client": violation.operation.client,
            "seq": violation.operation.seq,
            "keys": list(violation.keys),
            "line": violation.operation.end_line or None,
        },
        "explanation": checked.lines(),
    }
    return msgspec.json.format(msgspec.json.encode(report), indent=2).decode()

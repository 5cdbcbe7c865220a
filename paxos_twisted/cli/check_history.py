"""`paxosctl check-history`: check recorded client histories for linearizability."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import click
import msgspec

from paxos_twisted.apps.cli_option import ApplicationType
from paxos_twisted.apps.model import CheckerModel
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.explain import explain
from paxos_twisted.checker.history import MEMORY_MIB, History, HistoryError, read_history
from paxos_twisted.checker.linearizability import BUDGET_STEPS, check_linearizable
from paxos_twisted.checker.result_validation import check_results
from paxos_twisted.checker.verdict import INCOMPLETE_STAGE, Outcome, Verdict
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.user_path import UserPath

EXIT_CODES = {Outcome.OK: 0, Outcome.VIOLATION: 3, Outcome.UNKNOWN: 4, Outcome.NOT_CHECKED: 4}

INITIAL_STATE_HINT = "the history is linearizable if the cluster was not initially empty; try --initial-state any"


class CheckedHistory(NamedTuple):
    """A verdict with the history and model that produced it."""

    verdict: Verdict[Any, Any]
    history: History[Any, Any]
    model: CheckerModel[Any, Any]

    def explanation(self) -> list[str]:
        """Return lines of text that explain the verdict, or an empty list if every check passed."""
        return explain(self.verdict, self.history, self.model)


def check_history(
    paths: Sequence[Path | str], model_name: str = "bank", max_steps: int = BUDGET_STEPS, *, fresh: bool = True
) -> Verdict[Any, Any]:
    """Check the combined history in `paths`.

    Raises:
        HistoryError: A file is unreadable or malformed, or the model is unknown.
    """
    return check_files(paths, model_name, max_steps, fresh=fresh).verdict


def check_files(
    paths: Sequence[Path | str], model_name: str = "bank", max_steps: int = BUDGET_STEPS, *, fresh: bool = True
) -> CheckedHistory:
    """Check the combined history in `paths`, keeping the context needed to explain the verdict."""
    if model_name not in APPLICATIONS:
        raise HistoryError(f"unknown model {model_name!r}; expected one of {', '.join(sorted(APPLICATIONS))}")
    model = APPLICATIONS[model_name].make_model(fresh=fresh)
    history = read_history(paths, model)
    return CheckedHistory(check_loaded_history(model, history, max_steps), history, model)


def detect_model(op: bytes) -> str:
    """Return the name of the application that has an operation, given as JSON.

    Raises:
        HistoryError: No model recognizes the operation.
    """
    complaints = []
    for name, app in APPLICATIONS.items():
        model = app.make_model()
        if not (problem := _find_problem(model, op)):
            return name
        # Complaints about fields are misleading if they come from a model that lacks this kind of operation.
        if not any(_find_problem(model, text).startswith("unknown") for text in (op, _strip_fields(op))):
            complaints.append(f" ({name}: {problem})")
    raise HistoryError(
        f"no model recognizes the operation {op.decode()[:200]}{''.join(complaints)}; "
        f"tried {', '.join(APPLICATIONS)}. For a custom application, pass --model FILE.py"
    )


def _find_problem(model: CheckerModel[Any, Any], op: bytes) -> str:
    try:
        model.decode_op(op)
    except msgspec.DecodeError as error:
        return str(error)
    return ""


def _strip_fields(op: bytes) -> bytes:
    """Return the operation with nothing but its kind."""
    fields = msgspec.json.decode(op)
    return msgspec.json.encode({"kind": fields.get("kind")}) if isinstance(fields, dict) else op


def check_loaded_history[Op, Result](
    model: CheckerModel[Op, Result], history: History[Op, Result], max_steps: int = BUDGET_STEPS
) -> Verdict[Op, Result]:
    """Check that an in-memory history is linearizable and that each reply is valid for its request."""
    findings = tuple(check_results(history.operations, model))
    verdict = check_linearizable(model, history, max_steps)
    if findings:
        verdict = verdict._replace(findings=findings)
        if verdict.outcome is not Outcome.VIOLATION:
            verdict = verdict._replace(outcome=Outcome.VIOLATION, stage="results")
    # Missing events could show a violation, and a history without a result is linearizable whatever the cluster did.
    if verdict.outcome is Outcome.OK and (history.incomplete_sources or not history.count("ok")):
        verdict = verdict._replace(outcome=Outcome.UNKNOWN, stage=INCOMPLETE_STAGE)
    return verdict


@click.command("check-history")
@click.argument("files", nargs=-1, required=True, type=UserPath(exists=True, dir_okay=False))
@click.option(
    "--model",
    "model_name",
    type=ApplicationType(),
    help="Application model. Default: detected from the first operation.",
)
@click.option(
    "--max-steps",
    type=click.IntRange(1),
    default=BUDGET_STEPS,
    show_default=True,
    help="Search step limit. If it is reached, the verdict is unknown.",
)
@click.option(
    "--max-memory",
    type=click.IntRange(1),
    default=MEMORY_MIB,
    show_default=True,
    metavar="MIB",
    help="Refuse a history that needs more memory than this. An operation needs about 1 KB.",
)
@click.option(
    "--initial-state",
    type=click.Choice(["empty", "any"]),
    default="empty",
    show_default=True,
    help="State at the start of the history. Use any if the cluster already had data.",
)
@click.option("--output", type=click.Choice(["table", "json"]), default="table", show_default=True)
@click.option("--json", "output", flag_value="json", help="Shorthand for --output json.")
@click.pass_context
def check_history_command(
    context: click.Context,
    files: tuple[Path, ...],
    model_name: str | None,
    max_steps: int,
    max_memory: int,
    initial_state: str,
    output: str,
) -> None:
    """Check that a history is linearizable.

    FILES are client histories recorded with --history, all on the same host. See `paxosctl guide linearizability`.

    \b
    Exit codes: 0 ok, 2 invalid arguments or file, 3 violation, 4 unknown or not checked.
    """  # noqa: D301 - Click interprets \b
    checked = None
    try:
        with suppress(MemoryError):  # Reporting it has to wait until the history is freed.
            checked = _read_and_check(files, model_name, max_steps, max_memory, initial_state)
    except HistoryError as error:
        raise click.UsageError(escape_control_chars(str(error))) from error
    if checked is None:
        raise click.UsageError(f"{', '.join(map(str, files))}: out of memory; check a shorter history")
    click.echo(_format_json(checked) if output == "json" else _format_table(checked))
    context.exit(EXIT_CODES[checked.verdict.outcome])


def _read_and_check(
    files: Sequence[Path], model_name: str | None, max_steps: int, max_memory: int, initial_state: str
) -> CheckedHistory:
    def select_model(first_op: bytes) -> CheckerModel[Any, Any]:
        nonlocal model_name
        model_name = model_name or detect_model(first_op)
        return APPLICATIONS[model_name].make_model()

    history = read_history(files, select_model, max_memory)
    make_model = APPLICATIONS[model_name or "bank"].make_model  # Any model will do for a history without operations.
    model = make_model(fresh=initial_state == "empty")
    checked = CheckedHistory(check_loaded_history(model, history, max_steps), history, model)
    if initial_state == "empty" and checked.verdict.outcome is Outcome.VIOLATION:
        otherwise = check_loaded_history(make_model(fresh=False), history, max_steps).outcome
        if otherwise is not Outcome.VIOLATION:
            assumption = "this verdict assumes that the cluster was empty when the history began"
            history.warnings.append(INITIAL_STATE_HINT if otherwise is Outcome.OK else assumption)
    return checked


def _format_table(checked: CheckedHistory) -> str:
    verdict, history = checked.verdict, checked.history
    rows = [
        ("verdict", verdict.outcome.value),
        ("operations", str(len(history.operations))),
        ("answered", str(history.count("ok"))),
        ("failed", str(history.count("fail"))),
        ("unknown", str(history.count("unknown") + history.count("open"))),
        ("clients", str(len({operation.client for operation in history.operations}))),
        ("steps", f"{verdict.steps} ({verdict.stage})"),
        *(("note", escape_control_chars(note)) for note in history.warnings),
    ]
    lines = [f"{name:<12}{value}" for name, value in rows]
    explanation = checked.explanation()
    return "\n".join([*lines, "", *explanation] if explanation else lines)


def _format_json(checked: CheckedHistory) -> str:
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
        "notes": history.warnings,
        "violation": None
        if violation is None or verdict.outcome is not Outcome.VIOLATION
        else {
            "client": violation.operation.client,
            "seq": violation.operation.seq,
            "keys": list(violation.keys),
            "line": violation.operation.end_line or None,
        },
        "explanation": checked.explanation(),
    }
    return msgspec.json.format(msgspec.json.encode(report), indent=2).decode()

"""`paxosctl grade`: every requirement with its verdict and its evidence."""

import json
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import click
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Table
from rich.text import Text

from paxos_twisted.ctl.command_line import EXIT_OK, EXIT_USAGE, EXIT_VIOLATION, fail
from paxos_twisted.lab.grade import report
from paxos_twisted.lab.grade.rows import KINDS, TableError, choose, load
from paxos_twisted.lab.grade.run import run_tests
from paxos_twisted.lab.grade.verdict import Graded, Result, grade

STYLES: Final = {
    Result.PASS: "green",
    Result.FAIL: "bold red",
    Result.NO_CHECK: "yellow",
    Result.DOCUMENT: "blue",
}

EPILOG: Final = """\b
Verdicts:
  PASS      every test of the row passed
  FAIL      one failed or does not exist, or a page is missing
  NO-CHECK  nothing was run: there is no test, or all were skipped
  DOCUMENT  a page shows it

\b
Exit codes:
  0  no row failed, and every mandatory row and claim has its evidence
  2  wrong arguments, or no table of requirements here
  3  a row failed, or a mandatory one has no evidence
"""


@click.command("grade", epilog=EPILOG)
@click.argument("patterns", nargs=-1, metavar="[ROW]...")
@click.option("--lab", is_flag=True, help="Also tests on virtual machines. They need root.")
@click.option(
    "--checkout",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    default=Path(),
    help="The repository. Default: this folder.",
)
@click.option(
    "--reports",
    type=click.Path(file_okay=False, path_type=Path),
    help="Folder of the report. Default: reports/grade in the repository.",
)
@click.option("--output", type=click.Choice(["table", "json"]), default="table", show_default=True)
def grade_command(patterns: tuple[str, ...], lab: bool, checkout: Path, reports: Path | None, output: str) -> None:
    """Run the tests of this project, requirement by requirement.

    ROW is a name or a pattern (L5-25, 'CH-*') from tests/requirements.yaml. Without one, all rows are tested, which
    takes minutes. A report is written, too.
    """
    try:
        rows = choose(load(checkout), patterns)
    except TableError as error:
        fail(str(error), EXIT_USAGE)
    if find_spec("pytest") is None:
        fail("pytest is not installed; run `make setup` in the repository", EXIT_USAGE)
    out = reports or checkout / "reports" / "grade"
    out.mkdir(parents=True, exist_ok=True)
    names = sorted({name for row in rows for name in row.names(lab)})
    with Progress(
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        MofNCompleteColumn(),
        TimeElapsedColumn(),
        console=Console(stderr=True, markup=False),
        disable=not sys.stderr.isatty(),
        transient=True,
    ) as progress:
        task = progress.add_task("tests", total=None)
        tenths = 0

        def on_progress(done: int, planned: int, last: str) -> None:
            nonlocal tenths
            progress.update(task, completed=done, total=planned, description=last.rpartition("/")[2][:60] or "tests")
            if progress.disable and planned and done * 10 // planned > tenths:  # the log of a CI job
                tenths = done * 10 // planned
                click.echo(f"{done} of {planned} tests have run", err=True)

        outcomes = run_tests(checkout, names, out, on_progress)
    graded = grade(checkout, rows, outcomes, lab)
    where = "On this machine and on the virtual lab" if lab else "On this machine"
    page = report.write(graded, out, checkout, where)
    if output == "json":
        click.echo(json.dumps(report.as_json(graded, report.logs(graded, out), out, checkout), indent=2))
    else:
        console = Console(markup=False, highlight=False)
        console.print(_table(graded))
        console.print(f"{report.summary(graded)}.", soft_wrap=True)
        console.print(f"The evidence: {page}", soft_wrap=True)
    raise SystemExit(EXIT_VIOLATION if any(each.is_bad for each in graded) else EXIT_OK)


def _table(graded: list[Graded]) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 1, 0, 0), show_header=False)
    table.add_column(no_wrap=True)
    table.add_column(no_wrap=True)
    table.add_column(no_wrap=True)
    table.add_column(overflow="fold")
    for each in graded:
        text = Text(each.row.says if len(each.row.says) <= 100 else f"{each.row.says[:99]}…")
        if each.why:
            text.append(f"\n{each.why}", style=STYLES[each.result])
        mark = Text(each.result.value, style=STYLES[each.result])
        table.add_row(each.row.id, each.row.kind, mark, text)
    assert all(each.row.kind in KINDS for each in graded)
    return table

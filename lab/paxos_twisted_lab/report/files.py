"""Output of a report as `index.html`, `report.json` and `report.md`."""

import json
from pathlib import Path

import click

from paxos_twisted.common.output_file import replace_file
from paxos_twisted_lab.report.html_report import render_html
from paxos_twisted_lab.report.markdown import render_markdown
from paxos_twisted_lab.report.model import Report


def write_report(report: Report, directory: Path) -> None:
    """Write the report in all three formats, together with its recordings.

    Raises:
        click.ClickException: A file cannot be written.
    """
    files = {scenario.recording_name: scenario.recording for scenario in report.scenarios if scenario.recording}
    files["report.json"] = json.dumps(report.as_json(), indent=1, ensure_ascii=False) + "\n"
    files["report.md"] = render_markdown(report)
    files["index.html"] = render_html(report)
    try:
        directory.mkdir(parents=True, exist_ok=True)
        replaced = [name for name in files if (directory / name).exists()]
        for name, text in files.items():
            replace_file(directory / name, text.encode())
    except OSError as error:
        raise click.ClickException(f"cannot write the report to {directory}: {error.strerror}") from error
    if replaced:
        click.echo(f"Replaced in {directory}: {', '.join(replaced)}", err=True)

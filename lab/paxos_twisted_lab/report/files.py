"""Output of a report as `index.html`, `report.json` and `report.md`."""

import json
from pathlib import Path

from paxos_twisted_lab.report.html_report import render_html
from paxos_twisted_lab.report.markdown import render_markdown
from paxos_twisted_lab.report.model import Report


def write_report(report: Report, directory: Path) -> None:
    """Write the report in all three formats, together with its recordings."""
    directory.mkdir(parents=True, exist_ok=True)
    for scenario in report.scenarios:
        if scenario.recording:
            (directory / scenario.recording_name).write_text(scenario.recording, "utf-8")
    (directory / "report.json").write_text(json.dumps(report.as_json(), indent=1, ensure_ascii=False) + "\n", "utf-8")
    (directory / "report.md").write_text(render_markdown(report), "utf-8")
    (directory / "index.html").write_text(render_html(report), "utf-8")

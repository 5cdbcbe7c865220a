"""A report as files: index.html, report.json and report.md."""

import json
from pathlib import Path

from paxos_twisted_lab.report.html_report import page
from paxos_twisted_lab.report.markdown import markdown
from paxos_twisted_lab.report.model import Run


def write(run: Run, folder: Path) -> None:
    """The three forms of a report, and its films."""
    folder.mkdir(parents=True, exist_ok=True)
    for one in run.scenarios:
        if one.film:
            (folder / one.film_name).write_text(one.film, "utf-8")
    (folder / "report.json").write_text(json.dumps(run.as_json(), indent=1, ensure_ascii=False) + "\n", "utf-8")
    (folder / "report.md").write_text(markdown(run), "utf-8")
    (folder / "index.html").write_text(page(run), "utf-8")

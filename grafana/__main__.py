"""Regenerate grafana/dashboards/Paxos/*.json.

With an argument, as in `python -m grafana counter.py`, print a custom application's dashboard instead.
"""

import sys
from pathlib import Path

from grafana.definitions import DASHBOARDS, application_dashboard
from grafana.layout import FOLDER, render_json
from paxos_twisted.apps.registry import find_application

HERE = Path(__file__).parent


def render_files() -> dict[Path, str]:
    """Return the contents of each generated file by path."""
    return {HERE / "dashboards" / FOLDER / f"{dashboard.name}.json": render_json(dashboard) for dashboard in DASHBOARDS}


def main(app_spec: str | None = None) -> None:
    """Write all dashboards, or print the dashboard for `app_spec`."""
    if app_spec is not None:
        try:
            app = find_application(app_spec)
        except ValueError as error:
            sys.exit(str(error))
        if app is None:
            sys.exit(f"unknown application {app_spec}")
        print(render_json(application_dashboard(app.state_machine())), end="")
        return
    for path, text in render_files().items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])

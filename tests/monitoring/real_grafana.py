"""Open every dashboard in a running Grafana, save screenshots, and fail on panel errors.

Usage: python3 -m tests.monitoring.real_grafana URL DIRECTORY

It needs Chromium, and a cluster that has just run a benchmark. The selectors are those of `@grafana/e2e-selectors`.
"""

import json
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from tests.lab.webui.browser import Browser

DASHBOARDS = Path(__file__).parents[2] / "grafana/dashboards/Paxos"
WIDTH, GRID_UNIT, HEADER = 1600, 38, 400
SETTLE_S = 3
NEED_DATA = {"Health", "Health over time", "Leader seen by each node", "Nodes", "Benchmark latency", "Scrapes"}
"""Every dashboard has one of these panels, so a broken variable or data source cannot pass as an empty result."""


def select(test_id: str) -> str:
    """Return a JavaScript call that finds an element by Grafana's test ID."""
    selector = f'[data-testid="data-testid {test_id}"]'
    return f"querySelector({json.dumps(selector)})"


def find_error(browser: Browser, title: str) -> str:
    """Return what is wrong with a loaded panel, or ""."""
    panel = f"document.{select(f'Panel header {title}')}"
    text = browser.run(f"{panel}.innerText")
    if browser.run(f"!!({panel}.{select('Panel status error')} || {panel}.{select('Alert error')})"):
        return f"a query or the visualization failed: {text!r}"
    message: str = browser.run(f"{panel}.{select('Panel data error message')}?.innerText ?? ''")
    if message and not message.lower().startswith("no data"):
        return message
    return "no data" if title in NEED_DATA and "no data" in text.lower() else ""


def check_dashboard(browser: Browser, url: str, dashboard: Any) -> list[str]:
    """Open a dashboard and its collapsed rows, and return the errors of its panels."""
    items = [item for outer in dashboard["panels"] for item in (outer, *outer.get("panels", ()))]
    height = sum(item["gridPos"]["h"] for item in items if item["gridPos"]["x"] == 0)
    browser.resize(WIDTH, HEADER + GRID_UNIT * height)  # Grafana loads only the panels in view.
    browser.open(url)
    for row in (item for item in items if item.get("collapsed")):
        button = f"document.{select('dashboard-row-title-' + row['title'])}"
        browser.wait(f"!!{button}")
        browser.run(f"{button}.click()")
    titles = [item["title"] for item in items if item["type"] != "row"]
    for title in titles:
        browser.wait(f"!!document.{select(f'Panel header {title}')}?.{select('panel content')}?.childElementCount")
    time.sleep(SETTLE_S)  # Nothing marks a panel whose queries have yet to start.
    browser.wait("""!document.querySelector('[aria-label="Panel loading bar"]')""")
    return [f"{dashboard['title']}: {title}: {error}" for title in titles if (error := find_error(browser, title))]


def main(url: str, directory: Path) -> str | None:
    """Check the home page in the light theme and every dashboard in the dark one, and return any errors."""
    directory.mkdir(parents=True, exist_ok=True)
    dashboards = {path.stem: json.loads(path.read_text("utf-8")) for path in sorted(DASHBOARDS.glob("*.json"))}
    pages = [(name, f"d/{board['uid']}?from=now-5m&to=now&refresh=5m", board) for name, board in dashboards.items()]
    errors = []
    for name, path, dashboard in [("home", "", dashboards["overview"]), *pages]:
        with (
            tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile,
            Browser(Path(profile), is_dark=name != "home") as browser,
        ):
            try:
                errors += check_dashboard(browser, f"{url}/{path}", dashboard)
            except AssertionError as error:
                errors.append(f"{name} did not load: {error}")
            browser.save_screenshot(directory / f"{name}.png")
    return "\n".join(errors) or None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], Path(sys.argv[2])))

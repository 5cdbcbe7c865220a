"""A comparison of a failover test's report with the results of the failover dashboard's queries."""

import json
import math
from collections.abc import Callable
from pathlib import Path
from string import Template
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from grafana.__main__ import HERE
from paxos_twisted.checker.failover.breakdown import PHASE_LABELS
from tests.monitoring.expressions import Json, list_panels, load_dashboard

Api = Callable[..., Any]
"""A function that calls a Prometheus API endpoint with the given parameters, and returns the response's data."""

DASHBOARD = load_dashboard(HERE / "dashboards" / "Paxos" / "failover.json")
PANELS = {panel["title"]: panel for panel in list_panels(DASHBOARD)}


def query_panel(api: Api, title: str, link: str) -> list[tuple[Json, dict[str, str], float]]:
    """Run a panel's instant queries as Grafana would for `link`, and return each series' target, labels and value."""
    url = urlsplit(link)
    assert url.path.endswith(f"/d/{DASHBOARD['uid']}")
    parameters = {name: value for name, (value,) in parse_qs(url.query).items()}
    start_s, end_s = int(parameters["from"]) / 1000, int(parameters["to"]) / 1000
    range_s = round(end_s - start_s)
    variables = {"cluster": parameters["var-cluster"], "__range": f"{range_s}s", "__range_s": range_s}
    return [
        (target, series["metric"], float(series["value"][1]))
        for target in PANELS[title]["targets"]
        for series in api("query", query=Template(target["expr"]).safe_substitute(variables), time=end_s)["result"]
    ]


def read_table(api: Api, title: str, link: str) -> dict[str, dict[str, Any]]:
    """Return a table's cells by scenario and column, with the panel's column names and value mappings."""
    panel = PANELS[title]
    names = panel["transformations"][-1]["options"]["renameByName"]
    mappings = {
        override["matcher"]["options"]: setting["value"][0]["options"]
        for override in panel["fieldConfig"]["overrides"]
        for setting in override["properties"]
        if setting["id"] == "mappings"
    }
    rows: dict[str, dict[str, Any]] = {}
    for target, labels, value in query_panel(api, title, link):
        if math.isnan(value):  # The message in an empty table.
            continue
        column = names[f"Value #{target['refId']}"]
        cell = mappings[column][f"{value:.0f}"]["text"] if column in mappings else value
        rows.setdefault(labels["scenario"], {})[column] = cell
    return rows


def assert_dashboard_matches_report(api: Api, report_dir: Path) -> None:
    """Follow the report's links, and require the same names and figures on the dashboard."""
    report = json.loads((report_dir / "report.json").read_text("utf-8"))
    markdown = (report_dir / "report.md").read_text("utf-8")
    rows = read_table(api, "Scenarios", report["dashboard_url"])
    phase_rows = read_table(api, "Outages by phase", report["dashboard_url"])
    assert rows.keys() == {scenario["name"] for scenario in report["scenarios"]}
    for scenario in report["scenarios"]:
        name, row = scenario["name"], rows[scenario["name"]]
        (summary,) = [line for line in markdown.splitlines() if line.startswith(f"| [{name}]")]
        safety, timing, outage, limit, _, changes = (cell.strip() for cell in summary.split("|")[2:-1])
        assert (row["safety"], row.get("timing", "")) == (safety[2:], timing[2:])
        outage = outage.partition(" (longer wait")[0]
        assert [f"{row[column]:.0f} ms" if column in row else "" for column in ("longest outage", "limit")] == [
            outage,
            limit,
        ]
        assert (f"{row['leader changes']:.0f}" if "leader changes" in row else "") == changes
        assert row.get("host CPU") == max((host["cpu_share"] for host in scenario["hosts"]), default=None)
        breakdown = next((item for item in scenario["breakdowns"] if item["gap_ms"] == scenario["gap_ms"]), None)
        assert (name in phase_rows) == (breakdown is not None)
        if breakdown is None:
            continue
        phases = {PHASE_LABELS[phase]: ms for phase, ms in breakdown["phases_ms"].items()}
        assert " | ".join(phases) in markdown
        assert sum(phases.values()) == pytest.approx(scenario["gap_ms"], abs=0.01)
        assert phase_rows[name] == pytest.approx({"longest outage": scenario["gap_ms"], **phases}, abs=0.001)
        bars = query_panel(api, "Failover breakdown", scenario["dashboard_url"])
        assert {target["legendFormat"]: value for target, _, value in bars} == pytest.approx(phases, abs=0.001)
        ((_, labels, total),) = query_panel(api, "Failover duration", scenario["dashboard_url"])
        assert (labels["source"], total) == (f"longest outage in {name}", pytest.approx(scenario["gap_ms"]))

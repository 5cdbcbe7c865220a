"""Missing data never looks healthy, on any panel."""

from collections.abc import Iterable
from pathlib import Path
from string import Template

import pytest

from grafana.panel_types import GOOD
from prometheus.status import Status
from prometheus.thresholds import HOST_JOB, JOB
from tests.monitoring.expressions import DASHBOARD_FILES, Json, known_series, list_panels, load_dashboard
from tests.monitoring.promtool_lab import SyntheticCluster, check_queries

PANELS = [panel for path in DASHBOARD_FILES for panel in list_panels(load_dashboard(path))]
FAILURE_S, NOW_S = 10, 20
VARIABLES = {"node": ".+", "__rate_interval": "4s", "__interval": "1s", "__range": "900s", "__range_s": 900}


def make_cluster() -> SyntheticCluster:
    """Return a healthy cluster that exports a series of every node metric."""
    cluster = SyntheticCluster(NOW_S + 1)
    for node in cluster.nodes:
        cluster.set("paxos_wal_errors_total", 0, node=node)
    exported = {key.partition("{")[0] for key in cluster.series}
    for name, labels in known_series().items():
        if name.startswith(("paxos_", "process_")) and not name.startswith("paxos_scenario") and name not in exported:
            first_values = {label: values[0] for label, values in labels.items() if values}
            cluster.set(name, lambda second: second, node=1, job=JOB, **first_values)
    return cluster


def list_queries(panels: Iterable[Json], cluster: str = "lab") -> list[str]:
    targets = (target for panel in panels for target in panel["targets"])
    return [Template(target["expr"]).safe_substitute(VARIABLES, cluster=cluster) for target in targets]


def check_panels(directory: Path, cluster: SyntheticCluster, expected: dict[str, float], name: str = "lab") -> None:
    """Assert that the panels in `expected` have that maximum, and that no other panel shows a number."""
    maxima = {}
    for panel in PANELS:
        function = "count" if panel["title"] == "Firing alerts" else "max"  # Its times depend on the order of rules.
        for index, query in enumerate(list_queries([panel], name)):
            maxima[f"{function}(({query}) > -Inf)"] = None if index else expected.get(panel["title"])
    check_queries(directory, cluster, NOW_S, maxima)


def test_empty_panels_claim_nothing() -> None:
    for panel in PANELS:
        assert panel["fieldConfig"]["defaults"].get("noValue", "").startswith("no data"), panel["title"]


def test_missing_values_are_not_green() -> None:
    """Grafana gives a missing value the color of the base threshold, unless it is mapped."""
    for panel in PANELS:
        defaults = panel["fieldConfig"]["defaults"]
        if panel["type"] not in ("timeseries", "heatmap"):  # These leave gaps.
            mappings = [mapping["options"] for mapping in defaults.get("mappings", ()) if mapping["type"] == "special"]
            for value in "null", "nan":
                results = [mapping["result"] for mapping in mappings if value in mapping["match"]]
                assert (results or defaults["thresholds"]["steps"])[0]["color"] != GOOD, panel["title"]


def test_single_values_are_current() -> None:
    """With a range query, they would keep the last value from before an outage."""
    for panel in PANELS:
        if panel["type"] in ("stat", "bargauge", "table"):
            assert all(target["instant"] for target in panel["targets"]), panel["title"]


@pytest.mark.requires("promtool")
def test_without_targets_no_panel_shows_a_number(tmp_path: Path) -> None:
    check_panels(tmp_path, SyntheticCluster(NOW_S + 1, nodes=0), {}, name="")


@pytest.mark.requires("promtool")
@pytest.mark.parametrize("since_s", [0, FAILURE_S], ids=["never scraped", "all down"])
def test_unreachable_cluster_shows_only_that_it_is_down(tmp_path: Path, since_s: int) -> None:
    cluster = make_cluster()
    for node in cluster.nodes:
        cluster.take_down(node, since_s)
        cluster.set("scrape_duration_seconds", 0.001, node=node, job=JOB)
    down = dict.fromkeys(("Health", "Health over time", "Scrapes"), 0.0)
    down |= dict.fromkeys(("Cause", "Nodes", "Status of each node", "Status over time"), Status.UNREACHABLE)
    alerts = dict.fromkeys(("Alerts", "Firing alerts"), 2)
    check_panels(tmp_path, cluster, {**down, **alerts, "Nodes down": 3, "Health changed": since_s * 1000})


@pytest.mark.requires("promtool")
@pytest.mark.parametrize(("errors", "is_down", "shown"), [(0, False, 0), (0, True, None), (1, True, 1)])
def test_zero_errors_requires_data_from_every_node(
    tmp_path: Path, errors: int, is_down: bool, shown: int | None
) -> None:
    cluster = make_cluster()
    for name in "paxos_wal_errors_total", "paxos_state_hash_mismatches_total":
        cluster.set(name, errors, node=1)
    if is_down:
        cluster.take_down(3, FAILURE_S)
    queries = list_queries(panel for panel in PANELS if panel["title"] in ("Failed writes", "State hash mismatches"))
    check_queries(tmp_path, cluster, NOW_S, dict.fromkeys(queries, shown))


@pytest.mark.requires("promtool")
def test_empty_tables_of_several_queries_say_so(tmp_path: Path) -> None:
    """Grafana would show their headers instead of the text for missing data."""
    tables = [list_queries([panel]) for panel in PANELS if panel["type"] == "table" and len(panel["targets"]) > 1]
    check_queries(tmp_path, SyntheticCluster(1, nodes=0), 0, {f"count({queries[0]})": 1 for queries in tables})


@pytest.mark.requires("promtool")
def test_earlier_requests_do_not_hide_a_lost_quorum(tmp_path: Path) -> None:
    cluster = make_cluster()
    for node in 2, 3:
        cluster.take_down(node, FAILURE_S)
    stats = (panel for panel in PANELS if panel["type"] == "stat" and panel["title"] in ("Success rate", "p99 latency"))
    check_queries(tmp_path, cluster, NOW_S, dict.fromkeys(list_queries(stats)))


@pytest.mark.requires("promtool")
def test_overview_shows_the_newest_backup_and_the_first_expiry(tmp_path: Path) -> None:
    cluster = SyntheticCluster(NOW_S + 1)
    for node, time_s in (1, 5), ("monitor", -1000):
        cluster.set("paxos_backup_timestamp_seconds", time_s, node=node, job=HOST_JOB)
    cluster.set("paxos_certificate_expiry_timestamp_seconds", 500, node=2)
    queries = list_queries(panel for panel in PANELS if panel["title"] in ("Backup age", "Certificates expire in"))
    check_queries(tmp_path, cluster, NOW_S, dict(zip(queries, (NOW_S - 5, 500 - NOW_S), strict=True)))


@pytest.mark.requires("promtool")
def test_stopped_nodes_are_listed_before_the_lost_quorum(tmp_path: Path) -> None:
    cluster = SyntheticCluster(46)
    for node in 2, 3:
        cluster.take_down(node, FAILURE_S)
    (panel,) = (panel for panel in PANELS if panel["title"] == "Firing alerts")
    assert panel["transformations"][0] == {"id": "sortBy", "options": {"fields": {}, "sort": [{"field": "rank"}]}}
    (query,) = list_queries([panel])
    ranks = {("0", "PaxosNodeDown"): 2, ("1", "PaxosQuorumLost"): 1}
    labeled = 'label_replace(label_replace(vector(1), "rank", "{}", "", ""), "alertname", "{}", "", "")'
    counts = {f"count(({query}) and on (rank, alertname) {labeled.format(*key)})": n for key, n in ranks.items()}
    check_queries(tmp_path, cluster, 45, counts)

"""Check that dashboard and rule expressions return data during a real failover under load.

The shared fixture takes about 30 seconds.
"""

import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

import pytest

from grafana.queries import NO_BACKUP, NO_EXPORTER, NO_TEST
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.ports import allocate_ports
from prometheus.recording import CAUSE, DEGRADED, HEALTH, HEALTHY, LEADER, NODE_UP, NODES_UP, READY
from prometheus.servers import render_node_targets
from prometheus.status import Status
from prometheus.thresholds import JOB
from tests.monitoring.expressions import (
    DASHBOARD_FILES,
    Expression,
    Json,
    dashboard_expressions,
    load_dashboard,
    rule_expressions,
)
from tests.monitoring.live_prometheus import PrometheusClient, running_prometheus, wait_until
from tests.monitoring.report_figures import query_panel
from tests.relaxed_timeouts import RELAXED_CONFIG, program_argv

pytestmark = [pytest.mark.integration, pytest.mark.stage("core")]

NAME = "lab"
CLIENTS = 4
RATE = 200
SECONDS = 15
TIMEOUT_S = 30.0
"""A generous timeout for steps that take a second or two on an idle host."""

MAY_FIRE = {
    "PaxosClientLatencyHigh": "the test host may be busy",
    "PaxosFsyncSlow": "the test host's disk may be busy",
    "PaxosReactorBlocked": "the test host's CPUs may be busy",
}
"""Alerts whose conditions may hold even though the cluster is healthy."""


class CrashRun(NamedTuple):
    """A completed failover and the Prometheus server that recorded it."""

    prometheus: PrometheusClient
    start: float
    end: float
    killed: int
    leader: int
    """The leader after the crash."""


@pytest.fixture(scope="module")
def crash(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CrashRun]:
    """Kill and restart the leader of a loaded cluster while Prometheus scrapes it."""
    cluster = LocalCluster.create(tmp_path_factory.mktemp("cluster"), f=1, name=NAME, extra_config=RELAXED_CONFIG)
    (port,) = allocate_ports(1)
    clients = f'- targets: ["127.0.0.1:{port}"]\n  labels: {{cluster: {NAME}}}\n'
    directory = tmp_path_factory.mktemp("prometheus")
    ensure_certificates(cluster.config, ["prometheus"])
    nodes = render_node_targets(cluster.config)
    with running_prometheus(directory, nodes, cluster.config.cert_dir, bankclient=clients) as prometheus, cluster:
        cluster.start()
        cluster.wait_ready()
        start = time.time()
        killed = cluster.leader()
        prometheus.wait(f"{HEALTH} == {HEALTHY}", TIMEOUT_S)
        command = [*program_argv("bankclient"), "--bench", "--no-progress", "--config", str(cluster.config_path)]
        command += ["--clients", str(CLIENTS), "--rate", str(RATE), "-n", str(RATE * SECONDS // CLIENTS)]
        command += ["--metrics-port", str(port)]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as bench:
            try:
                prometheus.wait('sum(increase(paxos_client_requests_total{outcome="ok"}[10s])) > 100', TIMEOUT_S)
                # On a fast host, every scrape of the run can miss the short moments in which a client waits.
                cluster.pause(killed)
                prometheus.wait("bankclient_waiting_seconds > 0", TIMEOUT_S)
                cluster.kill(killed)
                leader = cluster.leader(other_than=killed)
                prometheus.wait(f"{HEALTH} == {DEGRADED} and {LEADER} == {leader}", TIMEOUT_S)
                prometheus.wait(f"{CAUSE} == {Status.STOPPED}", TIMEOUT_S)
                prometheus.wait(f'{READY}{{node="{killed}"}} == 0', TIMEOUT_S)
                cluster.start(killed)
                cluster.wait_ready()
                prometheus.wait(f"{NODES_UP} == 3", TIMEOUT_S)  # An alert of a busy host would keep it degraded.
                bench.wait(SECONDS + TIMEOUT_S)
            finally:
                bench.kill()
        yield CrashRun(prometheus, start, time.time(), killed, leader)


def interpolate(expr: str) -> str:
    """Substitute dashboard variables, as Grafana does."""
    values = {"$cluster": NAME, "$node": ".+", "$__rate_interval": "5s", "$__interval": "5s"}
    values |= {"$__range_s": "60", "$__range": "60s"}
    for variable, value in values.items():
        expr = expr.replace(variable, value)
    assert "$_" not in expr
    return expr


EXPRESSIONS = [*dashboard_expressions(), *rule_expressions("record")]


@pytest.mark.parametrize("expression", EXPRESSIONS, ids=[entry.location for entry in EXPRESSIONS])
def test_expression_returns_data(crash: CrashRun, expression: Expression) -> None:
    sample_count = crash.prometheus.count_samples(interpolate(expression.expr), crash.start, crash.end)
    assert sample_count or expression.empty_when, f"no data: {interpolate(expression.expr)}"


@pytest.mark.parametrize(
    "expression", rule_expressions("alert"), ids=[entry.location for entry in rule_expressions("alert")]
)
def test_alert_is_inactive_after_recovery(crash: CrashRun, expression: Expression) -> None:
    if expression.location not in MAY_FIRE:  # Poll, because a single scrape may fail on a busy host.
        wait_until(lambda: not crash.prometheus.query(expression.expr), TIMEOUT_S, f"{expression.location} to clear")


def test_only_expected_queries_may_be_empty() -> None:
    not_applicable = ("no cluster runs this engine", "the cluster runs another application")
    optional = (*not_applicable, NO_BACKUP, NO_TEST, NO_EXPORTER)  # These need the virtual lab.
    assert [entry.location for entry in EXPRESSIONS if entry.empty_when and entry.empty_when not in optional] == [
        "node: p99 fsync latency B",
        "node: Snapshot duration A",
        "overview: Certificates expire in A",
        "overview: Firing alerts A",
        "overview: p99 fsync latency B",
    ]
    optional_metrics = r"paxos_(epaxos|view|replication)_|chat_|auction_|etcd_|grpc_"
    assert all(re.search(optional_metrics, entry.expr) for entry in EXPRESSIONS if entry.empty_when in not_applicable)


def test_rules_evaluate_successfully_within_interval(crash: CrashRun) -> None:
    groups = crash.prometheus.get("rules")["groups"]
    assert {rule["name"]: rule["health"] for group in groups for rule in group["rules"] if rule["health"] != "ok"} == {}
    slow = {group["name"] for group in groups}

    def have_kept_up() -> bool:
        """Require one timely evaluation per group, since any single one may be slow on a busy host."""
        current = crash.prometheus.get("rules")["groups"]
        slow.difference_update(group["name"] for group in current if group["evaluationTime"] < group["interval"])
        return not slow

    wait_until(have_kept_up, TIMEOUT_S, "each group is evaluated within its interval")


def test_nodes_are_scraped_with_node_labels(crash: CrashRun) -> None:
    targets = crash.prometheus.get("targets?state=active")["activeTargets"]
    assert sorted(target["labels"]["node"] for target in targets if target["labels"]["job"] == JOB) == ["1", "2", "3"]
    infos = crash.prometheus.query("last_over_time(paxos_node_info[1h])")  # The latest scrape may have timed out.
    assert {labels["node"] for labels, _ in infos} == {"1", "2", "3"}
    assert not any("exported_node" in labels for labels, _ in infos)


def test_failover_is_visible_in_metrics(crash: CrashRun) -> None:
    api = crash.prometheus
    assert api.count_samples(f'{NODE_UP}{{node="{crash.killed}"}} == 0', crash.start, crash.end)
    api.wait(f"{LEADER} == {crash.leader} and on () count({LEADER}) == 1", TIMEOUT_S)
    start_series = f'paxos_failover_phase_start_timestamp_seconds{{phase="phase1", node="{crash.leader}"}}'
    ((_, started_at),) = api.query(f"last_over_time({start_series}[1h])")
    assert crash.start < started_at < crash.end


def test_phases_of_a_failover_outside_a_test_add_up(crash: CrashRun) -> None:
    link = f"/d/paxos-failover?var-cluster={NAME}&from={crash.start * 1000:.0f}&to="

    def query(title: str, at_s: float) -> list[tuple[Json, dict[str, str], float]]:
        return query_panel(crash.prometheus.get, title, f"{link}{at_s * 1000:.0f}")

    # Use a time at which the leader's scrape succeeded.
    at_s = next(at_s for at_s in range(int(crash.end), int(crash.start), -1) if query("Failover duration", at_s))
    ((_, labels, total),) = query("Failover duration", at_s)
    assert labels["source"] == f"takeover by node {crash.leader}"
    assert sum(value for _, _, value in query("Failover breakdown", at_s)) == pytest.approx(total)


@pytest.mark.parametrize("path", DASHBOARD_FILES, ids=lambda path: path.stem)
def test_dashboard_variables_resolve(crash: CrashRun, path: Path) -> None:
    values_by_variable = {}
    for variable in load_dashboard(path)["templating"]["list"]:
        metric, label = variable["query"].removeprefix("label_values(").removesuffix(")").rsplit(", ", 1)
        values = crash.prometheus.get(f"label/{label}/values?match[]={quote(interpolate(metric))}")
        values_by_variable[variable["name"]] = values
    assert values_by_variable == {"cluster": [NAME], "node": ["1", "2", "3"]}
